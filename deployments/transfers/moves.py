"""The volumes that a deployment takes along when it moves, and what keeps it from moving."""

from collections.abc import Mapping

from capabilities.rules.refusal import Refusal
from deployments.models import Deployment
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.homes import format_volume_label, locate_volume_homes
from deployments.volumes.selectors import map_mounting_allocations
from deployments.volumes.site_selectors import resolve_volume_name
from node.models import Node, Volume


def list_volumes_to_move(deployment: Deployment, nodes: Mapping[str, Node]) -> dict[str, list[Volume]]:
    """Return the volumes that these ensemble nodes have on these nodes."""
    if not nodes:
        return {}
    places = locate_volume_homes(
        deployment.owner, load_version_ensemble(deployment.version_id), deployment.name, deployment.pk
    )
    return {
        name: [volume for volume in places[name].list_copies_on(node.peer_id) if volume.pk]
        for name, node in nodes.items()
    }


def require_movable_volumes(deployment: Deployment, origins: Mapping[str, Node]) -> None:
    """Raise Refusal if these ensemble nodes would leave data behind on their nodes, or take it from others."""
    ensemble = load_version_ensemble(deployment.version_id)
    for name, node in origins.items():
        for allocation in ensemble.nodes[name].allocations:
            for mount in ensemble.allocations[allocation].volumes:
                if not (mount.read_only or resolve_volume_name(mount)):
                    text = f"{allocation} writes to the folder {mount.src} of {node.name}, which is no volume"
                    raise Refusal("not_movable", text, status=409, hint="only volumes come along: use one")
    volumes = [
        volume
        for node_volumes in list_volumes_to_move(deployment, origins).values()
        for volume in node_volumes
    ]
    users = map_mounting_allocations(volumes)
    own = tuple(f"{deployment.pk}_{name}." for name in origins)
    for volume in volumes:
        if not all(key.startswith(own) for key in users[volume.pk]):
            text = f"something that stays on {volume.node.name} mounts the volume {format_volume_label(volume)}, too"
            raise Refusal("volume_mounted", text, status=409, hint="stop that first")
