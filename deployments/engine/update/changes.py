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
from deployments.access.open.publishing import sync_publications
from deployments.engine.advance import advance_without_bids
from deployments.engine.desired_state import require_orchestrator, start_ended_deployment
from deployments.engine.plan import UpdateAction
from deployments.engine.update import active_update
from deployments.engine.update.moves import is_node_lost
from deployments.lifecycle.version.selectors import count_placed_replicas, has_ever_run, load_version_ensemble
from deployments.models import PAUSED_INSTANCE, Allocation, Deployment, Update, Version
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.states import ROLLBACK_STATES, Desired, UpdateState
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.volume.homes import format_volume_label, locate_volume_homes
from deployments.submission.services import resolve_deadline_s
from node.models import Node


def start_version_change(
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
    require_changeable(deployment)
    previous, since = deployment.version_id, deployment.attempt
    if deployment.update_id is not None:
        current_update = deployment.updates.get(pk=deployment.update_id)
        previous, since = current_update.previous_id, current_update.round
        # One that has failed keeps saying so.
        ending = ROLLBACK_STATES.get(UpdateState(current_update.state), UpdateState.SUPERSEDED)
        active_update.set_update_state(deployment, UpdateAction(current_update.reason, ending), now)
    if load_version_ensemble(version.pk).autoscaled:
        # Running copies stay until the load says otherwise. One that still seeks a place would fail the update.
        deployment.copies = count_placed_replicas(deployment)
    active_update.set_desired_version(deployment, version, now)
    text = f"{name} applied version {version.number}" + (f": {version.note}" if version.note else "")
    record_timeline_event(deployment, EventKind.UPDATE, text, actor=version.author, version=version.number)
    ended = deployment.status in states.TERMINAL
    if (
        not ended
        and not (deployment.running_at or deployment.asleep_at)
        and deployment.allocations.filter(desired=Desired.RUN).exists()
    ):
        deployment.running_at = now  # the launch is over: an update takes care of what has begun to run
        deployment.save(update_fields=["running_at"])
    needs_update = (
        has_ever_run(deployment) and not deployment.only_tasks if ended else bool(deployment.running_at)
    )
    if needs_update:
        new_update = Update(
            version=version,
            previous_id=previous,
            round=since,
            canary=0 if ended else canary,
            patience_s=resolve_deadline_s(deadline_s),
            origins=_serialize_origins(_map_repinned_nodes(deployment)),
        )
        active_update.start_update(deployment, new_update, now)
    else:
        sync_publications(deployment)
    if ended and not needs_update and not deployment.only_tasks:
        # Only a launch that is placed as a whole has a deadline, and fails with one of its instances.
        deployment.allocations.exclude(status=Allocation.Status.COMPLETED).update(desired=Desired.RETIRE)
    update = deployment.update
    if ended:
        start_ended_deployment(
            deployment.pk, actor=version.author, name=name, now=now, deadline_s=deadline_s, changed=True
        )
    else:
        _broadcast_and_advance(deployment)
    return update


def map_running_nodes(deployment: Deployment) -> dict[str, Node]:
    """Return the node of each ensemble node of which something runs or is paused."""
    return {row.ensemble_node: row.node for row in _list_running_instances(deployment)}


def _list_running_instances(deployment: Deployment) -> list[Allocation]:
    running = Q(desired=Desired.RUN) & ~Q(status__in=states.ALLOCATION_TERMINAL)
    rows = deployment.allocations.filter(running | PAUSED_INSTANCE)
    return list(rows.select_related("node").defer("spec"))


def _map_repinned_nodes(deployment: Deployment) -> dict[str, Node]:
    """Return the ensemble nodes that the wanted version ties to another machine. They take their volumes along.

    A machine that is lost cannot send any, so another `peer` is the way to go on without it.
    """
    nodes = load_version_ensemble(deployment.version_id).nodes
    reachable = {
        name: node
        for name, node in map_running_nodes(deployment).items()
        if not is_node_lost(deployment, node)
    }
    return {
        name: node
        for name, node in reachable.items()
        if name in nodes and nodes[name].peer not in ("", node.peer_id)
    }


def require_volumes_follow(deployment: Deployment, ensemble: Ensemble) -> None:
    """Raise Refusal if a version would take what runs to another machine without its volumes.

    Only an ensemble node that keeps its name moves. In a compose file, a first `peer` also gives the service a new one.
    """
    for row in _list_running_instances(deployment):
        node = ensemble.find_allocation_node(row.name)
        if node is None or node.name == row.ensemble_node or node.peer in ("", row.node.peer_id):
            continue
        place = locate_volume_homes(deployment.owner, ensemble, deployment.name, deployment.pk)[node.name]
        left = {format_volume_label(volume) for volume in place.list_copies_on(row.node.peer_id)} - set(
            map(format_volume_label, place.list_copies_on(node.peer))
        )
        if left and not is_node_lost(deployment, row.node):
            raise Refusal(
                "volumes_left_behind",
                f"{row.name} gets another ensemble node and another peer at once, so it would begin without "
                f"{', '.join(sorted(left))}",
                status=409,
                hint=f"first take the volumes there: {DMS} move {deployment.pk[:8]} --to {node.peer}; or first apply "
                f"the node {node.name} without its peer",
            )


def _serialize_origins(origins: Mapping[str, Node]) -> dict[str, str]:
    return {name: str(node.pk) for name, node in origins.items()}


def start_requested_move(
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
        patience_s=resolve_deadline_s(deadline_s),
        origins=_serialize_origins(origins),
        target=target,
    )
    active_update.set_desired_version(deployment, version, now)
    active_update.start_update(deployment, move, now)
    record_timeline_event(
        deployment, EventKind.UPDATE, f"{mover.name} moves {', '.join(origins)}"[:1000], actor=mover.did
    )
    _broadcast_and_advance(deployment)


def require_movable(deployment: Deployment) -> None:
    """Raise Refusal unless a deployment runs, and nothing else changes it."""
    require_changeable(deployment)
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


def require_changeable(deployment: Deployment) -> None:
    """Raise Refusal if a deployment cannot get another version here and now."""
    require_orchestrator(deployment, "change")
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
    if deployment.update_id is not None and _get_active_update(deployment).origins:
        hint = f"wait for its end, or go back: {DMS} cancel {deployment.pk[:8]}"
        raise Refusal("moving", f"{deployment.name} is being moved", status=409, hint=hint)


def promote_update(deployment: Deployment, *, actor: str, name: str, now: datetime) -> None:
    """Let an update go on beyond its canaries, whether those are up or not yet."""
    update = _get_active_update(deployment)
    if not update.canary or update.state not in (UpdateState.ROLLING, UpdateState.PAUSED):
        raise Refusal(
            "no_canary",
            f"the update of {deployment.name} is {update.state}, and has no canaries that wait",
            status=409,
            hint=f"apply another version, or go back: {DMS} cancel {deployment.pk[:8]}",
        )
    deployment.updates.filter(pk=update.pk).update(canary=0)
    active_update.set_update_state(
        deployment, UpdateAction(f"promoted by {name}", UpdateState.ROLLING), now, actor
    )
    _broadcast_and_advance(deployment)


def cancel_update(deployment: Deployment, *, actor: str, name: str, now: datetime) -> None:
    """Go back to the version before the update. One that goes back already is left alone."""
    if _get_active_update(deployment).state not in ROLLBACK_STATES:
        active_update.set_update_state(
            deployment, UpdateAction(f"asked for by {name}", UpdateState.CANCELLING), now, actor
        )
        _broadcast_and_advance(deployment)


def _get_active_update(deployment: Deployment) -> Update:
    if deployment.update_id is None:
        raise Refusal(
            "no_update",
            f"no update of {deployment.name} is under way",
            status=409,
            hint=f"{DMS} history {deployment.pk[:8]} shows its versions",
        )
    return deployment.updates.get(pk=deployment.update_id)


def _broadcast_and_advance(deployment: Deployment) -> None:
    broadcast_deployment_change(deployment)
    advance_without_bids(deployment)
