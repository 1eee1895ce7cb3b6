"""An ensemble node: its allocations, their ports, and where it may be placed."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, ClassVar, Final, Self

from capabilities.rules.product import DMS
from deployments.ensemble import schema_fragments
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.reader import FieldReader, ParseContext, open_field_reader
from deployments.ensemble.fields.records import Spec, declare_field
from deployments.ensemble.names import NODE_NAME
from deployments.ensemble.problems import SourcePosition, join_field_path
from deployments.ensemble.text import tree
from node.machines.rules import binding
from node.profile.rules.location import CONTINENT_BY_CODE, CONTINENTS, normalize_continent

REDEPLOY: Final = "redeploy"
RESTORE: Final = "restore"
MAX_PORT: Final = 65_535
PRIVILEGED: Final = 1_024  # a node offers lower ports only if its owner has set such a range
MAX_REDUNDANCY: Final = 100
_PUBLIC_HINT: Final = f"0 for any free port, or 1 to {MAX_PORT}"
_ALLOCATIONS_HINT: Final = "the names of the allocations on it: `allocations: [NAME]`"
_PUBLIC: Final[schema_fragments.Schema] = {
    "anyOf": [
        {"const": 0},
        {"type": "integer", "minimum": 1, "maximum": MAX_PORT},
        {"type": "string", "pattern": r"^(\[[0-9A-Fa-f:.]+\]|[0-9.]+):[0-9]{1,5}$"},
    ]
}


def _load_public_port(value: object) -> tuple[str, int]:
    return (
        binding.parse_port_binding(value)
        if isinstance(value, str)
        else ("", field_types.make_type_loader(int)(value))
    )


@dataclass(frozen=True)
class PortSpec(Spec):
    """A public port of the machine that leads to a port of an allocation.

    The port listens on one `address` of the machine, or on all if it is empty. People write that into `public`.
    """

    WHAT, REQUIRED = "a port", ("public", "private", "allocation")
    HINTS: ClassVar = dict.fromkeys(
        ("address", "host_ip", "ip", "bind"), f"write it into `public`, such as {binding.EXAMPLE}"
    )

    public: int = declare_field(
        field_types.externally_read(_PUBLIC, 0, lambda value: _load_public_port(value)[1]),
        "the port on the machine, or ADDRESS:PORT; 0 chooses a free port",
        always=True,
    )
    private: int = declare_field(
        field_types.number(1, MAX_PORT, required=f"the port inside, 1 to {MAX_PORT}"),
        "the port inside the allocation",
    )
    allocation: str = declare_field(
        field_types.text(required="the allocation that listens on it"),
        "the allocation that listens on the port",
    )
    protocol: str = declare_field(field_types.choice_with_default(("tcp", "udp"), "tcp"), "protocol")
    address: str = ""

    def check_and_normalize(self, reader: FieldReader) -> Self:
        address, public = _read_public_port(reader)
        low, high = reader.context.offered_ports
        warning = None
        if 0 < public < PRIVILEGED:
            offer = f"{DMS} machines preferences --set ports_own_site={public}-{MAX_PORT}"
            warning = "nodes whose owner offers it", f"0 for any free port; the owner can offer it: {offer}"
        elif public and not low <= public <= high and not binding.is_loopback(address):
            warning = (
                f"nodes of your own site; others offer {low}-{high}",
                f"0 for any free port, or {low} to {high}",
            )
        if warning:
            path, mark = join_field_path(reader.path, "public"), reader.items["public"].mark
            reader.report.warn(path, mark, f"public port {public} is only for {warning[0]}", warning[1])
        return replace(self, public=public, address=address)

    @classmethod
    def load(cls, document: object, /, **overrides: object) -> Self:
        return super().load(
            document, address=_load_public_port(field_types.make_type_loader(dict)(document).get("public"))[0]
        )

    def document(self) -> dict[str, Any]:
        return super().document() | {"public": binding.format_port_binding(self.address, self.public)}


def _read_public_port(port: FieldReader) -> tuple[str, int]:
    node = port.items.get("public")
    if not (isinstance(node, tree.Scalar) and isinstance(node.value, str) and binding.is_binding(node.text)):
        return "", port.read_integer("public", 0, MAX_PORT, required=_PUBLIC_HINT)
    try:
        address, public = binding.parse_port_binding(node.text)
    except ValueError as error:
        port.error("public", str(error), f"such as {binding.EXAMPLE}; port 0 is any free one")
        return "", 0
    if public > MAX_PORT:
        port.error("public", f"{public} is no port", _PUBLIC_HINT)
    return address, public


@dataclass(frozen=True)
class LocationRule(Spec):
    """One accepted or rejected location. An empty field matches any."""

    WHAT, REQUIRED = "a location", ("continent",)
    OLDER: ClassVar = {"region": "continent"}

    continent: str = declare_field(
        field_types.choice_with_default(
            (*CONTINENTS, *CONTINENT_BY_CODE), required=f"one of: {', '.join(CONTINENTS)}"
        ),
        "continent, by its name or code",
    )
    country: str = declare_field(field_types.text(), "the country's ISO code")
    city: str = declare_field(field_types.text(), "the city; requires `country`")
    asn: int = declare_field(
        field_types.number(0, (1 << 32) - 1),
        "nodes do not publish it, so none matches `accept`, and `reject` refuses it",
    )
    isp: str = declare_field(field_types.text(), "like `asn`")

    def check_and_normalize(self, reader: FieldReader) -> Self:
        if self.city and not self.country:
            reader.error("city", "a city needs its `country`", "write `country: US` beside it")
        return replace(self, continent=normalize_continent(self.continent))


@dataclass(frozen=True)
class LocationSpec(Spec):
    """The locations where an ensemble node may be, and where it may not."""

    WHAT = "location"

    accept: tuple[LocationRule, ...] = declare_field(
        field_types.record_list(LocationRule), "run only in these locations", always=True
    )
    reject: tuple[LocationRule, ...] = declare_field(
        field_types.record_list(LocationRule),
        "never run in these locations, nor on a machine whose location is too vague to tell",
        always=True,
    )

    def check_and_normalize(self, reader: FieldReader) -> Self:
        if not reader.context.stored and any(rule.asn or rule.isp for rule in self.reject):
            reader.error(
                "reject",
                "`asn` and `isp` cannot exclude a machine, because machines do not publish their network",
                "reject a continent, country or city, or name the machines in `exclude_peers`",
            )
        return self


_NAMES: Final = field_types.text_list(required=_ALLOCATIONS_HINT)


@dataclass(frozen=True, kw_only=True)
class NodeSpec(Spec):
    """One ensemble node: allocations that run on the same machine."""

    WHAT, REQUIRED = "a node", ("allocations",)

    name: str
    allocations: tuple[str, ...] = declare_field(
        replace(_NAMES, schema=_NAMES.schema | {"minItems": 1}),
        "the allocations that run on this node",
        always=True,
    )
    ports: tuple[PortSpec, ...] = declare_field(
        field_types.record_list(PortSpec, single="write `ports:` as a list, `- ` before its first item"),
        "the machine's ports that are forwarded to allocations",
    )
    location: LocationSpec | None = declare_field(
        field_types.nested_record(LocationSpec), "the geographic locations in which the node may run"
    )
    peer: str = declare_field(
        field_types.text(), "the name or peer id of the machine to which the node is pinned"
    )
    redundancy: int = declare_field(
        field_types.number(0, MAX_REDUNDANCY), "how many standbys are kept prepared on other machines"
    )
    failure_recovery: str = declare_field(
        field_types.choice_with_default(("stay_down", "restart", REDEPLOY, RESTORE), "stay_down"),
        "what happens when the node's machine is lost",
        always=True,
    )

    def check_and_normalize(self, reader: FieldReader) -> Self:
        if (
            isinstance(allocations_node := reader.find("allocations"), tree.Sequence)
            and not allocations_node.items
        ):
            reader.error("allocations", "a node needs at least one allocation", _ALLOCATIONS_HINT)
        if self.restores and self.peer:
            text = "`restore` starts it on another machine, but `peer` ties it to one"
            reader.error("failure_recovery", text, "leave `peer` out: it stays with its volumes anyway")
        if self.restores and self.redundancy:
            text = "`restore` waits for the backups of its volumes, but a standby takes over without them"
            reader.error("failure_recovery", text, "leave `redundancy` out, or write `redeploy`")
        return self

    @property
    def redeploys(self) -> bool:
        """Whether it goes on elsewhere when its machine is lost. It then has to end there by itself."""
        return self.failure_recovery in (REDEPLOY, RESTORE) or self.redundancy > 0

    @property
    def restores(self) -> bool:
        """Whether it leaves a lost machine only with the backups of its volumes."""
        return self.failure_recovery == RESTORE

    @cached_property
    def ports_by_allocation(self) -> Mapping[str, list[PortSpec]]:
        """The ports of each allocation that has any."""
        by_allocation: dict[str, list[PortSpec]] = {}
        for port in self.ports:
            by_allocation.setdefault(port.allocation, []).append(port)
        return by_allocation

    @cached_property
    def port_holders(self) -> Mapping[int, str]:
        """The first allocation that names each public port."""
        return {port.public: port.allocation for port in reversed(self.ports) if port.public}


def read_node(context: ParseContext, name: str, node: tree.Tree, mark: SourcePosition) -> NodeSpec | None:
    """Return the node `name`, or None if it is no map."""
    path = join_field_path("nodes", name)
    if not NODE_NAME.fullmatch(name):
        hint = "letters, digits and inner hyphens, at most 63; no dots: ids are written node.allocation"
        context.report.error(path, mark, f"{name[:80]!r} is no name for a node", hint)
    reader = open_field_reader(context, NodeSpec.get_shape(), node, path, mark)
    return NodeSpec.read(reader, name=name) if reader else None
