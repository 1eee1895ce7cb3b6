"""The volumes that a deployment takes along when it moves, and what keeps it from moving."""

from __future__ import annotations

from collections.abc import Mapping

from capabilities.rules.refusal import Refusal
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import Deployment
from deployments.storage.volume.places import places_of, shown
from deployments.storage.volume.remote.selectors import name_of
from deployments.storage.volume.selectors import mounted_by
from node.models import Node, Volume


def volumes_on(deployment: Deployment, nodes: Mapping[str, Node]) -> dict[str, list[Volume]]:
    """Return the volumes that these ensemble nodes have on these nodes."""
    if not nodes:
        return {}
    places = places_of(deployment.owner, ensemble_in(deployment.version_id), deployment.name, deployment.pk)
    return {name: [one for one in places[name].on(node.peer_id) if one.pk] for name, node in nodes.items()}


def demand_movable(deployment: Deployment, origins: Mapping[str, Node]) -> None:
    """Raise Refusal if these ensemble nodes would leave data behind on their nodes, or take it from others."""
    ensemble = ensemble_in(deployment.version_id)
    for name, node in origins.items():
        for allocation in ensemble.nodes[name].allocations:
            for one in ensemble.allocations[allocation].volumes:
                if not (one.read_only or name_of(one)):
                    text = f"{allocation} writes to the folder {one.src} of {node.name}, which is no volume"
                    raise Refusal("not_movable", text, status=409, hint="only volumes come along: use one")
    volumes = [one for listed in volumes_on(deployment, origins).values() for one in listed]
    users = mounted_by(volumes)
    own = tuple(f"{deployment.pk}_{name}." for name in origins)
    for volume in volumes:
        if not all(key.startswith(own) for key in users[volume.pk]):
            text = f"something that stays on {volume.node.name} mounts the volume {shown(volume)}, too"
            raise Refusal("volume_mounted", text, status=409, hint="stop that first")
