"""Build the manifest of a deployment: the original's EnsembleManifest as JSON, from plain values.

A manifest key is `node.allocation`, an allocation's id `<ensemble>_<node>.<allocation>`, a standby node's id
`<node>-standby-<n>` with n from 1.
"""

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Network
from typing import TYPE_CHECKING, Any

from node.machines.rules.binding import format_port_binding

if TYPE_CHECKING:  # the command line reads ensembles, and handles would load the libraries for keys
    from deployments.formats.manifest import AllocationManifest, Manifest, NodeManifest, SubnetManifest
    from node.actors.rules.handle import HandleDocument

DNS_SUFFIX = ".internal"
Json = Mapping[str, Any]


def format_manifest_key(node: str, allocation: str) -> str:
    """Return the key of an allocation in its manifest."""
    return f"{node}.{allocation}"


def format_allocation_id(ensemble: str, node: str, allocation: str) -> str:
    """Return the id of an allocation, which is the same on every site: `<deployment>_<node>.<allocation>`."""
    return f"{ensemble}_{format_manifest_key(node, allocation)}"


def format_internal_dns_name(dns_name: str) -> str:
    """Return the name under which an allocation is resolved."""
    return f"{dns_name}{DNS_SUFFIX}"


def build_allocation_manifest(
    *,
    id: str,
    type: str,
    node_id: str,
    handle: HandleDocument,
    dns_name: str,
    status: str,
    priv_addr: str = "",
    ports: Iterable[Json] = (),
    healthcheck: Json | None = None,
    redundancy_group: str = "",
    is_standby: bool = False,
) -> AllocationManifest:
    """Return one AllocationManifest. `ports`: {public, private, protocol}; `ports` maps public to private.

    A public port may serve TCP and UDP at once, so the key of a UDP port is `<public>/udp`. The key of a port on a
    single address begins with the address: `127.0.0.1:20432`.
    """
    mapped = {_format_port_key(port): port["private"] for port in ports}
    return {
        "id": id,
        "type": type,
        "node_id": node_id,
        "handle": handle.copy(),
        "dns_name": format_internal_dns_name(dns_name),
        "priv_addr": priv_addr,
        "ports": mapped,
        "healthcheck": dict(healthcheck or {}),
        "status": status,
        "redundancy_group": redundancy_group,
        "is_standby": is_standby,
    }


def _format_port_key(port: Json) -> str:
    text = str(format_port_binding(str(port.get("address") or ""), port["public"]))
    return text if port.get("protocol", "tcp") == "tcp" else f"{text}/udp"


def build_node_manifest(
    *,
    id: str,
    peer: str,
    handle: HandleDocument,
    allocations: Iterable[str],
    pub_address: str = "",
    location: Json | None = None,
    standbys: Iterable[str] = (),
    redundancy_role: str = "primary",
) -> NodeManifest:
    """Return one NodeManifest; `allocations` are manifest keys. The original's key is `pub_addrss` [sic]."""
    return {
        "id": id,
        "peer": peer,
        "handle": handle.copy(),
        "pub_addrss": pub_address,
        "location": dict(location or {}),
        "allocations": list(allocations),
        "standby_nodes": list(standbys),
        "redundancy_role": redundancy_role,
    }


def build_subnet_manifest(
    *,
    subnet: IPv4Network | None,
    gateway: str,
    peers: Mapping[str, str],
    addresses: Mapping[str, str],
    dns_records: Mapping[str, str],
) -> SubnetManifest:
    """Return the SubnetManifest. `peers` has the peer id for each address in use, `addresses` is by manifest key."""
    return {
        "cidr": str(subnet or ""),
        "gateway_ip": gateway,
        "broadcast_ip": str(subnet[-1]) if subnet else "",
        "used_ips": dict.fromkeys(peers, True),
        "routing_table": dict(peers),
        "index_routing_table": dict(addresses),
        "dns_records": dict(dns_records),
    }


def build_ensemble_manifest(
    *,
    id: str,
    orchestrator: HandleDocument,
    allocations: Mapping[str, AllocationManifest],
    nodes: Mapping[str, NodeManifest],
    contracts: Mapping[str, Json] | None = None,
    subnet: SubnetManifest | None = None,
    metadata: Mapping[str, str] | None = None,
) -> Manifest:
    """Return the EnsembleManifest of allocations by manifest key and nodes by id."""
    return {
        "id": id,
        "orchestrator": orchestrator.copy(),
        "allocations": {key: value.copy() for key, value in allocations.items()},
        "nodes": {key: value.copy() for key, value in nodes.items()},
        "contracts": {
            name: {"id": name, "did": spec.get("did", ""), "host": spec.get("host", "")}
            for name, spec in (contracts or {}).items()
        },
        "subnet": subnet.copy() if subnet else {},
        "metadata": dict(metadata or {}),
    }
