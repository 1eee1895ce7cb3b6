"""The smaller members of the root: edges, supervisor, scripts, contracts, weights."""

import base64
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import partial
from typing import ClassVar, Final

from deployments.ensemble import schema_fragments
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.reader import (
    FieldReader,
    MapShape,
    ParseContext,
    open_field_reader,
    read_item_text,
)
from deployments.ensemble.fields.records import FieldType, Spec, declare_field
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text.tree import Scalar, Tree
from node.profile.rules.comparator import TERMS, WEIGHT_MAX, WEIGHTS

_ENDS: Final = "write `edges: [node1, node2]`"


def _read_edge_limit(edge: FieldReader, key: str) -> float:
    value = edge.read_number(key)
    if value is None:
        return 0
    if value < 0:
        edge.error(key, f"{key} must not be negative", "milliseconds for rtt, Kbit/s for bw")
    return int(value) if value == value.to_integral_value() else float(value)


_LIMIT: Final = FieldType[float](
    {"type": "number", "minimum": 0}, 0, _read_edge_limit, field_types.load_number
)


@dataclass(frozen=True)
class EdgeSpec(Spec):
    """A constraint between two nodes."""

    WHAT = "an edge"
    TOLERATED: ClassVar = frozenset({"symetric", "symmetric"})
    HINTS: ClassVar = dict.fromkeys(TOLERATED, "every edge holds both ways")

    source: str = declare_field(field_types.text(), "the first node, as an alternative to `edges`", key="S")
    target: str = declare_field(field_types.text(), "the second node, together with `S`", key="T")
    rtt_ms: float = declare_field(
        _LIMIT, "the maximum round-trip time in ms; 0 means no limit", key="rtt", always=True
    )
    bw_kbps: float = declare_field(
        _LIMIT, "the minimum bandwidth in Kbit/s; 0 means no limit", key="bw", always=True
    )

    @classmethod
    def build_property_schemas(cls) -> schema_fragments.Schema:
        return {
            "edges": schema_fragments.build_array_schema(
                schema_fragments.TEXT, "the two nodes", minItems=2, maxItems=2
            )
        } | super().build_property_schemas()


def read_edges(top: FieldReader, nodes: Collection[str]) -> tuple[EdgeSpec, ...]:
    """Return the constraints between nodes."""
    edges = []
    for path, item in top.read_list("edges"):
        edge = open_field_reader(top.context, EdgeSpec.get_shape(), item, path)
        if edge is None:
            continue
        ends = (
            edge.read_texts("edges")
            if "edges" in edge.items
            else [edge.read_text(key, required=_ENDS) for key in "ST"]
        )
        if len(ends) != 2:
            edge.error("edges", "must name exactly two nodes", _ENDS)
            continue
        if ends[0] and ends[0] == ends[1]:
            edge.report.error(path, edge.mark, "an edge leads from a node to another", "name two nodes")
        for end in (end for end in ends if end and end not in nodes):
            edge.report.error(path, edge.mark, f"no node {end[:60]!r}", edge.report.suggest(end, nodes))
        edges.append(EdgeSpec.read(edge, source=ends[0], target=ends[1]))
    return tuple(edges)


# A supervisor may hold others, so the schema refers to its definition by name.
SUPERVISOR_REF: Final[schema_fragments.Schema] = {"$ref": "#/$defs/supervisor"}


@dataclass(frozen=True)
class SupervisorSpec(Spec):
    """A strategy for restarting allocations and further groups together."""

    WHAT = "supervisor"
    OLDER: ClassVar = {"alloctions": "allocations"}

    strategy: str = declare_field(
        field_types.choice_with_default(("OneForOne", "AllForOne", "RestForOne")),
        "which allocations are restarted when one of them fails",
    )
    allocations: tuple[str, ...] = declare_field(
        field_types.text_list(), "the supervised allocations", always=True
    )
    children: tuple[SupervisorSpec, ...] = declare_field(
        field_types.externally_read(
            schema_fragments.build_array_schema(SUPERVISOR_REF, "nested supervisors"),
            (),
            field_types.make_list_loader(lambda child: SupervisorSpec.load(child)),
        ),
        always=True,
    )


def read_supervisor(reader: FieldReader, allocations: Collection[str]) -> SupervisorSpec:
    """Return a supervision tree."""
    for path, item in reader.read_list("allocations"):
        name = item.text if isinstance(item, Scalar) else ""
        if name and name not in allocations:
            reader.report.error(
                path, item.mark, f"no allocation {name[:60]!r}", reader.report.suggest(name, allocations)
            )
    below = (
        open_field_reader(reader.context, reader.shape, item, path)
        for path, item in reader.read_list("children")
    )
    return SupervisorSpec.read(
        reader, children=tuple(read_supervisor(child, allocations) for child in below if child)
    )


_DID: Final = partial(
    field_types.text,
    field_types.TextRule("(?s)did:.*", "a DID begins with did:", "is no DID"),
    schema=schema_fragments.build_text_schema("a DID", "did:.+"),
)


@dataclass(frozen=True)
class ContractSpec(Spec):
    """A contract that the deployment runs under."""

    WHAT, REQUIRED = "a contract", ("did",)

    did: str = declare_field(_DID(required="the contract's DID, beginning did:"), "the contract's DID")
    host: str = declare_field(_DID())
    provider: str = declare_field(field_types.text())
    requestor: str = declare_field(field_types.text())


def _read_contracts(top: FieldReader, key: str) -> Mapping[str, ContractSpec]:
    readers = {
        name: open_field_reader(top.context, ContractSpec.get_shape(), node, join_field_path(key, name), mark)
        for name, mark, node in top.read_map(key)
    }
    return {name: ContractSpec.read(reader) for name, reader in readers.items() if reader}


def _read_text_map(top: FieldReader, key: str) -> Mapping[str, str]:
    return {
        name: node.text
        if isinstance(node, Scalar) and node.value is not None
        else read_item_text(top.context, node, join_field_path(key, name))
        for name, _, node in top.read_map(key)
    }


def _read_scripts(top: FieldReader, key: str) -> Mapping[str, bytes]:
    scripts = {}
    for name, _, node in top.read_map(key):
        text = read_item_text(top.context, node, join_field_path(key, name), may_be_empty=True)
        scripts[name] = text.encode()
        if top.context.canonical:
            try:
                scripts[name] = base64.b64decode(text, validate=True)
            except ValueError:
                top.report.error(
                    join_field_path(key, name), node.mark, "must be base64", "V1 JSON holds scripts in base64"
                )
    return scripts


def _read_subnet(top: FieldReader, key: str) -> bool | None:
    subnet = top.open_child(key, MapShape(key, {"join"}))
    if subnet is None:
        return None
    subnet.find("join", required="write `subnet: {join: true}`")
    return bool(subnet.read_boolean("join"))


def _read_weights(top: FieldReader, key: str) -> Mapping[str, float]:
    chosen, weights = top.open_child(key, MapShape(key, TERMS.keys())), {}
    for name in TERMS:
        if chosen and (value := chosen.read_number(name)) is not None:
            if not 0 <= value <= WEIGHT_MAX:
                chosen.error(
                    name, f"{name} is a number from 0 to {WEIGHT_MAX:g}", f"{name}: 1 counts it once"
                )
            weights[name] = float(value)
    return weights


_SCALARS: Final = schema_fragments.build_map_schema({"type": ["string", "number", "boolean"]}, "")
_WEIGHT: Final = {"type": "number", "minimum": 0, "maximum": WEIGHT_MAX}
_TERMS: Final = {
    name: _WEIGHT | {"default": WEIGHTS[name], "description": about} for name, about in TERMS.items()
}
TEXTS: Final = FieldType[Mapping[str, str]](_SCALARS, {}, _read_text_map, field_types.make_map_loader(str))
CONTRACTS: Final = FieldType[Mapping[str, ContractSpec]](
    schema_fragments.build_map_schema(ContractSpec.build_schema(), ""),
    {},
    _read_contracts,
    field_types.make_map_loader(ContractSpec.load),
)
BID_WEIGHTS: Final = FieldType[Mapping[str, float]](
    schema_fragments.build_object_schema(_TERMS, ""),
    {},
    _read_weights,
    field_types.make_map_loader(field_types.load_number),
)
SCRIPTS: Final = FieldType[Mapping[str, bytes]](
    _SCALARS,
    {},
    _read_scripts,
    field_types.make_map_loader(lambda text: base64.b64decode(str(text), validate=True)),
    lambda scripts: {name: base64.b64encode(text).decode() for name, text in scripts.items()},
)
SUBNET: Final = FieldType[bool | None](
    schema_fragments.build_object_schema(
        {"join": {"type": "boolean", "description": "the orchestrator's machine also joins the network"}},
        "",
        "join",
    ),
    None,
    _read_subnet,
    lambda subnet: bool(field_types.make_type_loader(dict)(subnet)["join"]),
    lambda joins: {"join": joins},
)


def check_format_version(context: ParseContext, node: Tree | None) -> None:
    """Check the root's `version`: V1 is the only one."""
    if node is None or (isinstance(node, Scalar) and (node.value is None or node.text == "V1")):
        return
    text = node.text if isinstance(node, Scalar) else ""
    if text.lower() in ("v1", "1", "ensemblev1", "ensemble v1"):
        context.report.warn("version", node.mark, f"{text} is an older form", 'write `version: "V1"`')
    else:
        context.report.error("version", node.mark, "unknown version", 'write `version: "V1"`')
