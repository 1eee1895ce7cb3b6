"""A deployment's move to another machine, as its owner asks for it and follows it. The engine carries it out."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from datetime import datetime

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.engine.update.changes import move_to, refuse_move, running_on
from deployments.engine.update.moves import tied
from deployments.lifecycle.change.services import lock
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.lifecycle.version.services import version_next
from deployments.models import Deployment
from deployments.spec.ensemble.document import ensemble_document
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.dataset.selectors import demand_datasets
from deployments.storage.transfer.moving import demand_movable, volumes_on
from deployments.storage.transfer.services import demand_possible
from deployments.storage.volume.places import places_of
from node.models import Node, Volume
from node.peers.services.remote_nodes import resolve_any_site_node

NAMES_SHOWN = 20


@dataclass(frozen=True, slots=True)
class Route:
    """The ensemble nodes that would move, each with the node that it leaves and the volumes that it takes along."""

    origins: Mapping[str, Node]
    volumes: Mapping[str, list[Volume]]
    target: Node | None
    ensemble: Ensemble  # with the target as the `peer` of what moves
    pinned: bool  # the wanted version ties some of them to their machine, so the move needs a new version
    idle: Mapping[str, Node]  # where the volumes of the ensemble nodes stay of which nothing runs

    @property
    def notes(self) -> list[str]:
        """The sentences about what does not come along."""
        nodes = [self.ensemble.nodes[name] for name in self.origins]
        specs = [self.ensemble.allocations[name] for node in nodes for name in node.allocations]
        found = {
            "what containers wrote outside of volumes stays behind": any(
                one.workload.keep_container for one in specs
            ),
            "public ports get the address of the new machine; web addresses stay": any(
                one.ports for one in nodes
            ),
            "the move makes a version with the new `peer`: write that into your file, too": self.pinned,
        }
        return [text for text, holds in found.items() if holds] + [
            f"nothing of {name} runs, so its volumes stay on {home.name}; {DMS} volume copy copies them"
            for name, home in self.idle.items()
        ]


def route_of(deployment: Deployment, to: str, nodes: Collection[str] = ()) -> Route:
    """Return the move of these ensemble nodes, or of all, to a machine; to any other if `to` is empty.

    Raise Refusal if it cannot work. Nothing moves if all are there already.
    """
    refuse_move(deployment)
    ensemble, target = ensemble_in(deployment.version_id), resolve_any_site_node(to) if to else None
    if unknown := sorted(set(nodes) - ensemble.nodes.keys()):
        hint = f"its nodes are {', '.join(list(ensemble.nodes)[:NAMES_SHOWN])}"
        raise Refusal(
            "not_found", f"{deployment.name} has no node {unknown[0][:200]!r}", status=404, hint=hint
        )
    running = running_on(deployment)
    origins = {
        name: node
        for name, node in running.items()
        if name in (nodes or ensemble.nodes) and not _is(target, node)
    }
    pinned = any(ensemble.nodes[name].peer for name in origins)
    if pinned and target is None:
        text = f"`peer` ties {deployment.name} to its machine"
        raise Refusal(
            "pinned", text, status=409, hint=f"name the new one: {DMS} move {deployment.pk[:8]} --to MACHINE"
        )
    if target and target.site and (restoring := [name for name in origins if ensemble.nodes[name].restores]):
        text = (
            f"{restoring[0]} has `failure_recovery: restore`, which works only on the machines of this site"
        )
        hint = "name a machine of this site, or first apply a version without `restore`"
        raise Refusal("not_movable", text, status=409, hint=hint)
    demand_movable(deployment, origins)
    demand_datasets(deployment.owner, ensemble)
    volumes = volumes_on(deployment, origins)
    for volume in (one for listed in volumes.values() for one in listed):
        if target:
            demand_possible(volume, target)
    places = places_of(deployment.owner, ensemble, deployment.name, deployment.pk)
    for name in (name for name in origins if places[name].starting_on):
        # A standby that has not begun has nothing to bring along, and the data is still elsewhere.
        if behind := next(places[name].left_behind(origins[name]), ""):
            text = f"{name} is about to start on {origins[name].name}: {behind}"
            raise Refusal("volumes_left_behind", text, status=409, hint="move it once it runs there")
    homes = {name: places[name].home for name in nodes or ensemble.nodes if name not in running}
    idle = {name: home for name, home in homes.items() if home and not _is(target, home)}
    routed = tied(ensemble, origins, target.peer_id) if target else ensemble
    return Route(origins, volumes, target, routed, pinned, idle)


def _is(target: Node | None, node: Node) -> bool:
    return target is not None and target.peer_id == node.peer_id


def deployment_move(
    deployment: Deployment,
    mover: Identity,
    to: str,
    nodes: Collection[str],
    *,
    now: datetime,
    deadline_s: float | None,
) -> Route:
    """Begin to move a deployment, and return the route."""
    with transaction.atomic():
        deployment = lock(deployment)
        route = route_of(deployment, to, nodes)
        if not route.origins:
            return route
        version, target = deployment.version, route.target
        if route.pinned and target:
            ensemble, source = ensemble_in(version.pk), version.source
            pinned = [name for name in route.origins if ensemble.nodes[name].peer]
            staying = {node.peer for node in ensemble.nodes.values() if node.name not in pinned}
            peers = {ensemble.nodes[name].peer for name in pinned}
            ensemble = tied(ensemble, pinned, target.peer_id)
            if peers & staying or not all(peer in source for peer in peers):
                source = json.dumps(ensemble_document(ensemble), indent=2)
            for peer in peers - staying:
                source = source.replace(peer, target.peer_id)
            version = version_next(
                deployment, ensemble, source=source, author=mover.did, note=f"moved to {target.name}"
            )
        move_to(
            deployment,
            version,
            route.origins,
            target.peer_id if target else "",
            mover=mover,
            now=now,
            deadline_s=deadline_s,
        )
    return route
