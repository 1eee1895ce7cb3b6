"""Checks what new work may wait for. The same checks run again when its predecessor has ended."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from capabilities.models import Identity
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments import selectors as deployments
from deployments.access.exec.services import EXEC
from deployments.access.sharing.checks import capability_refused
from deployments.given import read_given
from deployments.lifecycle.array import selectors as arrays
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
    waits = []
    for one in asked:
        if one.name == name:
            raise _circle([name])
        before = _named(owner, one.name)
        wait = Wait(
            after=before.pk,
            name=before.name,
            any_end=one.any_end,
            path=one.results.rstrip("/") or one.results,
        )
        _refuse_circle(owner, name, before)
        demand_possible(owner, wait, before)
        _demand_results(wait, before)
        waits.append(wait)
    if any(wait.path for wait in waits):
        read_given(ensemble_document(with_results(ensemble, waits))).parsed.required()
    return waits


def _named(owner: Identity, key: str) -> Chained:
    """Return the deployment or array that a name means: the owner's own before others, and then the newer one."""
    found: list[Chained] = []
    for get in (deployments.deployment_get, arrays.array_get):
        try:
            found.append(get(owner, key))
        except Refusal as refusal:
            if refusal.code != "not_found":
                raise
    if not found:
        missing = not_found("deployment or array", key)
        missing.hint = "submit it first, and give its name or its id"
        raise missing
    return max(found, key=lambda work: (work.owner_id == owner.pk, work.created_at))


def _refuse_circle(owner: Identity, name: str, first: Chained) -> None:
    """Raise Refusal if `first` is, or waits through others for, unfinished work with the name of the new one."""
    seen, ways = {first.pk}, [(first, [name])]
    while ways:
        work, way = ways.pop()
        if (work.owner_id, work.name) == (owner.pk, name) and not has_ended(work):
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
    end = before.state if isinstance(before, Array) else before.outcome
    if end not in (ArrayState.COMPLETED, Outcome.COMPLETED):
        how = "has failed" if end == Outcome.FAILED else "was stopped"
        raise never(f"{wait.name} {how}", "run that again first; --after-end waits for any end")


def _demand_results(wait: Wait, before: Chained) -> None:
    if wait.path and not any(spec.results for spec in ensemble_of(before.ensemble).allocations.values()):
        raise never(f"{wait.name} keeps no results", "submit that one with `results`, or name no path here")


def never(fact: str, hint: str = "") -> Refusal:
    """Return the refusal of a wait that can never be met."""
    return Refusal("never_met", fact, status=409, hint=hint)


def with_results(ensemble: Ensemble, waits: Iterable[Wait]) -> Ensemble:
    """Return the ensemble in which each allocation mounts the results of the predecessors, read-only."""
    mounts = [File(path=wait.path, bundle=wait.bundle or SOME_DIGEST) for wait in waits if wait.path]
    specs = {name: _mounting(spec, mounts) for name, spec in ensemble.allocations.items()}
    return replace(ensemble, allocations=specs)


def with_results_again(deployment: Deployment, ensemble: Ensemble) -> Ensemble:
    """Return the next version of a deployment with the results that it has waited for, which its file does not name.

    An allocation that mounts something at their path keeps that. Raise Refusal if needed results are gone.
    """
    specs = dict(ensemble.allocations)
    for wait in deployment.waits.exclude(bundle=""):
        lacking = [name for name, spec in specs.items() if wait.path not in _mount_points(spec)]
        if lacking and results_are_gone(deployment.owner, wait):
            text = (
                f"the results of {wait.name}, which {deployment.name} has at {wait.path}, are no longer kept"
            )
            hint = f"submit it anew: {DMS} deploy --replace --after {wait.name}:{wait.path}"
            raise Refusal("files_missing", text, status=409, hint=hint)
        specs |= {
            name: _mounting(specs[name], [File(path=wait.path, bundle=wait.bundle)]) for name in lacking
        }
    mounting = replace(ensemble, allocations=specs)
    if specs != ensemble.allocations:
        read_given(ensemble_document(mounting))  # not every executor can mount them
    return mounting


def results_are_gone(owner: Identity, wait: Wait) -> bool:
    """Say whether the site has lost the results that it had stored for a wait, as after a restore."""
    return bool(wait.bundle) and not store_of(owner).has(wait.bundle)


def _mounting(spec: AllocationSpec, mounts: Iterable[File]) -> AllocationSpec:
    return replace(spec, workload=replace(spec.workload, files=(*spec.workload.files, *mounts)))


def _mount_points(spec: AllocationSpec) -> set[str]:
    return {file.path for file in spec.workload.files} | {volume.mount_destination for volume in spec.volumes}
