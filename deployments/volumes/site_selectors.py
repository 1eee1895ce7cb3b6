"""The volumes that a provider has for a site, and the names under which an orchestrator asks for them."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import PurePosixPath

from django.db.models import QuerySet

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.selectors import get_site_identity
from capabilities.services import authorize
from deployments.ensemble.model import Ensemble, VolumeSpec
from deployments.formats.bundle import MANAGED_VOLUMES
from deployments.models import Deployment
from deployments.volumes.messages import FILES
from node.models import Node, Volume
from node.volumes.person_keys import (
    append_person_key,
    build_keeper_id,
    derive_keeper_folder,
    derive_person_key,
    split_person_key,
)
from node.volumes.services import list_caches

# The code with which a provider refuses a commit that counts on a volume which it does not have.
MISSING = "volume_missing"


def list_hosted_volumes(site: Identity) -> QuerySet[Volume]:
    """Return the volumes that this site's nodes have for another site, without uploaded files and caches."""
    rows = Volume.objects.filter(owner=site, node__site="", delete_wanted=False)
    return rows.exclude(name__in=MANAGED_VOLUMES).select_related("node")


def find_hosted_cache(site: Identity, peer_id: str, stored_name: str) -> Volume | None:
    """Return the cache that a person of another site has on a node of this one, if the name is that of a cache."""
    name, key = split_person_key(stored_name)
    folder = derive_keeper_folder(build_keeper_id(site.did, key))
    return (
        list_caches()
        .filter(name=name, owner=site, folder=folder, node__peer_id=peer_id, node__site="")
        .first()
    )


def find_hosted_volume_refusal(site: Identity, volume_id: int) -> Refusal | None:
    """Return why a site may not work on the files of a volume, or None."""
    if not (decision := authorize(site, FILES)).allowed:
        detail = f"{site} may not invoke {FILES}: {decision.why}"
        return Refusal("not_authorized", detail, status=403, capability=FILES)
    return (
        None
        if list_hosted_volumes(site).filter(pk=volume_id).exists()
        else not_found("volume", str(volume_id))
    )


def require_hosted_volumes(site: Identity, expected: Mapping[str, Collection[str]]) -> None:
    """Raise Refusal unless the nodes with these peer ids have the files of the site's volumes with these names."""
    for peer_id, names in expected.items():
        present = list_hosted_volumes(site).filter(node__peer_id=peer_id, missing_at=None)
        if gone := set(names) - set(present.values_list("name", flat=True)):
            name = split_person_key(min(gone))[0]
            raise Refusal(
                MISSING,
                f"the files of the volume {name} are gone there; "
                f"have them restored, or begin with an empty one: {DMS} volumes delete {name}",
                status=409,
            )


def map_to_provider_volume_names(
    deployment: Deployment, part: Ensemble, nodes: Mapping[str, Node]
) -> tuple[Ensemble, dict[str, list[str]]]:
    """Return a part of a deployment with the names that the owner's volumes have at its provider.

    `nodes` has the node of each ensemble node. Also return, by peer id, the names of the volumes that exist there.
    """
    owner = deployment.owner
    rows = Volume.objects.filter(owner=owner, node__in=nodes.values(), delete_wanted=False)
    stored_names = {(row.node_id, row.name): row.stored_as for row in rows}
    expected: dict[str, list[str]] = {}

    def rename(volume: VolumeSpec, node: Node) -> VolumeSpec:
        name = resolve_volume_name(volume)
        if not name:
            return volume
        if stored_name := stored_names.get((node.pk, name)):
            expected.setdefault(node.peer_id, []).append(stored_name)
        return replace(
            volume,
            src=stored_name or append_person_key(name, derive_person_key(owner.did, node.site)),
            formerly=(),
        )

    allocations = dict(part.allocations)
    for node_name, node in nodes.items():
        for allocation_name in part.nodes[node_name].allocations:
            volumes = tuple(rename(volume, node) for volume in allocations[allocation_name].volumes)
            allocations[allocation_name] = replace(allocations[allocation_name], volumes=volumes)
            for row in rows:
                if (row.node_id, row.deployment_name, row.allocation_name) == (
                    node.pk,
                    deployment.name,
                    allocation_name,
                ):
                    expected.setdefault(node.peer_id, []).append(row.stored_as)
    return replace(part, allocations=allocations), expected


def resolve_volume_name(volume: VolumeSpec) -> str:
    """Return the name of a volume, empty for a folder of the machine.

    A provider takes a path into this site's folder as a name. That must not lead to the volume of another person.
    """
    path = PurePosixPath(volume.src)
    named = "/" not in volume.src or path.parent.name == derive_keeper_folder(get_site_identity().did)
    return path.name if volume.type == "local" and named else ""
