"""The manifest of a deployment: the original's EnsembleManifest, made from the rows at every request.

It is not stored, so it always matches the rows, whether a worker of this site or a report of another site changed them.
"""

from functools import lru_cache
from uuid import UUID

from capabilities.models import Identity
from deployments.ensemble.manifest import (
    build_allocation_manifest,
    build_ensemble_manifest,
    build_node_manifest,
    format_allocation_id,
    format_manifest_key,
)
from deployments.ensemble.redaction import redact_members
from deployments.ensemble.standby import format_standby_name
from deployments.formats.manifest import AllocationManifest, Manifest, NodeManifest
from deployments.models import Deployment
from deployments.models.allocation import SERVING_OR_SPARE
from deployments.networks.manifest import AllocationAddress, build_deployment_subnet
from deployments.remote.services.parts import map_local_node_hosts
from deployments.rules.states import AllocationStatus
from deployments.sharing.checks import may_read_values
from node.actors.rules.handle import Handle, HandleDocument
from node.models import Node

COLUMNS = (
    "type", "ensemble_node", "name", "dns_name", "status", "priv_addr", "ports", "spec__healthcheck", "node_id", "host",
    "spare", "round",
)  # fmt: skip


def build_deployment_manifest(deployment: Deployment, viewer: Identity | None = None) -> Manifest:
    """Return the manifest: each allocation with its node, address and ports; empty before the placement.

    A `viewer` who may only watch gets the health checks without their values.
    """
    rows = list(deployment.instances.filter(SERVING_OR_SPARE).values_list(*COLUMNS, named=True))
    if not rows:
        return {}
    hides_values = viewer is not None and not may_read_values(viewer, deployment)
    standbys: dict[str, dict[int, str]] = {}
    for node, number in sorted({(row.ensemble_node, row.round) for row in rows if row.spare}):
        names_by_round = standbys.setdefault(node, {})
        names_by_round[number] = format_standby_name(node, len(names_by_round) + 1)
    hosts = map_local_node_hosts(row.node_id for row in rows)
    providers = _load_nodes({deployment.orchestrator_id, *(row.node_id for row in rows)})
    allocations: dict[str, AllocationManifest] = {}
    nodes: dict[str, NodeManifest] = {}
    addressed = []
    for row in rows:
        node = standbys[row.ensemble_node][row.round] if row.spare else row.ensemble_node
        key, provider = format_manifest_key(node, row.name), providers[row.node_id]
        public_id = format_allocation_id(deployment.pk, node, row.name)
        allocations[key] = build_allocation_manifest(
            id=public_id,
            type=row.type,
            node_id=node,
            handle=_build_inbox_handle(provider.identity.did, public_id),
            dns_name=row.dns_name,
            status=AllocationStatus.STANDBY
            if row.spare and row.status == AllocationStatus.PENDING
            else row.status,
            priv_addr=row.priv_addr,
            ports=row.ports,
            healthcheck=redact_members(row.spec__healthcheck or {})
            if hides_values
            else row.spec__healthcheck,
            redundancy_group=row.name if row.ensemble_node in standbys else "",
            is_standby=row.spare,
        )
        if not row.spare:
            addressed.append(AllocationAddress(key, row.name, row.dns_name, provider.peer_id, row.priv_addr))
        # All allocations of an ensemble node run on the same node.
        if node not in nodes:
            nodes[node] = build_node_manifest(
                id=node,
                peer=provider.peer_id,
                handle=_build_handle(provider.identity.did),
                allocations=(),
                pub_address=hosts.get(row.node_id, row.host),
                location=provider.location,
                standbys=standbys.get(node, {}).values(),
                redundancy_role="standby" if row.spare else "primary",
            )
        nodes[node]["allocations"].append(key)
    return build_ensemble_manifest(
        id=deployment.pk,
        orchestrator=_build_orchestrator_handle(
            deployment, providers[deployment.orchestrator_id].identity.did
        ),
        allocations=allocations,
        nodes=nodes,
        contracts=deployment.ensemble["V1"].get("contracts") or {},
        subnet=build_deployment_subnet(deployment, addressed),
        metadata=deployment.metadata,
    )


def _load_nodes(keys: set[UUID]) -> dict[UUID, Node]:
    rows = Node.known.filter(pk__in=keys).select_related("identity")
    return {node.pk: node for node in rows.only("peer_id", "location", "identity__did")}


@lru_cache(maxsize=4096)
def _build_handle(did: str) -> HandleDocument:
    """Return the document of the handle of a DID. It is cached: do not change it."""
    return Handle.from_did(did).document()


def _build_orchestrator_handle(deployment: Deployment, did: str) -> HandleDocument:
    """Return the handle of who orchestrates the ensemble, with the ensemble's own inbox there."""
    return _build_inbox_handle(deployment.site or did, deployment.pk)


def _build_inbox_handle(did: str, inbox: str) -> HandleDocument:
    """Return the handle of an allocation or an ensemble: that of its node, with an inbox of its own."""
    handle = _build_handle(did)
    return handle | {"addr": handle["addr"] | {"inbox": inbox}}
