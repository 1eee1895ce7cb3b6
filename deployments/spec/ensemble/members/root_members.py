"""The members of the root, and the readers of the smaller ones: edges, supervisor, scripts, contracts, weights."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Collection

from deployments.spec.ensemble import fragments
from deployments.spec.ensemble.members.allocations import SCHEMA as ALLOCATION
from deployments.spec.ensemble.members.fields import Context, Fields, Shape, fields, text_of
from deployments.spec.ensemble.members.lifetime import TIMING
from deployments.spec.ensemble.members.nodes import SCHEMA as NODE
from deployments.spec.ensemble.members.resources import SCHEMA as RESOURCES
from deployments.spec.ensemble.members.volumes import SCHEMA as VOLUME
from deployments.spec.ensemble.model import (
    EGRESS,
    ESCALATIONS,
    NO_EGRESS,
    STRATEGIES,
    ContractSpec,
    EdgeSpec,
    SupervisorSpec,
)
from deployments.spec.ensemble.names import LABEL, NODE_NAME
from deployments.spec.ensemble.problems import join
from deployments.spec.ensemble.text.tree import Scalar, Tree
from node.capability.rules.comparator import TERMS, WEIGHT_MAX, WEIGHTS

EDGE: fragments.Schema = {
    "edges": fragments.items(fragments.TEXT, "the two nodes", minItems=2, maxItems=2),
    "S": fragments.text("the two nodes may also be written as S and T"),
    "T": fragments.text("the other one"),
    "rtt": {"type": "number", "minimum": 0, "description": "round trip at most, ms; 0: any"},
    "bw": {"type": "number", "minimum": 0, "description": "bandwidth at least, Kbit/s; 0: any"},
}
# A supervisor may hold others, so that the schema refers to its definition by name.
_SUPERVISOR_REF: fragments.Schema = {"$ref": "#/$defs/supervisor"}
SUPERVISOR: fragments.Schema = {
    "strategy": fragments.one_of(STRATEGIES, "strategy"),
    "allocations": fragments.items(fragments.TEXT, "allocations"),
    "children": fragments.items(_SUPERVISOR_REF, "groups below"),
}
DEFINITIONS: fragments.Schema = {"supervisor": fragments.members(SUPERVISOR, "a supervision tree")}
SUBNET: fragments.Schema = {"join": {"type": "boolean"}}
WEIGHT: fragments.Schema = {
    name: {
        "type": "number",
        "minimum": 0,
        "maximum": WEIGHT_MAX,
        "default": WEIGHTS[name],
        "description": about,
    }
    for name, about in TERMS.items()
}
_DID = fragments.text("a DID", "did:.+")
CONTRACT: fragments.Schema = {
    "did": _DID,
    "host": _DID,
    "provider": fragments.TEXT,
    "requestor": fragments.TEXT,
}
_TEXTS: fragments.Schema = {
    "type": "object",
    "additionalProperties": {"type": ["string", "number", "boolean"]},
}
MEMBERS: fragments.Schema = {
    "version": fragments.one_of(("V1",), "the format's version", "V1"),
    "allocations": fragments.named(ALLOCATION, "the workloads by name", LABEL.pattern),
    "nodes": fragments.named(NODE, "the nodes by name", NODE_NAME.pattern),
    "resources": fragments.named(RESOURCES, "templates by name"),
    "volumes": fragments.named(VOLUME, "templates by name"),
    "edges": fragments.items(
        fragments.members(EDGE, "a constraint between two nodes"), "constraints between nodes"
    ),
    "supervisor": _SUPERVISOR_REF | {"description": "what is restarted together"},
    "scripts": _TEXTS | {"description": "provisioning scripts by name"},
    "keys": _TEXTS | {"description": "named keys"},
    "subnet": fragments.members(SUBNET, "the ensemble's private network", "join"),
    "exclude_peers": fragments.items(fragments.TEXT, "peer ids that are not asked"),
    "metadata": _TEXTS | {"description": "free texts; name is what people see"},
    "contracts": {
        "type": "object",
        "additionalProperties": fragments.members(CONTRACT, "a contract", "did"),
        "description": "the contracts under which it runs, by name",
    },
    "escalation_strategy": fragments.one_of(ESCALATIONS, "when recovery fails"),
    "max_runtime": fragments.duration("the longest time from Running to its end"),
    **TIMING,
    "spread": {"type": "boolean", "default": False, "description": "no two nodes on the same machine"},
    EGRESS: fragments.one_of((NO_EGRESS,), "none: the workloads reach nothing outside their deployment"),
    "spread_evenly": {
        "type": "boolean",
        "default": False,
        "description": "the nodes go to different machines as far as those bid, and share them evenly otherwise",
    },
    "weights": fragments.members(WEIGHT, "how much each part of a bid's cost counts"),
}
SCHEMA = fragments.members(
    MEMBERS, "what shall run, where, and under which constraints", "allocations", "nodes"
)

ROOT = Shape(
    "an ensemble",
    MEMBERS.keys(),
    quiet={"edge_constraints": "edges"},
    unknown="ignored (fine when it only holds anchors)",
    member="root key",
)
_EDGE = Shape(
    "an edge",
    EDGE.keys(),
    hints={"symetric": "every edge holds both ways", "symmetric": "every edge holds both ways"},
)
_SUPERVISOR = Shape("supervisor", SUPERVISOR.keys(), {"alloctions": "allocations"})
_SUBNET = Shape("subnet", SUBNET.keys())
_WEIGHTS = Shape("weights", WEIGHT.keys())
_CONTRACT = Shape("a contract", CONTRACT.keys())


def read_edges(top: Fields, nodes: Collection[str]) -> tuple[EdgeSpec, ...]:
    """Return the constraints between nodes."""
    found = []
    for path, item in top.rows("edges"):
        edge = fields(top.context, _EDGE, item, path)
        if edge is None:
            continue
        if "edges" in edge.items:
            ends = edge.texts("edges")
            if len(ends) != 2:
                edge.error("edges", "must name exactly two nodes", "write `edges: [node1, node2]`")
                continue
            source, target = ends
        else:
            hint = "write `edges: [node1, node2]`"
            source, target = edge.text("S", required=hint), edge.text("T", required=hint)
        if source and source == target:
            edge.report.error(path, edge.mark, "an edge leads from a node to another", "name two nodes")
        for end in (source, target):
            if end and end not in nodes:
                edge.report.error(path, edge.mark, f"no node {end[:60]!r}", edge.report.suggest(end, nodes))
        found.append(EdgeSpec(source, target, _limit(edge, "rtt"), _limit(edge, "bw")))
    return tuple(found)


def _limit(edge: Fields, key: str) -> float:
    value = edge.number(key)
    if value is None:
        return 0
    if value < 0:
        edge.error(key, f"{key} must not be negative", "milliseconds for rtt, Kbit/s for bw")
    return int(value) if value == value.to_integral_value() else float(value)


def read_supervisor(top: Fields, allocations: Collection[str]) -> SupervisorSpec | None:
    """Return the supervision tree."""
    supervisor = top.child("supervisor", _SUPERVISOR)
    return None if supervisor is None else _supervisor(supervisor, allocations)


def _supervisor(supervisor: Fields, allocations: Collection[str]) -> SupervisorSpec:
    for path, item in supervisor.rows("allocations"):
        name = item.text if isinstance(item, Scalar) else ""
        if name and name not in allocations:
            supervisor.report.error(
                path, item.mark, f"no allocation {name[:60]!r}", supervisor.report.suggest(name, allocations)
            )
    children = [
        _supervisor(child, allocations)
        for path, item in supervisor.rows("children")
        if (child := fields(supervisor.context, _SUPERVISOR, item, path))
    ]
    return SupervisorSpec(
        strategy=supervisor.choice("strategy", STRATEGIES, ""),
        allocations=supervisor.texts("allocations"),
        children=tuple(children),
    )


def read_texts(top: Fields, key: str) -> dict[str, str]:
    """Return a map of names to texts (`metadata`, `keys`)."""
    found = {}
    for name, _, node in top.names(key):
        path = join(key, name)
        if isinstance(node, Scalar) and node.value is not None:
            found[name] = node.text
        else:
            found[name] = text_of(top.context, node, path)
    return found


def read_scripts(top: Fields) -> dict[str, bytes]:
    """Return the provisioning scripts as bytes."""
    found = {}
    for name, _, node in top.names("scripts"):
        path = join("scripts", name)
        text = text_of(top.context, node, path, may_be_empty=True)
        found[name] = text.encode()
        if top.context.canonical:
            try:
                found[name] = base64.b64decode(text, validate=True)
            except (binascii.Error, ValueError):
                top.report.error(path, node.mark, "must be base64", "V1 JSON holds scripts in base64")
    return found


def read_subnet(top: Fields) -> bool | None:
    """Return whether the orchestrator joins the private network, or None if there is no `subnet`."""
    subnet = top.child("subnet", _SUBNET)
    if subnet is None:
        return None
    if subnet.find("join") is None:
        subnet.error("join", "subnet needs `join`", "write `subnet: {join: true}`")
    return bool(subnet.boolean("join"))


def read_contracts(top: Fields) -> dict[str, ContractSpec]:
    """Return the contracts by name."""
    found = {}
    for name, mark, node in top.names("contracts"):
        path = join("contracts", name)
        contract = fields(top.context, _CONTRACT, node, path, mark)
        if contract is None:
            continue
        found[name] = ContractSpec(
            did=_did(contract, "did", "the contract's DID, beginning did:"),
            host=_did(contract, "host"),
            provider=contract.text("provider"),
            requestor=contract.text("requestor"),
        )
    return found


def _did(contract: Fields, key: str, required: str = "") -> str:
    text = contract.text(key, required=required)
    if text and not text.startswith("did:"):
        contract.error(key, f"{text[:60]!r} is no DID", "a DID begins with did:")
    return text


def one_version(context: Context, node: Tree | None) -> None:
    """Check the root's `version`: V1 is the only one."""
    if node is None or (isinstance(node, Scalar) and (node.value is None or node.text == "V1")):
        return
    text = node.text if isinstance(node, Scalar) else ""
    if text.lower() in ("v1", "1", "ensemblev1", "ensemble v1"):
        context.report.warn("version", node.mark, f"{text} is an older form", 'write `version: "V1"`')
    else:
        context.report.error("version", node.mark, "unknown version", 'write `version: "V1"`')


def read_weights(top: Fields) -> dict[str, float]:
    """Return the weights of the parts of a bid's cost. Parts that are not named keep their usual weight."""
    chosen = top.child("weights", _WEIGHTS)
    found = {}
    for name in TERMS if chosen is not None else ():
        value = chosen.number(name) if chosen is not None and name in chosen.items else None
        if value is None or chosen is None:
            continue
        if not 0 <= value <= WEIGHT_MAX:
            chosen.error(name, f"{name} is a number from 0 to {WEIGHT_MAX:g}", f"{name}: 1 counts it once")
        found[name] = float(value)
    return found
