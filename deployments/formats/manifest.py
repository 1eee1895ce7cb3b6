"""The members of a manifest, in the form of the original."""

from typing import TypedDict

from node.actors.rules.handle import HandleDocument


class AllocationManifest(TypedDict):
    """An allocation in a manifest. `ports` has the private port for each public one."""

    id: str
    type: str
    node_id: str
    handle: HandleDocument
    dns_name: str
    priv_addr: str
    ports: dict[str, int]
    healthcheck: dict[str, object]
    status: str
    redundancy_group: str
    is_standby: bool


class NodeManifest(TypedDict):
    """An ensemble node in a manifest. `pub_addrss` is spelled as in the original."""

    id: str
    peer: str
    handle: HandleDocument
    pub_addrss: str
    location: dict[str, str]
    allocations: list[str]
    standby_nodes: list[str]
    redundancy_role: str


class SubnetManifest(TypedDict, total=False):
    """The private network in a manifest."""

    cidr: str
    gateway_ip: str
    broadcast_ip: str
    used_ips: dict[str, bool]
    routing_table: dict[str, str]
    index_routing_table: dict[str, str]
    dns_records: dict[str, str]


class ContractManifest(TypedDict):
    """A contract that an ensemble names."""

    id: str
    did: str
    host: str


class Manifest(TypedDict, total=False):
    """Each allocation with its node, address and ports; empty before the placement."""

    id: str
    orchestrator: HandleDocument
    allocations: dict[str, AllocationManifest]
    nodes: dict[str, NodeManifest]
    contracts: dict[str, ContractManifest]
    subnet: SubnetManifest
    metadata: dict[str, str]
