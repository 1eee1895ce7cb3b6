"""Read an ensemble node: its allocations, their ports, and where it may be placed."""

from __future__ import annotations

from capabilities.rules.product import DMS
from deployments.spec.ensemble import fragments
from deployments.spec.ensemble.members.fields import Context, Fields, Shape, fields
from deployments.spec.ensemble.model import (
    NODE_RECOVERIES,
    PROTOCOLS,
    LocationRule,
    LocationSpec,
    NodeSpec,
    PortSpec,
)
from deployments.spec.ensemble.names import NODE_NAME
from deployments.spec.ensemble.problems import Mark, join
from deployments.spec.ensemble.text.tree import Scalar, Sequence, Tree
from node.capability.rules.location import CODES, CONTINENTS, continent_of
from node.machine.rules.binding import EXAMPLE, is_binding, is_loopback, read_binding

MAX_PORT = 65_535
PRIVILEGED = 1_024  # a node offers lower ports only if its owner has set such a range
MAX_REDUNDANCY = 100

PORT: fragments.Schema = {
    "public": {
        "anyOf": [
            {"const": 0},
            {"type": "integer", "minimum": 1, "maximum": MAX_PORT},
            {"type": "string", "pattern": r"^(\[[0-9A-Fa-f:.]+\]|[0-9.]+):[0-9]{1,5}$"},
        ],
        "description": "the node's port, or ADDRESS:PORT; 0: any free one",
    },
    "private": {"type": "integer", "minimum": 1, "maximum": MAX_PORT},
    "allocation": fragments.text("who listens"),
    "protocol": fragments.one_of(PROTOCOLS, "protocol", "tcp"),
}
PLACE: fragments.Schema = {
    "continent": fragments.one_of((*CONTINENTS, *CODES), "continent, by its name or code"),
    "country": fragments.text("ISO code"),
    "city": fragments.text("needs country"),
    "asn": fragments.COUNT,
    "isp": fragments.TEXT,
}
_PLACE_SCHEMA = fragments.members(PLACE, "a place", "continent")
LOCATION: fragments.Schema = {
    "accept": fragments.items(_PLACE_SCHEMA, "only there"),
    "reject": fragments.items(_PLACE_SCHEMA, "never there"),
}
MEMBERS: fragments.Schema = {
    "allocations": fragments.items(fragments.TEXT, "what sits on it", minItems=1),
    "ports": fragments.items(
        fragments.members(PORT, "a port", "public", "private", "allocation"), "ports led to allocations"
    ),
    "location": fragments.members(LOCATION, "where"),
    "peer": fragments.text("the peer id of the one machine it may be on"),
    "redundancy": {
        "type": "integer",
        "minimum": 0,
        "maximum": MAX_REDUNDANCY,
        "default": 0,
        "description": "how many standbys are kept prepared on other machines",
    },
    "failure_recovery": fragments.one_of(NODE_RECOVERIES, "what the node's failure does", "stay_down"),
}
SCHEMA = fragments.members(MEMBERS, "what sits together on one machine", "allocations")

_NODE = Shape("a node", MEMBERS.keys())
_PORT = Shape(
    "a port",
    PORT.keys(),
    hints=dict.fromkeys(("address", "host_ip", "ip", "bind"), f"write it into `public`, such as {EXAMPLE}"),
)
_LOCATION = Shape("location", LOCATION.keys())
_PLACE = Shape("a location", PLACE.keys(), {"region": "continent"})
_PUBLIC_HINT = f"0 for any free port, or 1 to {MAX_PORT}"


def read_node(
    context: Context, name: str, node: Tree, mark: Mark, provider_range: tuple[int, int]
) -> NodeSpec | None:
    """Return the node `name`, or None if it is no map. `provider_range`: the ports that providers usually offer."""
    path = join("nodes", name)
    if not NODE_NAME.fullmatch(name):
        context.report.error(
            path,
            mark,
            f"{name[:80]!r} is no name for a node",
            "letters, digits and inner hyphens, at most 63; no dots: ids are written node.allocation",
        )
    top = fields(context, _NODE, node, path, mark)
    if top is None:
        return None
    hint = "the names of the allocations on it: `allocations: [NAME]`"
    allocations = top.texts("allocations", required=hint)
    given = top.find("allocations")
    if isinstance(given, Sequence) and not given.items:
        top.error("allocations", "a node needs at least one allocation", hint)
    ports = tuple(
        port
        for item_path, item in top.rows(
            "ports", single="write `ports:` as a list, `- ` before its first member"
        )
        if (port := _port(context, item, item_path, provider_range))
    )
    return NodeSpec(
        name=name,
        allocations=allocations,
        ports=ports,
        location=_location(top),
        peer=top.text("peer"),
        redundancy=top.integer("redundancy", 0, MAX_REDUNDANCY),
        failure_recovery=top.choice("failure_recovery", NODE_RECOVERIES, "stay_down"),
    )


def _port(context: Context, item: Tree, path: str, provider_range: tuple[int, int]) -> PortSpec | None:
    port = fields(context, _PORT, item, path)
    if port is None:
        return None
    address, public = _public(port)
    low, high = provider_range
    if 0 < public < PRIVILEGED:
        port.report.warn(
            join(path, "public"),
            port.items["public"].mark,
            f"public port {public} is only for nodes whose owner offers it",
            f"0 for any free port; the owner can offer it: {DMS} preferences --set ports_own_site={public}-{MAX_PORT}",
        )
    elif public and not low <= public <= high and not is_loopback(address):
        port.report.warn(
            join(path, "public"),
            port.items["public"].mark,
            f"public port {public} is only for nodes of your own site; others offer {low}-{high}",
            f"0 for any free port, or {low} to {high}",
        )
    return PortSpec(
        public=public,
        private=port.integer("private", 1, MAX_PORT, required=f"the port inside, 1 to {MAX_PORT}"),
        allocation=port.text("allocation", required="the allocation that listens on it"),
        protocol=port.choice("protocol", PROTOCOLS, "tcp"),
        address=address,
    )


def _public(port: Fields) -> tuple[str, int]:
    """Return address and number of a public port; the address is empty if the port listens on all."""
    node = port.items.get("public")
    if not (isinstance(node, Scalar) and isinstance(node.value, str) and is_binding(node.text)):
        return "", port.integer("public", 0, MAX_PORT, required=_PUBLIC_HINT)
    try:
        address, public = read_binding(node.text)
    except ValueError as fault:
        port.error("public", str(fault), f"such as {EXAMPLE}; port 0 is any free one")
        return "", 0
    if public > MAX_PORT:
        port.error("public", f"{public} is no port", _PUBLIC_HINT)
    return address, public


def _location(top: Fields) -> LocationSpec | None:
    location = top.child("location", _LOCATION)
    if location is None:
        return None
    return LocationSpec(_places(location, "accept"), _places(location, "reject"))


def _places(location: Fields, key: str) -> tuple[LocationRule, ...]:
    found = []
    for path, item in location.rows(key):
        place = fields(location.context, _PLACE, item, path)
        if place is None:
            continue
        city, country = place.text("city"), place.text("country")
        if city and not country:
            place.error("city", "a city needs its `country`", "write `country: US` beside it")
        found.append(
            LocationRule(
                continent=continent_of(
                    place.choice(
                        "continent", (*CONTINENTS, *CODES), "", required=f"one of: {', '.join(CONTINENTS)}"
                    )
                ),
                country=country,
                city=city,
                asn=place.integer("asn", 0, (1 << 32) - 1),
                isp=place.text("isp"),
            )
        )
    return tuple(found)
