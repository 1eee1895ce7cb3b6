"""Checks what work may wait for: when it is submitted, when it starts again, and when its predecessor has ended."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments import selectors as deployments
from deployments.arrays import selectors as arrays
from deployments.chains.selectors import (
    ChainedWork,
    find_chained_work,
    find_current_predecessor,
    get_end_time,
    get_predecessor,
    is_id,
    list_open_waits,
    list_waits_by_waiter,
)
from deployments.chains.statements import (
    ResultsOutdated,
    WaitsAgain,
    WaitsForPredecessors,
    describe_resubmission,
)
from deployments.chains.visibility import hide_predecessors_in_refusals
from deployments.ensemble.document import deserialize_ensemble, serialize_ensemble
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.workload.files import FileSpec
from deployments.exec.services import EXEC
from deployments.messages import After
from deployments.models import Array, Deployment, Wait
from deployments.models.allocation import build_desired_reason_columns
from deployments.rules.events import EventKind
from deployments.rules.outcomes import Outcome
from deployments.rules.states import ArrayState, Desired
from deployments.services.timeline import record_timeline_event
from deployments.sharing.checks import find_capability_refusal
from deployments.submission.submitted_file import parse_submitted_file
from deployments.uploads.services import get_upload_store

STATUS: Final = "/dms/node/deployment/status"
# Stands for results that do not exist yet, so that the parser can check their mount.
PLACEHOLDER_DIGEST: Final = "0" * 64


def build_waits(owner: Identity, name: str, ensemble: Ensemble, requested: Sequence[After]) -> list[Wait]:
    """Return the waits of new work called `name`, not yet stored. Raise Refusal if they can never be met."""
    if not requested:
        return []
    if (
        list_open_waits().filter(deployment__owner=owner).values("deployment").distinct().count()
        >= NUMBERS.waiting_max
    ):
        text = f"{NUMBERS.waiting_max:,} deployments of {owner} wait for others, which is the limit"
        raise Refusal("too_many_waiting", text, status=409, hint="submit many tasks as one array")

    def is_unfinished_namesake(work: ChainedWork) -> bool:
        return (work.owner_id, work.name) == (owner.pk, name) and not has_ended(work)

    waits = []
    for after in requested:
        if after.name == name:
            raise _build_cycle_refusal([name])
        predecessor = get_predecessor(owner, after.name)
        wait = Wait(
            after=predecessor.pk,
            name=predecessor.name,
            after_owner=None if is_id(after.name, predecessor) else predecessor.owner,
            any_end=after.any_end,
            path=after.results.rstrip("/") or after.results,
        )
        _require_no_cycle(owner, name, predecessor, is_unfinished_namesake)
        require_satisfiable_wait(owner, wait, predecessor)
        require_declared_results(wait, predecessor)
        waits.append(wait)
    if any(wait.path for wait in waits):
        parse_submitted_file(
            serialize_ensemble(_add_result_mounts(ensemble, waits)), stored=True
        ).parsed.require_ensemble()
    return waits


def build_waiting_reason(waits: Iterable[Wait]) -> WaitsForPredecessors | None:
    """Return the reason of work that has these stored waits; None if all are met."""
    unmet = tuple(wait.predecessor for wait in waits if not wait.met)
    return WaitsForPredecessors(unmet) if unmet else None


def reopen_wait(waiter: ChainedWork, wait: Wait, predecessor: ChainedWork) -> None:
    """Let a stored wait await the current run of a predecessor. Raise Refusal if that can never meet it."""
    _require_no_cycle(waiter.owner, waiter.name, predecessor, lambda work: work == waiter)
    require_satisfiable_wait(waiter.owner, wait, predecessor)
    require_declared_results(wait, predecessor)
    if wait.bundle and wait.bundle not in wait.earlier_bundles:
        wait.earlier_bundles = [*wait.earlier_bundles, wait.bundle]
    wait.after, wait.met, wait.bundle = predecessor.pk, False, ""
    wait.save(update_fields=["after", "met", "bundle", "earlier_bundles"])


def _require_no_cycle(
    owner: Identity, name: str, first: ChainedWork, is_waiter: Callable[[ChainedWork], bool]
) -> None:
    """Raise Refusal if `first` is, or waits through others for, the waiter called `name`."""
    seen, paths = {first.pk}, [(first, [name])]
    while paths:
        work, path = paths.pop()
        if is_waiter(work):
            raise _build_cycle_refusal(path)
        for key in (
            set(list_waits_by_waiter(work.pk).filter(met=False).values_list("after", flat=True)) - seen
        ):
            seen.add(key)
            if predecessor := find_chained_work(key):
                paths.append((predecessor, [*path, work.name if work.owner_id == owner.pk else "..."]))


def _build_cycle_refusal(names: Sequence[str]) -> Refusal:
    text = f"{names[0]} would wait for itself: {' after '.join([*names, names[0]])}"
    return Refusal("circle", text, status=422, hint="give the new one another name")


def has_ended(work: ChainedWork) -> bool:
    """Say whether a deployment or an array has ended, in whatever way."""
    return work.ended if isinstance(work, Array) else not work.expected_to_run


def has_succeeded(work: ChainedWork) -> bool:
    """Say whether all of a deployment or an array has completed."""
    return (
        work.state == ArrayState.COMPLETED if isinstance(work, Array) else work.outcome == Outcome.COMPLETED
    )


def require_satisfiable_wait(owner: Identity, wait: Wait, predecessor: ChainedWork) -> None:
    """Raise Refusal if the owner has no right to the predecessor now, or if it has ended otherwise than wanted."""
    for path in (STATUS, EXEC) if wait.path else (STATUS,):
        if refusal := find_capability_refusal(owner, path):
            raise refusal
        if isinstance(predecessor, Array):
            reason = arrays.describe_array_access_denial(owner, predecessor, path)
        else:
            reason = deployments.describe_access_denial(owner, predecessor, path)
        if reason:
            text = f"{owner} may not {'read the results of' if path == EXEC else 'see'} {wait.name}: {reason}"
            raise Refusal(
                "not_authorized", text, status=403, hint=f"ask {predecessor.owner}", capability=path
            )
    if wait.any_end:
        return
    if not has_ended(predecessor):
        if isinstance(predecessor, Deployment) and not predecessor.only_tasks:
            raise build_never_met_refusal(
                f"{wait.name} has a service, which never succeeds", "--after-end waits for any end"
            )
        return
    if not has_succeeded(predecessor):
        end = predecessor.state if isinstance(predecessor, Array) else predecessor.outcome
        how = "has failed" if end == Outcome.FAILED else "was stopped"
        raise build_never_met_refusal(
            f"{wait.name} {how}", "run that again first; --after-end waits for any end"
        )


def require_declared_results(wait: Wait, predecessor: ChainedWork) -> None:
    """Raise Refusal if the wait mounts results, and the predecessor declares none."""
    if wait.path and not any(
        spec.results for spec in deserialize_ensemble(predecessor.ensemble).allocations.values()
    ):
        raise build_never_met_refusal(
            f"{wait.name} keeps no results", "submit that one with `results`, or name no path here"
        )


def build_never_met_refusal(fact: str, hint: str = "") -> Refusal:
    """Return the refusal of a wait that can never be met."""
    return Refusal("never_met", fact, status=409, hint=hint)


def _add_result_mounts(ensemble: Ensemble, waits: Iterable[Wait]) -> Ensemble:
    """Return the ensemble in which each allocation mounts the results of the predecessors, read-only."""
    mounts = [
        FileSpec(path=wait.path, bundle=wait.bundle or PLACEHOLDER_DIGEST) for wait in waits if wait.path
    ]
    specs = {name: _add_mounts(spec, mounts) for name, spec in ensemble.allocations.items()}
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
    mounts = [FileSpec(path=wait.path, bundle=wait.bundle) for wait in waits if wait.bundle]
    specs = {
        name: _add_mounts(spec, [mount for mount in mounts if mount.path not in _list_mount_points(spec)])
        for name, spec in unmount_results(ensemble, waits).allocations.items()
    }
    return replace(ensemble, allocations=specs)


def remount_awaited_results(
    deployment: Deployment, ensemble: Ensemble, *, viewer: Identity | None
) -> Ensemble:
    """Return the next version of a deployment with the results that it has waited for, which its file does not name.

    Raise Refusal, in words for `viewer`, if needed results are gone.
    """
    waits = list(deployment.waits.exclude(bundle=""))
    if not waits:
        return ensemble
    mounting = mount_results(ensemble, waits)
    needed = {bundle for spec in mounting.allocations.values() for bundle in spec.workload.bundles}
    for wait in waits:
        if wait.bundle in needed and are_results_gone(deployment.owner, wait):
            text = (
                f"the results of {wait.name}, which {deployment.name} has at {wait.path}, are no longer kept"
            )
            hint = f"submit it anew: {DMS} deploy --replace --after {wait.name}:{wait.path}"
            with hide_predecessors_in_refusals(deployment, viewer=viewer):
                raise Refusal("files_missing", text, status=409, hint=hint)
    if mounting != ensemble:
        parse_submitted_file(serialize_ensemble(mounting), stored=True)  # not every executor can mount them
    return mounting


def are_results_gone(owner: Identity, wait: Wait) -> bool:
    """Say whether the site has lost the results that it had stored for a wait, as after a restore."""
    return bool(wait.bundle) and not get_upload_store(owner).has_bundle(wait.bundle)


def _add_mounts(spec: AllocationSpec, mounts: Iterable[FileSpec]) -> AllocationSpec:
    return replace(spec, workload=replace(spec.workload, files=(*spec.workload.files, *mounts)))


def _list_mount_points(spec: AllocationSpec) -> set[str]:
    return {file.path for file in spec.workload.files} | {volume.mount_destination for volume in spec.volumes}


def renew_array_waits(array: Array) -> None:
    """Let the tasks that have yet to start wait for current results. The caller saves the array."""
    for wait, predecessor in _find_outdated_waits(array):
        reopen_wait(array, wait, predecessor)
        array.awaits = True


def renew_deployment_waits(deployment: Deployment, ensemble: Ensemble, *, partly: bool) -> None:
    """Let an ended job wait for current results, and then run anew as a whole. Raise Refusal if it cannot get them.

    `partly`: somebody has chosen only some of its allocations.
    """
    if not deployment.awaits and (not deployment.only_tasks or deployment.update_id):
        _record_stale_results(deployment)
        return
    outdated = _find_outdated_waits(deployment)
    if not outdated:
        return
    keeps_containers = any(spec.workload.keep_container for spec in ensemble.allocations.values())
    if not deployment.awaits and (partly or keeps_containers):
        for wait, _ in outdated:
            if wait.path:
                raise _make_outdated_refusal(deployment, wait, keeps_containers=keeps_containers)
        return
    for wait, predecessor in outdated:
        reopen_wait(deployment, wait, predecessor)
    deployment.allocations.update(desired=Desired.RETIRE, **build_desired_reason_columns(WaitsAgain()))
    deployment.awaits = True
    deployment.save(update_fields=["awaits"])


def _find_outdated_waits(waiter: ChainedWork) -> list[tuple[Wait, ChainedWork]]:
    """Return the waits that the current run of their predecessor has not met, each with that predecessor."""
    outdated = []
    for wait in waiter.waits.all():
        usable = wait.met and not are_results_gone(waiter.owner, wait)
        predecessor = find_current_predecessor(waiter, wait)
        if predecessor is None:
            if not usable:
                raise build_never_met_refusal(
                    f"{wait.name} is deleted", "run that again first, or submit this one anew"
                )
        elif not (usable and wait.is_met_by(predecessor.pk, get_end_time(predecessor))):
            outdated.append((wait, predecessor))
    return outdated


def _record_stale_results(service: Deployment) -> None:
    """Say that a service keeps its results. It has to wake and start whatever has become of its predecessor."""
    for wait in service.waits.exclude(bundle=""):
        try:
            predecessor = find_current_predecessor(service, wait)
            is_current = predecessor is None or wait.is_met_by(predecessor.pk, get_end_time(predecessor))
        except Refusal:  # several later runs are under way
            is_current = False
        if not is_current:
            record_timeline_event(service, EventKind.NOTICE, ResultsOutdated(wait.predecessor, wait.path))


def _make_outdated_refusal(deployment: Deployment, wait: Wait, *, keeps_containers: bool) -> Refusal:
    text = f"{deployment.name} does not have the current results of {wait.name}"
    if keeps_containers:
        text += ", and its kept container cannot mount others"
        hint = describe_resubmission(wait.name, wait.path)
    else:
        hint = f"start all of it: {DMS} start {deployment.pk[:8]}"
    return Refusal("results_outdated", text, status=409, hint=hint)
