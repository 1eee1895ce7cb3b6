"""User commands for versions: apply one, move, promote canaries, or cancel an update.

The caller holds the deployment's row lock, and has validated the version like a submission.
"""

from collections.abc import Mapping
from datetime import datetime

from django.db.models import Q

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.addresses.publishing import sync_publications
from deployments.engine.advance import advance_without_bids
from deployments.engine.desired_state import require_orchestrator, start_ended_deployment
from deployments.engine.plan import UpdateAction
from deployments.engine.update import active_update
from deployments.engine.update.active_update import is_node_lost
from deployments.ensemble.model import Ensemble
from deployments.models import PAUSED_INSTANCE, Allocation, Deployment, Update, Version
from deployments.results.checkpoints import discard_results_for_start
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.states import ROLLBACK_STATES, Desired, UpdateState
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.requests import AskedForBy
from deployments.statements.updates import MoveRequested, Promoted, VersionApplied
from deployments.submission.services import resolve_deadline_s
from deployments.versions.selectors import (
    count_placed_replicas,
    has_ever_run,
    load_version_allocations,
    load_version_ensemble,
)
from deployments.volumes.homes import format_volume_label, locate_volume_homes
from node.models import Node
from node.pages.rules.states import get_state_label
from node.peers.selectors.machines import is_node_at_site


def start_version_change(
    deployment: Deployment,
    version: Version,
    *,
    name: str,
    now: datetime,
    canary: int = 0,
    deadline_s: float | None = None,
    resume: bool | None = None,
    queue: bool = False,
    viewer: Identity | None = None,
) -> Update | None:
    """Make `version` the desired version on behalf of the user `name`, and return the update that rolls it out.

    An ended deployment starts again. Return None if there is nothing to roll back to: the deployment has not started
    anything yet, or it has ended and either never ran or has only tasks.

    `resume` and `queue` are as for `start_ended_deployment`.
    """
    require_changeable(deployment)
    previous_id, base_round = deployment.version_id, deployment.attempt
    if deployment.update_id is not None:
        current_update = deployment.updates.get(pk=deployment.update_id)
        # A rollback of the new update returns to the version before both.
        previous_id, base_round = current_update.previous_id, current_update.round
        # An update that is rolling back ends as undone or cancelled, so that the history still shows why.
        ending = ROLLBACK_STATES.get(UpdateState(current_update.state), UpdateState.SUPERSEDED)
        active_update.set_update_state(deployment, UpdateAction(current_update.reason_statement, ending), now)
    if load_version_ensemble(version.pk).autoscaled:
        # Keep the placed replicas until the autoscaler changes the count. An unplaced one would fail the update.
        deployment.copies = count_placed_replicas(deployment)
    discard_results_for_start(_list_changed_jobs(deployment, version), resume)
    active_update.set_desired_version(deployment, version, now)
    event = VersionApplied(name, version.number, version.note)
    record_timeline_event(deployment, EventKind.UPDATE, event, actor=version.author, version=version.number)
    ended = deployment.status in states.TERMINAL
    if (
        not ended
        and not (deployment.running_at or deployment.asleep_at)
        and deployment.allocations.filter(desired=Desired.RUN).exists()
    ):
        deployment.running_at = now  # ends the launch: an update replaces what has already started
        deployment.save(update_fields=["running_at"])
    if ended:
        needs_update = has_ever_run(deployment) and not deployment.only_tasks
    else:
        needs_update = deployment.running_at is not None
    if needs_update:
        new_update = Update(
            version=version,
            previous_id=previous_id,
            round=base_round,
            canary=0 if ended else canary,
            patience_s=resolve_deadline_s(deadline_s),
            origins=_serialize_origins(_map_repinned_nodes(deployment)),
        )
        active_update.start_update(deployment, new_update, now)
    else:
        sync_publications(deployment)
    if ended and not needs_update and not deployment.only_tasks:
        # Place everything again: only a full launch has a deadline, and fails if one instance fails.
        deployment.allocations.exclude(status=Allocation.Status.COMPLETED).update(desired=Desired.RETIRE)
    # Read this first: advancing may finish the update, which clears the field.
    update = deployment.update
    if ended:
        start_ended_deployment(
            deployment.pk,
            actor=version.author,
            name=name,
            now=now,
            deadline_s=deadline_s,
            changed=True,
            queue=queue,
            resume=resume,
            viewer=viewer,
        )
    else:
        _broadcast_and_advance(deployment)
    return update


def _list_changed_jobs(deployment: Deployment, version: Version) -> list[Allocation]:
    """Return the instances with results that a version replaces."""
    wanted = load_version_allocations(version.pk)
    return [
        row
        for row in deployment.allocations.filter(name__in=list(wanted), resume__isnull=False).defer("spec")
        if load_version_allocations(row.version_id)[row.name].hash != wanted[row.name].hash
    ]


def map_running_nodes(deployment: Deployment) -> dict[str, Node]:
    """Return the node of each ensemble node that has a running or paused instance."""
    return {row.ensemble_node: row.node for row in _list_running_instances(deployment)}


def _list_running_instances(deployment: Deployment) -> list[Allocation]:
    running = Q(desired=Desired.RUN) & ~Q(status__in=states.ALLOCATION_TERMINAL)
    rows = deployment.allocations.filter(running | PAUSED_INSTANCE)
    return list(rows.select_related("node").defer("spec"))


def _map_repinned_nodes(deployment: Deployment) -> dict[str, Node]:
    """Return the ensemble nodes that the desired version pins to another machine. Their volumes move with them.

    Lost machines are left out: they cannot send volumes, and changing `peer` is how a user continues without them.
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
    """Raise Refusal if a version would move a running allocation to another machine without its volumes.

    Volumes only follow an ensemble node that keeps its name. In a Compose file, adding `peer` to a service also gives
    it a new ensemble node.
    """
    for row in _list_running_instances(deployment):
        node = ensemble.find_allocation_node(row.name)
        if node is None or node.name == row.ensemble_node or node.peer in ("", row.node.peer_id):
            continue
        homes = locate_volume_homes(deployment.owner, ensemble, deployment.name, deployment.pk)[node.name]
        at_origin = {format_volume_label(volume) for volume in homes.list_copies_on(row.node.peer_id)}
        at_target = {format_volume_label(volume) for volume in homes.list_copies_on(node.peer)}
        left_behind = at_origin - at_target
        if left_behind and not is_node_lost(deployment, row.node):
            raise Refusal(
                "volumes_left_behind",
                f"{row.name} gets another group and another peer at once, so it would begin without "
                f"{', '.join(sorted(left_behind))}",
                status=409,
                hint=f"first take the volumes there: {DMS} deployments move {deployment.pk[:8]} --to {node.peer}; "
                f"or first apply the group {node.name} without its peer",
            )


def require_running_at_site(deployment: Deployment, ensemble: Ensemble) -> None:
    """Raise Refusal if a version names a `site` while its work would keep running elsewhere. Only `peer` moves it."""
    if not ensemble.site:
        return
    for name, node in map_running_nodes(deployment).items():
        stays = name in ensemble.nodes and ensemble.nodes[name].peer in ("", node.peer_id)
        if stays and not is_node_at_site(node, ensemble.site) and not is_node_lost(deployment, node):
            raise Refusal(
                "pinned",
                f"{deployment.name} runs on {node.name}, which is not at the chosen site",
                status=409,
                hint=f"name one machine of that site, and it moves there; {DMS} machines shows them",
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
    from_copy: bool = False,
) -> None:
    """Move ensemble nodes from `origins` to the peer `target` (any other if empty), where they run `version`."""
    move = Update(
        version=version,
        previous_id=deployment.version_id,
        round=deployment.attempt,
        patience_s=resolve_deadline_s(deadline_s),
        origins=_serialize_origins(origins),
        target=target,
        from_copy=from_copy,
    )
    active_update.set_desired_version(deployment, version, now)
    active_update.start_update(deployment, move, now)
    event = MoveRequested(mover.name, tuple(origins), tuple(sorted({node.name for node in origins.values()})))
    record_timeline_event(deployment, EventKind.UPDATE, event, actor=mover.did)
    _broadcast_and_advance(deployment)


def require_movable(deployment: Deployment) -> None:
    """Raise Refusal unless a deployment is running and has no active update."""
    require_changeable(deployment)
    short = deployment.pk[:8]
    if deployment.update_id is not None:
        hint = f"wait for its end, or go back: {DMS} deployments cancel {short}"
        raise Refusal(
            "update_under_way", f"an update of {deployment.name} is under way", status=409, hint=hint
        )
    if not deployment.launched:
        text = f"{deployment.name} is {get_state_label(deployment.status).lower()}: only what runs can move"
        hint = f"{DMS} start {short} starts it; {DMS} volumes copy copies a volume alone"
        raise Refusal("deployment_not_running", text, status=409, hint=hint)


def require_changeable(deployment: Deployment) -> None:
    """Raise Refusal if this site cannot change the deployment's version now."""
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
        hint = f"wait for its end, or go back: {DMS} deployments cancel {deployment.pk[:8]}"
        raise Refusal("moving", f"{deployment.name} is being moved", status=409, hint=hint)


def promote_update(deployment: Deployment, *, actor: str, name: str, now: datetime) -> None:
    """Let an update continue past its canaries, even if they are not up yet."""
    update = _get_active_update(deployment)
    if not update.canary or update.state not in (UpdateState.ROLLING, UpdateState.PAUSED):
        raise Refusal(
            "no_canary",
            f"the update of {deployment.name} is {update.state}, and has no canaries that wait",
            status=409,
            hint=f"apply another version, or go back: {DMS} deployments cancel {deployment.pk[:8]}",
        )
    deployment.updates.filter(pk=update.pk).update(canary=0)
    active_update.set_update_state(deployment, UpdateAction(Promoted(name), UpdateState.ROLLING), now, actor)
    _broadcast_and_advance(deployment)


def cancel_update(deployment: Deployment, *, actor: str, name: str, now: datetime) -> None:
    """Roll back to the version before the update. Do nothing if it is already rolling back."""
    if _get_active_update(deployment).state not in ROLLBACK_STATES:
        active_update.set_update_state(
            deployment, UpdateAction(AskedForBy(name), UpdateState.CANCELLING), now, actor
        )
        _broadcast_and_advance(deployment)


def _get_active_update(deployment: Deployment) -> Update:
    if deployment.update_id is None:
        raise Refusal(
            "no_update",
            f"no update of {deployment.name} is under way",
            status=409,
            hint=f"{DMS} deployments history {deployment.pk[:8]} shows its versions",
        )
    return deployment.updates.get(pk=deployment.update_id)


def _broadcast_and_advance(deployment: Deployment) -> None:
    broadcast_deployment_change(deployment)
    advance_without_bids(deployment)
