"""Checks what new work may wait for. The same checks run again when its predecessor has ended."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments import selectors as deployments
from deployments.access.exec.services import EXEC
from deployments.access.sharing.checks import capability_refused
from deployments.given import read_given
from deployments.lifecycle.array import selectors as arrays
from deployments.lifecycle.chain.predecessors import get_predecessor, is_id
from deployments.lifecycle.chain.selectors import Chained, chained_get, open_waits, waits_of
from deployments.messages import After
from deployments.models import Array, Deployment, Wait
from deployments.rules.outcomes import Outcome
from deployments.rules.states import ArrayState
from deployments.spec.ensemble.document import ensemble_document, ensemble_of
from deployments.spec.ensemble.model import AllocationSpec, Ensemble
from deployments.spec.ensemble.workload.files import File
from deployments.storage.files.services import store_of

STATUS: Final = "/dms/node/deployment/status"
# Stands for results that do not exist yet, so that the parser can check their mount.
SOME_DIGEST: Final = "0" * 64


def waits_for(owner: Identity, name: str, ensemble: Ensemble, asked: Sequence[After]) -> list[Wait]:
    """Return the waits of new work called `name`, not yet stored. Raise Refusal if they can never be met."""
    if not asked:
        return []
    if (
        open_waits().filter(deployment__owner=owner).values("deployment").distinct().count()
        >= NUMBERS.waiting_max
    ):
        text = f"{NUMBERS.waiting_max:,} deployments of {owner} wait for others, which is the limit"
        raise Refusal("too_many_waiting", text, status=409, hint="submit many tasks as one array")

    def is_unfinished_namesake(work: Chained) -> bool:
        return (work.owner_id, work.name) == (owner.pk, name) and not has_ended(work)

    waits = []
    for one in asked:
        if one.name == name:
            raise _circle([name])
        before = get_predecessor(owner, one.name)
        wait = Wait(
            after=before.pk,
            name=before.name,
            after_owner=None if is_id(one.name, before) else before.owner,
            any_end=one.any_end,
            path=one.results.rstrip("/") or one.results,
        )
        _refuse_circle(owner, name, before, is_unfinished_namesake)
        demand_possible(owner, wait, before)
        require_declared_results(wait, before)
        waits.append(wait)
    if any(wait.path for wait in waits):
        read_given(ensemble_document(_add_result_mounts(ensemble, waits))).parsed.required()
    return waits


def reopen_wait(waiter: Chained, wait: Wait, predecessor: Chained) -> None:
    """Let a stored wait await the current run of a predecessor. Raise Refusal if that can never meet it."""
    _refuse_circle(waiter.owner, waiter.name, predecessor, lambda work: work == waiter)
    demand_possible(waiter.owner, wait, predecessor)
    require_declared_results(wait, predecessor)
    if wait.bundle and wait.bundle not in wait.earlier_bundles:
        wait.earlier_bundles = [*wait.earlier_bundles, wait.bundle]
    wait.after, wait.met, wait.bundle = predecessor.pk, False, ""
    wait.save(update_fields=["after", "met", "bundle", "earlier_bundles"])


def _refuse_circle(owner: Identity, name: str, first: Chained, is_waiter: Callable[[Chained], bool]) -> None:
    """Raise Refusal if `first` is, or waits through others for, the waiter called `name`."""
    seen, ways = {first.pk}, [(first, [name])]
    while ways:
        work, way = ways.pop()
        if is_waiter(work):
            raise _circle(way)
        for key in set(waits_of(work.pk).filter(met=False).values_list("after", flat=True)) - seen:
            seen.add(key)
            if before := chained_get(key):
                ways.append((before, [*way, work.name if work.owner_id == owner.pk else "..."]))


def _circle(names: Sequence[str]) -> Refusal:
    text = f"{names[0]} would wait for itself: {' after '.join([*names, names[0]])}"
    return Refusal("circle", text, status=422, hint="give the new one another name")


def has_ended(work: Chained) -> bool:
    """Say whether a deployment or an array has ended, in whatever way."""
    return work.ended if isinstance(work, Array) else not work.expected_to_run


def has_succeeded(work: Chained) -> bool:
    """Say whether all of a deployment or an array has completed."""
    return (
        work.state == ArrayState.COMPLETED if isinstance(work, Array) else work.outcome == Outcome.COMPLETED
    )


def demand_possible(owner: Identity, wait: Wait, before: Chained) -> None:
    """Raise Refusal if the owner has no right to the predecessor now, or if it has ended otherwise than wanted."""
    for path in (STATUS, EXEC) if wait.path else (STATUS,):
        if refusal := capability_refused(owner, path):
            raise refusal
        if isinstance(before, Array):
            why = arrays.lacks_on(owner, before, path)
        else:
            why = deployments.lacks_on(owner, before, path)
        if why:
            text = f"{owner} may not {'read the results of' if path == EXEC else 'see'} {wait.name}: {why}"
            raise Refusal("not_authorized", text, status=403, hint=f"ask {before.owner}", capability=path)
    if wait.any_end:
        return
    if not has_ended(before):
        if isinstance(before, Deployment) and not before.only_tasks:
            raise never(f"{wait.name} has a service, which never succeeds", "--after-end waits for any end")
        return
    if not has_succeeded(before):
        end = before.state if isinstance(before, Array) else before.outcome
        how = "has failed" if end == Outcome.FAILED else "was stopped"
        raise never(f"{wait.name} {how}", "run that again first; --after-end waits for any end")


def require_declared_results(wait: Wait, before: Chained) -> None:
    """Raise Refusal if the wait mounts results, and the predecessor declares none."""
    if wait.path and not any(spec.results for spec in ensemble_of(before.ensemble).allocations.values()):
        raise never(f"{wait.name} keeps no results", "submit that one with `results`, or name no path here")


def never(fact: str, hint: str = "") -> Refusal:
    """Return the refusal of a wait that can never be met."""
    return Refusal("never_met", fact, status=409, hint=hint)


def _add_result_mounts(ensemble: Ensemble, waits: Iterable[Wait]) -> Ensemble:
    """Return the ensemble in which each allocation mounts the results of the predecessors, read-only."""
    mounts = [File(path=wait.path, bundle=wait.bundle or SOME_DIGEST) for wait in waits if wait.path]
    specs = {name: _mounting(spec, mounts) for name, spec in ensemble.allocations.items()}
    return replace(ensemble, allocations=specs)


def unmount_results(ensemble: Ensemble, waits: Iterable[Wait]) -> Ensemble:
    """Return the ensemble without the results, present or earlier, that the site has mounted for these waits."""
    mounts = {
        (wait.path, bundle) for wait in waits for bundle in (wait.bundle, *wait.earlier_bundles) if bundle
    }
    specs = {}
    for name, spec in ensemble.allocations.items():
        files = tuple(file for file in spec.workload.files if (file.path, file.bundle) not in mounts)
        specs[name] = replace(spec, workload=replace(spec.workload, files=files))
    return replace(ensemble, allocations=specs)


def mount_results(ensemble: Ensemble, waits: Sequence[Wait]) -> Ensemble:
    """Return the ensemble with the present results. An allocation that mounts something else at their path keeps it."""
    mounts = [File(path=wait.path, bundle=wait.bundle) for wait in waits if wait.bundle]
    specs = {
        name: _mounting(spec, [mount for mount in mounts if mount.path not in _mount_points(spec)])
        for name, spec in unmount_results(ensemble, waits).allocations.items()
    }
    return replace(ensemble, allocations=specs)


def with_results_again(deployment: Deployment, ensemble: Ensemble) -> Ensemble:
    """Return the next version of a deployment with the results that it has waited for, which its file does not name.

    Raise Refusal if needed results are gone.
    """
    waits = list(deployment.waits.exclude(bundle=""))
    if not waits:
        return ensemble
    mounting = mount_results(ensemble, waits)
    needed = {bundle for spec in mounting.allocations.values() for bundle in spec.workload.bundles}
    for wait in waits:
        if wait.bundle in needed and results_are_gone(deployment.owner, wait):
            text = (
                f"the results of {wait.name}, which {deployment.name} has at {wait.path}, are no longer kept"
            )
            hint = f"submit it anew: {DMS} deploy --replace --after {wait.name}:{wait.path}"
            raise Refusal("files_missing", text, status=409, hint=hint)
    if mounting != ensemble:
        read_given(ensemble_document(mounting))  # not every executor can mount them
    return mounting


def results_are_gone(owner: Identity, wait: Wait) -> bool:
    """Say whether the site has lost the results that it had stored for a wait, as after a restore."""
    return bool(wait.bundle) and not store_of(owner).has(wait.bundle)


def _mounting(spec: AllocationSpec, mounts: Iterable[File]) -> AllocationSpec:
    return replace(spec, workload=replace(spec.workload, files=(*spec.workload.files, *mounts)))


def _mount_points(spec: AllocationSpec) -> set[str]:
    return {file.path for file in spec.workload.files} | {volume.mount_destination for volume in spec.volumes}
