"""Lets a job leave a machine that stays offline, and continue from the last copy of its results.

A machine that does not answer may still be working. So only the job's owner decides this, at the time or in advance.
"""

import json
from collections import defaultdict
from collections.abc import Collection
from dataclasses import replace
from datetime import datetime, timedelta

from django.db import transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.allocations.services.lifecycle import abandon_instances
from deployments.engine.advance import advance_without_bids
from deployments.engine.desired_state import require_orchestrator
from deployments.engine.update import active_update
from deployments.engine.update.active_update import pin_nodes_to_peer
from deployments.engine.update.changes import require_movable, start_requested_move
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.machines.selectors import (
    find_offline_instances,
    has_offline_machines,
    list_placed_jobs,
)
from deployments.models import Allocation, Deployment, Version
from deployments.results.checkpoints import find_last_copy, iter_saved_results
from deployments.rules.events import FIELD_MAX, EventKind
from deployments.rules.failures import Cause
from deployments.rules.states import ALLOCATION_TERMINAL, Desired, UpdateState
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.absences import MayRunTwice
from deployments.statements.availability import MoveAfterReached, OfflineMachineLeft
from deployments.submission import gate
from deployments.updates.services import lock_existing_deployment
from deployments.versions.selectors import load_version_ensemble
from deployments.versions.services import create_next_version
from node.models import Node
from node.pages.rules.local_time import format_local_time
from node.workers.downtime import measure_downtime_s

# The code of the timeline event of each try to move a job automatically.


def require_leaving_jobs(deployment: Deployment, nodes: Collection[str]) -> list[Allocation]:
    """Return the jobs on these ensemble nodes, or on all. Raise Refusal unless they can continue from a copy."""
    require_orchestrator(deployment, "move")
    ensemble = load_version_ensemble(deployment.version_id)
    placed = list_placed_jobs(deployment.instances.filter(ensemble_node__in=list(nodes or ensemble.nodes)))
    jobs = list(placed.select_related("node"))
    if not jobs:
        raise Refusal(
            "not_movable",
            f"{deployment.name} has no running job with results, so there is no copy to continue from",
            status=409,
            hint=f"move it without --from-copy, or give up waiting with {DMS} stop {deployment.pk[:8]}",
        )
    for job in jobs:
        if obstacle := _find_obstacle(ensemble, job):
            hint = f"wait for the machine, or give up with {DMS} stop {deployment.pk[:8]}"
            raise Refusal(
                "not_movable", f"{job.name} cannot continue from a copy: {obstacle}", status=409, hint=hint
            )
    if any(job.desired != Desired.RETIRE for job in jobs):
        require_movable(deployment)
    return jobs


def _find_obstacle(ensemble: Ensemble, job: Allocation) -> str:
    specs = [ensemble.allocations[name] for name in ensemble.nodes[job.ensemble_node].allocations]
    if any(spec.volumes for spec in specs):
        return f"its volumes are on {job.node.name}"
    unfinished = job.deployment.allocations.filter(ensemble_node=job.ensemble_node, resume=None)
    if other := unfinished.exclude(status__in=ALLOCATION_TERMINAL).first():
        return f"it shares its ensemble node with {other.name}, which has no results to continue with"
    return ""


def describe_offline_waits(deployment: Deployment, nodes: Collection[str]) -> list[str]:
    """Return for which offline machines an ordinary move of these ensemble nodes would wait."""
    jobs = list_placed_jobs(deployment.instances.filter(ensemble_node__in=list(nodes)))
    command = f"{DMS} deployments move {deployment.pk[:8]} --from-copy"
    return [
        f"the move is {work.describe()}; {command} continues from the last copy of the results instead"
        for work in find_offline_instances(jobs)
    ]


def describe_last_copy(job: Allocation) -> str:
    """Return what a job continues with if its machine does not answer."""
    copy = find_last_copy(job)
    saved = next((results for results in iter_saved_results(job) if not results.record.losses), None)
    if copy is not None and (saved is None or copy.attempt > saved.attempt):
        start = f"continues from the copy of {format_local_time(copy.taken_at, timezone.now())}"
    elif saved is not None:
        start = f"continues with the results of attempt {saved.attempt}"
    elif job.checkpoint:
        start = "continues with the results that it brought there"
    else:
        start = "starts from the beginning, because this site has no copy of its results yet"
    return f"if {job.node.name} does not answer, {job.name} {start}; it may run twice until {job.node.name} is reached"


def leave_machines(
    deployment: Deployment,
    nodes: Collection[str],
    target: Node | None,
    mover: Identity,
    *,
    now: datetime,
    deadline_s: float | None = None,
) -> None:
    """Move the jobs on these ensemble nodes without waiting for their machines. The caller holds the row lock."""
    jobs = list_placed_jobs(deployment.instances.filter(ensemble_node__in=list(nodes))).select_related("node")
    if any(job.desired != Desired.RETIRE for job in jobs):
        version = _get_unpinned_version(deployment, nodes, mover)
        # The timeline keeps the tries that found no capacity.
        deployment.updates.filter(from_copy=True, state=UpdateState.UNDONE).delete()
        origins = {job.ensemble_node: job.node for job in jobs}
        peer_id = target.peer_id if target else ""
        start_requested_move(
            deployment, version, origins, peer_id, mover=mover, now=now, deadline_s=deadline_s, from_copy=True
        )
        return
    # They have been asked to leave already, so only the wait for their results has to end.
    if deployment.update_id is None:
        active_update.set_desired_version(deployment, _get_unpinned_version(deployment, nodes, mover), now)
    else:
        deployment.updates.filter(pk=deployment.update_id).update(from_copy=True)
    for job in jobs:
        reason = str(MayRunTwice(job.node.name))
        abandon_instances(Allocation.objects.filter(pk=job.pk), reason, now)
        record_timeline_event(
            deployment,
            EventKind.RECOVERY,
            OfflineMachineLeft(job.name, job.node.name),
            actor=mover.did,
            cause=Cause.ABANDONED,
        )
    broadcast_deployment_change(deployment)
    advance_without_bids(deployment)


def _unpin_nodes(ensemble: Ensemble, nodes: Collection[str]) -> Ensemble:
    return pin_nodes_to_peer(replace(ensemble, site=""), nodes, "")


def _get_unpinned_version(deployment: Deployment, nodes: Collection[str], mover: Identity) -> Version:
    """Return the desired version without the choice of a machine or site for these ensemble nodes."""
    ensemble = load_version_ensemble(deployment.version_id)
    unpinned = _unpin_nodes(ensemble, nodes)
    if unpinned == ensemble:
        return deployment.version
    # A move that finds no capacity is tried again, which must not add a version each time.
    last_try = deployment.updates.filter(from_copy=True, previous=deployment.version_id).last()
    if last_try is not None and load_version_ensemble(last_try.version_id) == unpinned:
        return last_try.version
    source = json.dumps(serialize_ensemble(unpinned), indent=2)
    return create_next_version(deployment, unpinned, source=source, author=mover.did, note="on any machine")


def map_overdue_jobs(now: datetime) -> dict[str, list[str]]:
    """Map deployments to their ensemble nodes whose machine has been offline for longer than their `move_after`."""
    if not has_offline_machines():
        return {}
    overdue = defaultdict[str, list[str]](list)
    jobs = list_placed_jobs(
        Allocation.objects.filter(deployment__series="", deployment__running_at__isnull=False)
    )
    for work in find_offline_instances(jobs.select_related("deployment")):
        job = work.instance
        spec = load_version_ensemble(job.deployment.version_id).allocations.get(job.name)
        if spec is None or not spec.move_after_ns:
            continue
        # While this site was off, the machine may well have worked.
        offline_s = (now - work.absence.since).total_seconds() - measure_downtime_s(work.absence.since, now)
        if offline_s * 1e9 >= spec.move_after_ns:
            overdue[job.deployment_id].append(job.ensemble_node)
    return overdue


def move_overdue_jobs(deployment_id: str, nodes: Collection[str], now: datetime) -> None:
    """Move jobs whose owner has chosen `move_after`. A move that cannot be made is tried again after a pause."""
    deployment = Deployment.objects.get(pk=deployment_id)
    recent = deployment.events.filter(at__gt=now - timedelta(seconds=NUMBERS.move_again_s))
    if recent.filter(kind=EventKind.RECOVERY, code=MoveAfterReached.code).exists():
        return
    try:
        unpinned = _unpin_nodes(load_version_ensemble(deployment.version_id), nodes)
        work = gate.AdmissionRequest.from_deployment(deployment, unpinned)
        gate.require_price_approval(
            work, deployment.owner, agreed=False
        )  # asks for bids, so it holds no lock
        with transaction.atomic():
            deployment = lock_existing_deployment(deployment)
            jobs = require_leaving_jobs(deployment, nodes)
            record_timeline_event(deployment, EventKind.RECOVERY, MoveAfterReached())
            leave_machines(deployment, [job.ensemble_node for job in jobs], None, deployment.owner, now=now)
    except Refusal as refusal:
        event = MoveAfterReached(refusal.detail[:FIELD_MAX], refusal.code)
        record_timeline_event(deployment, EventKind.RECOVERY, event)
