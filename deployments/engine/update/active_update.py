"""Loads and changes the active update of a deployment.

The caller holds the deployment's row lock.
"""

from collections.abc import Mapping
from datetime import datetime

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments import models
from deployments.addresses.publishing import sync_publications
from deployments.bids.services.bidding import compute_demand
from deployments.bids.services.rounds import mark_round_decided
from deployments.engine import plan
from deployments.engine.subjects import UpdateFacts
from deployments.engine.update import moves
from deployments.models import Deployment, Version
from deployments.rules.events import EventKind, News
from deployments.rules.states import ROLLBACK_STATES, UPDATE_ENDED, UpdateState
from deployments.services.timeline import record_timeline_event
from deployments.statements.moves import MoveStateChanged, MovingOnNotice
from deployments.statements.placement import AskingOtherMachines
from deployments.statements.updates import UpdateStateChanged
from deployments.versions.selectors import (
    load_scaled_allocations,
    load_scaled_ensemble,
    load_version_ensemble,
)
from deployments.versions.services import activate_version
from node.models import Node


def load_update_facts(deployment: Deployment) -> UpdateFacts | None:
    """Return the facts of the active update, or None."""
    if deployment.update_id is None:
        return None
    row = _load_active_update(deployment)
    state = UpdateState(row.state)
    return UpdateFacts(
        number=row.version.number,
        previous=row.previous.number,
        other=load_scaled_allocations(
            deployment, row.version_id if state in ROLLBACK_STATES else row.previous_id
        ),
        state=state,
        round=row.round,
        canary=row.canary,
        anywhere=row.anywhere,
        patience_s=row.patience_s,
        changed_at=row.changed_at,
        reason=row.reason_statement,
        move=moves.load_move_facts(deployment, row) if row.origins else None,
    )


def find_last_move_time(deployment: Deployment) -> datetime | None:
    """Return when the last move has ended."""
    return deployment.updates.exclude(origins={}).values_list("changed_at", flat=True).last()


def start_update(deployment: Deployment, update: models.Update, now: datetime) -> None:
    """Save an update, and make it the deployment's active update."""
    update.deployment, update.created_at, update.changed_at = deployment, now, now
    update.save()
    deployment.update = update
    deployment.save(update_fields=["update"])
    _end_rounds(deployment, now)


def start_notice_move(deployment: Deployment, action: plan.StartMove, now: datetime) -> None:
    """Start a move off a machine whose owners have announced that they will reclaim it."""
    # The move is retried while no other machine has capacity. Delete the failed tries; the timeline keeps them.
    deployment.updates.filter(by_notice=True, state=UpdateState.UNDONE).delete()
    move = models.Update(
        version_id=deployment.version_id,
        previous_id=deployment.version_id,
        round=deployment.attempt,
        patience_s=NUMBERS.deployment_deadline_s,
        origins={name: str(machine.id) for name, machine in action.origins.items()},
        by_notice=True,
    )
    start_update(deployment, move, now)
    moves.check_volumes_movable(deployment, move)
    origins = tuple(sorted({machine.name for machine in action.origins.values()}))
    event = MovingOnNotice(tuple(action.origins), origins, action.reason)
    record_timeline_event(deployment, EventKind.UPDATE, event, news=News.EVICTED)


def apply_copy_action(deployment: Deployment, action: plan.CopyVolumes | plan.FinishVolumeCopy) -> None:
    """Start or finish copying a move's volumes."""
    if isinstance(action, plan.FinishVolumeCopy):
        moves.finish_volume_transfers(_load_active_update(deployment))
    else:
        moves.start_volume_transfers(deployment, _load_active_update(deployment))


def _load_active_update(deployment: Deployment) -> models.Update:
    large_columns = [
        f"{side}__{name}"
        for side in ("version", "previous")
        for name in ("source", "ensemble", "compose_file")
    ]
    return _select_active_update(deployment).select_related("version", "previous").defer(*large_columns).get()


def _select_active_update(deployment: Deployment) -> QuerySet[models.Update]:
    assert deployment.update_id is not None
    return deployment.updates.filter(pk=deployment.update_id)


def widen_placement(deployment: Deployment, reason: Statement, now: datetime) -> None:
    """Let the update request bids from other machines."""
    _select_active_update(deployment).update(anywhere=True, changed_at=now)
    record_timeline_event(deployment, EventKind.UPDATE, AskingOtherMachines(reason))


def set_update_state(
    deployment: Deployment, action: plan.UpdateAction, now: datetime, actor: str = ""
) -> None:
    """Change the active update's state. A rollback restores the previous version; a final state ends the update."""
    row, state = _load_active_update(deployment), action.state
    new_reason = None if action.reason == row.reason_statement else action.reason
    row.state, row.changed_at = state, now
    row.set_reason(action.reason)
    if action.lines or action.failed:
        row.reasons = list(action.lines)
        row.failed_id = action.failed.key if action.failed else None
    if state in ROLLBACK_STATES:
        row.anywhere = False
        set_desired_version(deployment, row.previous, now)
        # This also clears `row.refusal`, so it must precede the save.
        moves.cancel_open_transfers(row)
    row.save()
    if row.origins and state in UPDATE_ENDED:
        moves.delete_surplus_volumes(deployment, row)
    if state in UPDATE_ENDED:
        deployment.update = None
        Deployment.objects.filter(pk=deployment.pk).update(update=None)
        if state is not UpdateState.SUPERSEDED:
            sync_publications(deployment)
    only_moves = row.version_id == row.previous_id
    event: Statement
    if only_moves:
        origins = (
            Node.objects.filter(pk__in=row.origins.values()).order_by("name").values_list("name", flat=True)
        )
        event = MoveStateChanged(state, tuple(origins), new_reason)
    else:
        event = UpdateStateChanged(state, row.version.number, row.previous.number, new_reason)
    failed = not only_moves and state in (UpdateState.UNDOING, UpdateState.HALTED)
    record_timeline_event(
        deployment,
        EventKind.UPDATE,
        event,
        actor=actor,
        news=News.UPDATE if failed else None,
        state=state,
        version=row.version.number,
    )


def set_desired_version(deployment: Deployment, version: Version, now: datetime) -> None:
    """Set the desired version at the orchestrator, and refresh the fields that derive from it."""
    activate_version(deployment, version)
    ensemble = load_version_ensemble(version.pk)
    deployment.metadata, deployment.only_tasks = dict(ensemble.metadata), ensemble.only_tasks
    deployment.on_demand = ensemble.on_demand
    deployment.save(update_fields=["metadata", "only_tasks", "on_demand"])
    set_replica_counts(deployment, deployment.copies, now)


def set_replica_counts(deployment: Deployment, counts: Mapping[str, int] | None, now: datetime) -> None:
    """Set the desired replica counts of autoscaled services. Services that are not listed get their minimum."""
    deployment.copies = counts
    deployment.demand = compute_demand(load_scaled_ensemble(deployment)).document()
    deployment.save(update_fields=["copies", "demand"])
    _end_rounds(deployment, now)


def _end_rounds(deployment: Deployment, now: datetime) -> None:
    for request in deployment.bid_requests.filter(decided=False):
        mark_round_decided(request, now)  # its bids are for an outdated version or placement
