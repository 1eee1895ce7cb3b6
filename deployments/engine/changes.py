"""The wishes of people about versions: change to one, promote its canaries, or cancel its update.

The caller holds the lock of the deployment's row, and has checked the version as a submission is checked.
"""

from __future__ import annotations

from datetime import datetime

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.engine import updates
from deployments.engine.advance import advance_without_bids
from deployments.engine.plan import OnUpdate
from deployments.engine.wishes import deployment_start
from deployments.models import Allocation, Deployment, Update, Version
from deployments.open.publishing import publications_follow
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.states import GOING_BACK, Desired, UpdateState
from deployments.services.timeline import announce, record
from deployments.submit import deadline_seconds
from deployments.version.selectors import has_run


def change_to(
    deployment: Deployment,
    version: Version,
    *,
    name: str,
    now: datetime,
    canary: int = 0,
    deadline_s: float | None = None,
) -> Update | None:
    """Make a new version the wanted one, for the person `name`.

    Return its update. An ended deployment starts again. One that has never run, or has ended and is only tasks, has
    nothing to go back to, and no update.
    """
    refuse_change(deployment)
    previous, since = deployment.version_id, deployment.attempt
    if deployment.update_id is not None:
        before = deployment.updates.get(pk=deployment.update_id)
        previous, since = before.previous_id, before.round
        # One that has failed keeps saying so.
        ending = GOING_BACK.get(UpdateState(before.state), UpdateState.SUPERSEDED)
        updates.turn(deployment, OnUpdate(before.reason, ending), now)
    updates.want(deployment, version, now)
    text = f"{name} applied version {version.number}" + (f": {version.note}" if version.note else "")
    record(deployment, EventKind.UPDATE, text, actor=version.author, version=version.number)
    ended = deployment.status in states.TERMINAL
    watched = (
        has_run(deployment) and not deployment.only_tasks if ended else deployment.running_at is not None
    )
    if watched:
        deployment.update = deployment.updates.create(
            version=version,
            previous_id=previous,
            round=since,
            canary=0 if ended else canary,
            patience_s=deadline_seconds(deadline_s),
            created_at=now,
            changed_at=now,
        )
        deployment.save(update_fields=["update"])
    else:
        publications_follow(deployment)
    if ended and not watched and not deployment.only_tasks:
        # Only a launch that is placed as a whole has a deadline, and fails with one of its instances.
        deployment.allocations.exclude(status=Allocation.Status.COMPLETED).update(desired=Desired.RETIRE)
    update = deployment.update
    if ended:
        deployment_start(
            deployment.pk, actor=version.author, name=name, now=now, deadline_s=deadline_s, changed=True
        )
    else:
        _follow(deployment)
    return update


def refuse_change(deployment: Deployment) -> None:
    """Raise Refusal if a deployment cannot get another version here and now."""
    if deployment.site:
        raise Refusal(
            "not_orchestrator",
            f"{deployment.name} belongs to another site",
            status=409,
            hint="change it there",
        )
    if deployment.status not in states.TERMINAL and deployment.stopping:
        raise Refusal(
            "deployment_stopping",
            f"{deployment.name} is being stopped",
            status=409,
            hint="wait until it has ended",
        )


def update_promote(deployment: Deployment, *, actor: str, name: str, now: datetime) -> None:
    """Let an update go on beyond its canaries, whether those are up or not yet."""
    update = _under_way(deployment)
    if not update.canary or update.state not in (UpdateState.ROLLING, UpdateState.PAUSED):
        raise Refusal(
            "no_canary",
            f"the update of {deployment.name} is {update.state}, and has no canaries that wait",
            status=409,
            hint=f"apply another version, or go back: {DMS} cancel {deployment.pk[:8]}",
        )
    deployment.updates.filter(pk=update.pk).update(canary=0)
    updates.turn(deployment, OnUpdate(f"promoted by {name}", UpdateState.ROLLING), now, actor)
    _follow(deployment)


def update_cancel(deployment: Deployment, *, actor: str, name: str, now: datetime) -> None:
    """Go back to the version before the update. One that goes back already is left alone."""
    if _under_way(deployment).state not in GOING_BACK:
        updates.turn(deployment, OnUpdate(f"asked for by {name}", UpdateState.CANCELLING), now, actor)
        _follow(deployment)


def _under_way(deployment: Deployment) -> Update:
    if deployment.update_id is None:
        raise Refusal(
            "no_update",
            f"no update of {deployment.name} is under way",
            status=409,
            hint=f"{DMS} history {deployment.pk[:8]} shows its versions",
        )
    return deployment.updates.get(pk=deployment.update_id)


def _follow(deployment: Deployment) -> None:
    announce(deployment)
    advance_without_bids(deployment)
