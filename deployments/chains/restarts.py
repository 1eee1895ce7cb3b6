"""Lets work that starts again wait for the current runs of its predecessors. The caller holds its lock."""

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.chains.predecessors import find_current_predecessor, get_end_time
from deployments.chains.selectors import ChainedWork
from deployments.chains.statements import ResultsOutdated, WaitsAgain, describe_resubmission
from deployments.chains.waits import are_results_gone, build_never_met_refusal, reopen_wait
from deployments.ensemble.model import Ensemble
from deployments.models import Array, Deployment, Wait
from deployments.models.allocation import build_desired_reason_columns
from deployments.rules.events import EventKind
from deployments.rules.states import Desired
from deployments.services.timeline import record_timeline_event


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
