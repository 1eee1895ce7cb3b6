"""The row of the update that is under way: as a fact, and as a plan changes it.

The caller holds the lock of the deployment's row.
"""

from __future__ import annotations

from datetime import datetime

from django.db.models import QuerySet

from deployments import models
from deployments.bids.services.bidding import demand_of
from deployments.bids.services.rounds import round_end
from deployments.engine import plan
from deployments.engine.facts import Update
from deployments.models import Deployment, Version
from deployments.open.publishing import publications_follow
from deployments.rules.events import EventKind
from deployments.rules.states import GOING_BACK, UPDATE_ENDED, UpdateState
from deployments.services.timeline import record
from deployments.version.selectors import ensemble_in, wanted_in
from deployments.version.services import version_want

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


def update_of(deployment: Deployment) -> Update | None:
    """Return the update that is under way."""
    if deployment.update_id is None:
        return None
    row = _row(deployment)
    state = UpdateState(row.state)
    return Update(
        number=row.version.number,
        previous=row.previous.number,
        other=wanted_in(row.version_id if state in GOING_BACK else row.previous_id),
        state=state,
        round=row.round,
        canary=row.canary,
        anywhere=row.anywhere,
        patience_s=row.patience_s,
        changed_at=row.changed_at,
        reason=row.reason,
    )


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
    row.save()
    if state in UPDATE_ENDED:
        deployment.update = None
        Deployment.objects.filter(pk=deployment.pk).update(update=None)
        if state is not UpdateState.SUPERSEDED:
            publications_follow(deployment)
    text = NEWS[state].format(number=row.version.number, previous=row.previous.number) + told
    record(deployment, EventKind.UPDATE, text[:1000], actor=actor, state=state, version=row.version.number)


def want(deployment: Deployment, version: Version, now: datetime) -> None:
    """Make a version the wanted one at its orchestrator."""
    version_want(deployment, version)
    ensemble = ensemble_in(version.pk)
    deployment.metadata, deployment.only_tasks = dict(ensemble.metadata), ensemble.only_tasks
    deployment.demand = demand_of(ensemble).document()
    deployment.save(update_fields=["metadata", "only_tasks", "demand"])
    for request in deployment.bid_requests.filter(decided=False):
        round_end(request, now)  # its bids are for another version
