"""A deployment's move to another machine, as its owner asks for it and follows it. The engine carries it out."""

import json
import shlex
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.datasets.selectors import require_mountable_datasets
from deployments.engine.update.active_update import pin_nodes_to_peer
from deployments.engine.update.changes import map_running_nodes, require_movable, start_requested_move
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.models import Deployment
from deployments.moves.offline_jobs import (
    describe_last_copy,
    describe_offline_waits,
    leave_machines,
    require_leaving_jobs,
)
from deployments.statements.groups import format_group_names
from deployments.transfers.moves import list_volumes_to_move, require_movable_volumes
from deployments.transfers.services import require_transferable
from deployments.updates.services import lock_existing_deployment
from deployments.versions.selectors import load_version_ensemble
from deployments.versions.services import create_next_version
from deployments.volumes.homes import locate_volume_homes
from node.models import Node, Volume
from node.peers.selectors.machines import is_node_at_site
from node.peers.services.remote_nodes import resolve_any_site_node

NAMES_SHOWN = 20


@dataclass(frozen=True, slots=True)
class MovePlan:
    """The ensemble nodes that would move, each with the node that it leaves and the volumes that it takes along."""

    origins: Mapping[str, Node]
    volumes: Mapping[str, list[Volume]]
    target: Node | None
    ensemble: Ensemble  # with the target as the `peer` of what moves
    pinned: bool  # the wanted version ties some of them to their machine, so the move needs a new version
    idle: Mapping[str, Node]  # where the volumes of the ensemble nodes stay of which nothing runs
    job_notes: Sequence[str] = ()  # what happens to jobs whose machines are offline

    @property
    def notes(self) -> list[str]:
        """The sentences about what changes beside the machine."""
        nodes = [self.ensemble.nodes[name] for name in self.origins]
        conditions = {
            "public ports get the address of the new machine; web addresses stay": any(
                node.ports for node in nodes
            ),
            "the move makes a version with the new `peer`: if your file names one, change it there, too": self.pinned,
        }
        return [*self.job_notes, *(text for text, holds in conditions.items() if holds)] + [
            f"nothing of {format_group_names([name])} runs, so its volumes stay on {home.name}; "
            f"{DMS} volumes copy copies them"
            for name, home in self.idle.items()
        ]


def plan_move(
    deployment: Deployment, to: str, nodes: Collection[str] = (), *, from_copy: bool = False
) -> MovePlan:
    """Return the move of these ensemble nodes, or of all, to a machine; to any other if `to` is empty.

    Raise Refusal if it cannot work. Nothing moves if all are there already. With `from_copy`, only jobs move, and the
    machine that their owner once chose no longer holds them.
    """
    if from_copy:
        return _plan_move_from_copy(deployment, to, nodes)
    require_movable(deployment)
    ensemble, target = load_version_ensemble(deployment.version_id), resolve_any_site_node(to) if to else None
    _require_known_nodes(deployment, ensemble, nodes)
    running = map_running_nodes(deployment)
    origins = {
        name: node
        for name, node in running.items()
        if name in (nodes or ensemble.nodes) and not _is_same_node(target, node)
    }
    pinned = any(ensemble.nodes[name].peer for name in origins)
    if pinned and target is None:
        text = f"`peer` ties {deployment.name} to its machine"
        raise Refusal(
            "pinned",
            text,
            status=409,
            hint=f"name the new one: {DMS} deployments move {deployment.pk[:8]} --to MACHINE",
        )
    if target and ensemble.site and not is_node_at_site(target, ensemble.site):
        text = f"`site` ties {deployment.name} to the machines of one site, and {target.name} is none of them"
        hint = f"apply it with the new machine: {DMS} apply --on {shlex.quote(target.name)}"
        raise Refusal("pinned", text, status=409, hint=hint)
    if target and target.site and (restoring := [name for name in origins if ensemble.nodes[name].restores]):
        text = (
            f"{format_group_names(restoring[:1])} has `failure_recovery: restore`, "
            "which works only on the machines of this site"
        )
        hint = "name a machine of this site, or first apply a version without `restore`"
        raise Refusal("not_movable", text, status=409, hint=hint)
    require_movable_volumes(deployment, origins)
    require_mountable_datasets(deployment.owner, ensemble)
    volumes = list_volumes_to_move(deployment, origins)
    for volume in (mounted for node_volumes in volumes.values() for mounted in node_volumes):
        if target:
            require_transferable(volume, target)
    places = locate_volume_homes(deployment.owner, ensemble, deployment.name, deployment.pk)
    for name in (name for name in origins if places[name].starting_on):
        # A standby that has not begun has nothing to bring along, and the data is still elsewhere.
        if behind := next(places[name].iter_left_behind(origins[name]), None):
            text = f"{format_group_names([name])} is about to start on {origins[name].name}: {behind}"
            raise Refusal("volumes_left_behind", text, status=409, hint="move it once it runs there")
    homes = {name: places[name].home for name in nodes or ensemble.nodes if name not in running}
    idle = {name: home for name, home in homes.items() if home and not _is_same_node(target, home)}
    routed = pin_nodes_to_peer(ensemble, origins, target.peer_id) if target else ensemble
    waits = describe_offline_waits(deployment, origins)
    return MovePlan(origins, volumes, target, routed, pinned, idle, waits)


def _plan_move_from_copy(deployment: Deployment, to: str, nodes: Collection[str]) -> MovePlan:
    ensemble, target = load_version_ensemble(deployment.version_id), resolve_any_site_node(to) if to else None
    _require_known_nodes(deployment, ensemble, nodes)
    jobs = [job for job in require_leaving_jobs(deployment, nodes) if not _is_same_node(target, job.node)]
    require_mountable_datasets(deployment.owner, ensemble)
    origins = {job.ensemble_node: job.node for job in jobs}
    routed = pin_nodes_to_peer(replace(ensemble, site=""), origins, target.peer_id if target else "")
    notes = [describe_last_copy(job) for job in jobs]
    return MovePlan(origins, {name: [] for name in origins}, target, routed, False, {}, notes)


def _require_known_nodes(deployment: Deployment, ensemble: Ensemble, nodes: Collection[str]) -> None:
    if unknown := sorted(set(nodes) - ensemble.nodes.keys()):
        hint = f"its groups are {', '.join(list(ensemble.nodes)[:NAMES_SHOWN])}"
        raise Refusal(
            "not_found", f"{deployment.name} has no group {unknown[0][:200]!r}", status=404, hint=hint
        )


def _is_same_node(target: Node | None, node: Node) -> bool:
    return target is not None and target.peer_id == node.peer_id


def move_deployment(
    deployment: Deployment,
    mover: Identity,
    to: str,
    nodes: Collection[str],
    *,
    now: datetime,
    deadline_s: float | None,
    from_copy: bool = False,
) -> MovePlan:
    """Begin to move a deployment, and return the route."""
    with transaction.atomic():
        deployment = lock_existing_deployment(deployment)
        move_plan = plan_move(deployment, to, nodes, from_copy=from_copy)
        if not move_plan.origins:
            return move_plan
        version, target = deployment.version, move_plan.target
        if from_copy:
            leave_machines(deployment, move_plan.origins, target, mover, now=now, deadline_s=deadline_s)
            return move_plan
        if move_plan.pinned and target:
            ensemble, source = load_version_ensemble(version.pk), version.source
            pinned = [name for name in move_plan.origins if ensemble.nodes[name].peer]
            staying = {node.peer for node in ensemble.nodes.values() if node.name not in pinned}
            peers = {ensemble.nodes[name].peer for name in pinned}
            ensemble = pin_nodes_to_peer(ensemble, pinned, target.peer_id)
            if peers & staying or not all(peer in source for peer in peers):
                source = json.dumps(serialize_ensemble(ensemble), indent=2)
            for peer in peers - staying:
                source = source.replace(peer, target.peer_id)
            version = create_next_version(
                deployment, ensemble, source=source, author=mover.did, note=f"moved to {target.name}"
            )
        start_requested_move(
            deployment,
            version,
            move_plan.origins,
            target.peer_id if target else "",
            mover=mover,
            now=now,
            deadline_s=deadline_s,
        )
    return move_plan
