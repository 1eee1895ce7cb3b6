"""The wishes of people about versions: change to one, move, promote canaries, or cancel an update.

The caller holds the lock of the deployment's row, and has checked the version as a submission is checked.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from django.db.models import Q

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.access.open.publishing import publications_follow
from deployments.engine.advance import advance_without_bids
from deployments.engine.plan import OnUpdate
from deployments.engine.update import course
from deployments.engine.update.moves import is_lost
from deployments.engine.wishes import deployment_start, refuse_job
from deployments.lifecycle.version.selectors import copies_placed, ensemble_in, has_run
from deployments.models import PAUSED_INSTANCE, Allocation, Deployment, Update, Version
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.states import GOING_BACK, Desired, UpdateState
from deployments.services.timeline import announce, record
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.volume.places import places_of, shown
from deployments.submit import deadline_seconds
from node.models import Node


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

    Return its update. An ended deployment starts again. One that has yet to start anything, or has ended and has never
    run or is only tasks, has nothing to go back to, and no update.
    """
    refuse_change(deployment)
    previous, since = deployment.version_id, deployment.attempt
    if deployment.update_id is not None:
        before = deployment.updates.get(pk=deployment.update_id)
        previous, since = before.previous_id, before.round
        # One that has failed keeps saying so.
        ending = GOING_BACK.get(UpdateState(before.state), UpdateState.SUPERSEDED)
        course.turn(deployment, OnUpdate(before.reason, ending), now)
    if ensemble_in(version.pk).autoscaled:
        # Running copies stay until the load says otherwise. One that still seeks a place would fail the update.
        deployment.copies = copies_placed(deployment)
    course.want(deployment, version, now)
    text = f"{name} applied version {version.number}" + (f": {version.note}" if version.note else "")
    record(deployment, EventKind.UPDATE, text, actor=version.author, version=version.number)
    ended = deployment.status in states.TERMINAL
    if (
        not ended
        and not (deployment.running_at or deployment.asleep_at)
        and deployment.allocations.filter(desired=Desired.RUN).exists()
    ):
        deployment.running_at = now  # the launch is over: an update takes care of what has begun to run
        deployment.save(update_fields=["running_at"])
    watched = has_run(deployment) and not deployment.only_tasks if ended else bool(deployment.running_at)
    if watched:
        begun = Update(
            version=version,
            previous_id=previous,
            round=since,
            canary=0 if ended else canary,
            patience_s=deadline_seconds(deadline_s),
            origins=_keys(_tied_elsewhere(deployment)),
        )
        course.begin(deployment, begun, now)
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


def running_on(deployment: Deployment) -> dict[str, Node]:
    """Return the node of each ensemble node of which something runs or is paused."""
    return {row.ensemble_node: row.node for row in _running(deployment)}


def _running(deployment: Deployment) -> list[Allocation]:
    running = Q(desired=Desired.RUN) & ~Q(status__in=states.ALLOCATION_TERMINAL)
    rows = deployment.allocations.filter(running | PAUSED_INSTANCE)
    return list(rows.select_related("node").defer("spec"))


def _tied_elsewhere(deployment: Deployment) -> dict[str, Node]:
    """Return the ensemble nodes that the wanted version ties to another machine. They take their volumes along.

    A machine that is lost cannot send any, so another `peer` is the way to go on without it.
    """
    nodes = ensemble_in(deployment.version_id).nodes
    there = {name: one for name, one in running_on(deployment).items() if not is_lost(deployment, one)}
    return {
        name: one
        for name, one in there.items()
        if name in nodes and nodes[name].peer not in ("", one.peer_id)
    }


def refuse_leaving_volumes(deployment: Deployment, ensemble: Ensemble) -> None:
    """Raise Refusal if a version would take what runs to another machine without its volumes.

    Only an ensemble node that keeps its name moves. In a compose file, a first `peer` also gives the service a new one.
    """
    for row in _running(deployment):
        node = ensemble.node_of(row.name)
        if node is None or node.name == row.ensemble_node or node.peer in ("", row.node.peer_id):
            continue
        place = places_of(deployment.owner, ensemble, deployment.name, deployment.pk)[node.name]
        left = {shown(one) for one in place.on(row.node.peer_id)} - set(map(shown, place.on(node.peer)))
        if left and not is_lost(deployment, row.node):
            raise Refusal(
                "volumes_left_behind",
                f"{row.name} gets another ensemble node and another peer at once, so it would begin without "
                f"{', '.join(sorted(left))}",
                status=409,
                hint=f"first take the volumes there: {DMS} move {deployment.pk[:8]} --to {node.peer}; or first apply "
                f"the node {node.name} without its peer",
            )


def _keys(origins: Mapping[str, Node]) -> dict[str, str]:
    return {name: str(node.pk) for name, node in origins.items()}


def move_to(
    deployment: Deployment,
    version: Version,
    origins: Mapping[str, Node],
    target: str,
    *,
    mover: Identity,
    now: datetime,
    deadline_s: float | None = None,
) -> None:
    """Move ensemble nodes from their nodes to the peer id `target`, or to any other, where they run `version`."""
    move = Update(
        version=version,
        previous_id=deployment.version_id,
        round=deployment.attempt,
        patience_s=deadline_seconds(deadline_s),
        origins=_keys(origins),
        target=target,
    )
    course.want(deployment, version, now)
    course.begin(deployment, move, now)
    record(deployment, EventKind.UPDATE, f"{mover.name} moves {', '.join(origins)}"[:1000], actor=mover.did)
    _follow(deployment)


def refuse_move(deployment: Deployment) -> None:
    """Raise Refusal unless a deployment runs, and nothing else changes it."""
    refuse_change(deployment)
    short = deployment.pk[:8]
    if deployment.update_id is not None:
        hint = f"wait for its end, or go back: {DMS} cancel {short}"
        raise Refusal(
            "update_under_way", f"an update of {deployment.name} is under way", status=409, hint=hint
        )
    if not deployment.launched:
        text = f"{deployment.name} is {deployment.status}: only what runs can move"
        hint = f"{DMS} start {short} starts it; {DMS} volume copy copies a volume alone"
        raise Refusal("deployment_not_running", text, status=409, hint=hint)


def refuse_change(deployment: Deployment) -> None:
    """Raise Refusal if a deployment cannot get another version here and now."""
    refuse_job(deployment, "change")
    if deployment.awaits:
        text = f"{deployment.name} waits for other work, or has ended while it did"
        raise Refusal("deployment_waits", text, status=409, hint=f"{DMS} deploy --replace submits it anew")
    if deployment.status not in states.TERMINAL and deployment.stopping:
        raise Refusal(
            "deployment_stopping",
            f"{deployment.name} is being stopped",
            status=409,
            hint="wait until it has ended",
        )
    if deployment.update_id is not None and _under_way(deployment).origins:
        hint = f"wait for its end, or go back: {DMS} cancel {deployment.pk[:8]}"
        raise Refusal("moving", f"{deployment.name} is being moved", status=409, hint=hint)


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
    course.turn(deployment, OnUpdate(f"promoted by {name}", UpdateState.ROLLING), now, actor)
    _follow(deployment)


def update_cancel(deployment: Deployment, *, actor: str, name: str, now: datetime) -> None:
    """Go back to the version before the update. One that goes back already is left alone."""
    if _under_way(deployment).state not in GOING_BACK:
        course.turn(deployment, OnUpdate(f"asked for by {name}", UpdateState.CANCELLING), now, actor)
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
