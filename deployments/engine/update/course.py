"""The row of the update that is under way: as a fact, and as a plan changes it.

The caller holds the lock of the deployment's row.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from deployments import models
from deployments.access.open.publishing import publications_follow
from deployments.engine import plan
from deployments.engine.subjects import Update
from deployments.engine.update import moves
from deployments.lifecycle.version.selectors import ensemble_in, ensemble_now, wanted_now
from deployments.lifecycle.version.services import version_want
from deployments.models import Deployment, Version
from deployments.placement.bids.services.bidding import demand_of
from deployments.placement.bids.services.rounds import round_end
from deployments.rules.events import EventKind, News
from deployments.rules.states import GOING_BACK, UPDATE_ENDED, UpdateState
from deployments.services.timeline import record

# The line on the timeline for each state that an update reaches.
NEWS = {
    UpdateState.ROLLING: "the update to version {number} goes on",
    UpdateState.PAUSED: "the update to version {number} waits for promote",
    UpdateState.HALTED: "the update to version {number} is paused",
    UpdateState.UNDOING: "version {number} has failed, going back to version {previous}",
    UpdateState.CANCELLING: "version {number} is cancelled, going back to version {previous}",
    UpdateState.DONE: "version {number} is up",
    UpdateState.UNDONE: "back at version {previous}",
    UpdateState.CANCELLED: "back at version {previous}",
    UpdateState.SUPERSEDED: "version {number} is superseded",
}
MOVE_NEWS = {
    UpdateState.UNDOING: "the move has failed, going back",
    UpdateState.CANCELLING: "the move is cancelled, going back",
    UpdateState.DONE: "the move is done",
    UpdateState.UNDONE: "it stays where it was",
    UpdateState.CANCELLED: "the move has ended",
}


def update_of(deployment: Deployment) -> Update | None:
    """Return the update that is under way."""
    if deployment.update_id is None:
        return None
    row = _row(deployment)
    state = UpdateState(row.state)
    return Update(
        number=row.version.number,
        previous=row.previous.number,
        other=wanted_now(deployment, row.version_id if state in GOING_BACK else row.previous_id),
        state=state,
        round=row.round,
        canary=row.canary,
        anywhere=row.anywhere,
        patience_s=row.patience_s,
        changed_at=row.changed_at,
        reason=row.reason,
        move=moves.move_of(deployment, row) if row.origins else None,
    )


def moved_at(deployment: Deployment) -> datetime | None:
    """Return when the last move has ended."""
    return deployment.updates.exclude(origins={}).values_list("changed_at", flat=True).last()


def begin(deployment: Deployment, update: models.Update, now: datetime) -> None:
    """Store an update, and make it the one that is under way."""
    update.deployment, update.created_at, update.changed_at = deployment, now, now
    update.save()
    deployment.update = update
    deployment.save(update_fields=["update"])
    _end_rounds(deployment, now)


def begin_move(deployment: Deployment, action: plan.BeginMove, now: datetime) -> None:
    """Begin the move for which a machine's owners have given notice."""
    # It tries again and again while no other machine has room. The timeline has each failure.
    deployment.updates.filter(by_notice=True, state=UpdateState.UNDONE).delete()
    move = models.Update(
        version_id=deployment.version_id,
        previous_id=deployment.version_id,
        round=deployment.attempt,
        patience_s=NUMBERS.deployment_deadline_s,
        origins={name: str(one.id) for name, one in action.origins.items()},
        by_notice=True,
    )
    begin(deployment, move, now)
    moves.check(deployment, move)
    text = f"moving {action.subject}: {action.reason}"[:1000]
    record(deployment, EventKind.UPDATE, text, news=News.EVICTED)


def copy(deployment: Deployment, action: plan.CopyVolumes | plan.CopyRest) -> None:
    """Begin or finish the copying of a move's volumes."""
    if isinstance(action, plan.CopyRest):
        moves.copy_rest(_row(deployment))
    else:
        moves.copy_volumes(deployment, _row(deployment))


def _row(deployment: Deployment) -> models.Update:
    long = [f"{side}__{column}" for side in ("version", "previous") for column in ("source", "ensemble")]
    return _under_way(deployment).select_related("version", "previous").defer(*long).get()


def _under_way(deployment: Deployment) -> QuerySet[models.Update]:
    assert deployment.update_id is not None
    return deployment.updates.filter(pk=deployment.update_id)


def widen(deployment: Deployment, why: str, now: datetime) -> None:
    """Let the update ask other machines."""
    _under_way(deployment).update(anywhere=True, changed_at=now)
    record(deployment, EventKind.UPDATE, f"{why}: asking other machines")


def turn(deployment: Deployment, action: plan.OnUpdate, now: datetime, actor: str = "") -> None:
    """Give the update another state, with what follows from that for the deployment."""
    row, state = _row(deployment), action.state
    told = "" if action.reason in ("", row.reason) else f": {action.reason}"
    row.state, row.reason, row.changed_at = state, action.reason, now
    if action.lines or action.failed:
        row.reasons, row.failed_id = list(action.lines), action.failed.key if action.failed else None
    if state in GOING_BACK:
        row.anywhere = False
        want(deployment, row.previous, now)
        moves.go_back(row)
    row.save()
    if row.origins and state in UPDATE_ENDED:
        moves.clear_up(deployment, row)
    if state in UPDATE_ENDED:
        deployment.update = None
        Deployment.objects.filter(pk=deployment.pk).update(update=None)
        if state is not UpdateState.SUPERSEDED:
            publications_follow(deployment)
    news = MOVE_NEWS if row.version_id == row.previous_id else NEWS
    text = news[state].format(number=row.version.number, previous=row.previous.number) + told
    failed = news is NEWS and state in (UpdateState.UNDOING, UpdateState.HALTED)
    record(
        deployment,
        EventKind.UPDATE,
        text[:1000],
        actor=actor,
        news=News.UPDATE if failed else None,
        state=state,
        version=row.version.number,
    )


def want(deployment: Deployment, version: Version, now: datetime) -> None:
    """Make a version the wanted one at its orchestrator."""
    version_want(deployment, version)
    ensemble = ensemble_in(version.pk)
    deployment.metadata, deployment.only_tasks = dict(ensemble.metadata), ensemble.only_tasks
    deployment.on_demand = ensemble.on_demand
    deployment.save(update_fields=["metadata", "only_tasks", "on_demand"])
    want_copies(deployment, deployment.copies, now)


def want_copies(deployment: Deployment, counts: Mapping[str, int] | None, now: datetime) -> None:
    """Wish so many copies of the services with `autoscale`. Those that are not named get their fewest."""
    deployment.copies = counts
    deployment.demand = demand_of(ensemble_now(deployment)).document()
    deployment.save(update_fields=["copies", "demand"])
    _end_rounds(deployment, now)


def _end_rounds(deployment: Deployment, now: datetime) -> None:
    for request in deployment.bid_requests.filter(decided=False):
        round_end(request, now)  # its bids are for another version or place
