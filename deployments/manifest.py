"""The manifest of a deployment: the original's EnsembleManifest, made from the rows at every request.

It is not stored, so it always matches the rows, whether a worker of this site or a report of another site changed them.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any
from uuid import UUID

from deployments.ensemble.manifest import (
    allocation_id,
    allocation_manifest,
    dns_record,
    ensemble_manifest,
    manifest_key,
    node_manifest,
)
from deployments.models import Deployment
from deployments.remote.services.parts import own_hosts
from node.actors.rules.handle import Handle
from node.models import Node

SHOWN = {
    "type": "type",
    "node_id": "ensemble_node",
    "name": "name",
    "dns_name": "dns_name",
    "status": "status",
    "priv_addr": "priv_addr",
    "ports": "ports",
    "healthcheck": "spec__healthcheck",
    "provider": "node_id",
    "host": "host",
}


def manifest_of(deployment: Deployment) -> dict[str, Any]:
    """Return the manifest: each allocation with its node, address and ports; empty before the placement."""
    lines = [
        dict(zip(SHOWN, line, strict=True)) for line in deployment.allocations.values_list(*SHOWN.values())
    ]
    if not lines:
        return {}
    for line in lines:
        line["id"] = allocation_id(deployment.pk, line["node_id"], line["name"])
    hosts = own_hosts(line["provider"] for line in lines)
    # By ensemble node: all allocations of one run on the same node.
    addresses = {line["node_id"]: hosts.get(line["provider"], line["host"]) for line in lines}
    rows = {manifest_key(line["node_id"], line.pop("name")): line for line in lines}
    providers = _nodes({deployment.orchestrator_id, *(row["provider"] for row in rows.values())})
    return ensemble_manifest(
        id=deployment.pk,
        orchestrator=_orchestrator(deployment, providers[deployment.orchestrator_id].identity.did),
        allocations={
            key: allocation_manifest(
                handle=_inbox(providers[row["provider"]].identity.did, row["id"]),
                **{name: value for name, value in row.items() if name not in ("provider", "host")},
            )
            for key, row in rows.items()
        },
        nodes=_ensemble_nodes(rows, providers, addresses),
        contracts=deployment.ensemble["V1"].get("contracts") or {},
        subnet={"dns_records": {dns_record(row["dns_name"]): row["priv_addr"] for row in rows.values()}},
        metadata=deployment.metadata,
    )


def _nodes(keys: set[UUID]) -> dict[UUID, Node]:
    rows = Node.known.filter(pk__in=keys).select_related("identity")
    return {node.pk: node for node in rows.only("peer_id", "location", "identity__did")}


@lru_cache(maxsize=4096)
def _handle(did: str) -> dict[str, Any]:
    """Return the document of the handle of a DID. It is cached: do not change it."""
    return Handle.of_did(did).document()


def _orchestrator(deployment: Deployment, did: str) -> dict[str, Any]:
    """Return the handle of who orchestrates the ensemble, with the ensemble's own inbox there."""
    return _inbox(deployment.site or did, deployment.pk)


def _inbox(did: str, inbox: str) -> dict[str, Any]:
    """Return the handle of an allocation or an ensemble: that of its node, with an inbox of its own."""
    handle = _handle(did)
    return handle | {"addr": handle["addr"] | {"inbox": inbox}}


def _ensemble_nodes(
    rows: Mapping[str, Mapping[str, Any]], providers: Mapping[UUID, Node], addresses: Mapping[str, str]
) -> dict[str, Any]:
    allocations: dict[str, list[str]] = {}
    where: dict[str, Node] = {}
    for key, row in rows.items():
        allocations.setdefault(row["node_id"], []).append(key)
        where.setdefault(row["node_id"], providers[row["provider"]])
    return {
        name: node_manifest(
            id=name,
            peer=where[name].peer_id,
            handle=_handle(where[name].identity.did),
            allocations=keys,
            pub_address=addresses[name],
            location=where[name].location,
        )
        for name, keys in allocations.items()
    }
