"""Read `in_networks`: the networks of its deployment that a container is in, with its names and its address in each.

Each allocation describes its networks in full. So a part of an ensemble needs nothing from the rest, and a change of a
network replaces exactly its members.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from dataclasses import astuple, dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Any, Final

from deployments.ensemble import fragments, limits
from deployments.ensemble.members.fields import Fields, Shape, fields
from deployments.ensemble.members.surroundings import matching
from deployments.ensemble.names import ALIAS

IN_NETWORKS: Final = "in_networks"
DEFAULT: Final = "default"
NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,128}")
PRIVATE: Final = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))
PREFIX_MAX: Final = 30  # room for the gateway and one container
_ENTRY: fragments.Schema = {
    "name": fragments.text(f"the network; `{DEFAULT}` is that of allocations which name none", NAME.pattern),
    "internal": {"type": "boolean", "description": "the network has no way out; default: false"},
    "subnet": fragments.text("its private IPv4 addresses, such as 172.28.0.0/24; default: the node chooses"),
    "ip_range": fragments.text("the part of the subnet for containers without a fixed address"),
    "gateway": fragments.text("the machine's address in the subnet; default: the first one"),
    "aliases": fragments.items(fragments.TEXT, "further names of the container in this network"),
    "address": fragments.text("the container's fixed address in the subnet"),
}
MEMBERS: fragments.Schema = {
    IN_NETWORKS: fragments.items(
        fragments.members(_ENTRY, "a network", "name"),
        f"docker: the networks that it is in; default: only `{DEFAULT}`",
    )
}
_SHAPE = Shape("a network", _ENTRY.keys(), hints={"ipv4_address": "did you mean `address`?"})
# The members of an entry that are about the container. The others are about the network.
OWN: Final = frozenset({"aliases", "address"})


@dataclass(frozen=True, slots=True)
class Network:
    """A network of a deployment. Without a `subnet`, the node chooses its addresses."""

    name: str = DEFAULT
    internal: bool = False
    subnet: str = ""
    ip_range: str = ""
    gateway: str = ""

    @property
    def key(self) -> str:
        """A short name that changes with each setting, because an engine cannot change a network. `USUAL` has none."""
        digest = hashlib.sha256(repr(astuple(self)).encode()).hexdigest()
        return "" if self == USUAL else f"{self.name[:24]}-{digest[:8]}"

    @property
    def machine_address(self) -> str:
        """The gateway of a network with a subnet. As in Docker, that is by default the first address of the range."""
        subnet = IPv4Network(self.subnet)
        return self.gateway or str(max(IPv4Network(self.ip_range or subnet)[0], subnet[1]))


# The network that every deployment has unless its ensemble says otherwise.
USUAL: Final = Network()


@dataclass(frozen=True, slots=True)
class Attachment:
    """A container's place in a network: its further names there, and its fixed `address` if it has one."""

    network: Network = USUAL
    aliases: tuple[str, ...] = ()
    address: str = ""


def attachments_of(params: Mapping[str, Any]) -> tuple[Attachment, ...]:
    """Return the networks of an execution. One with a way out comes first, because public ports need that."""
    found = [
        Attachment(
            Network(**{key: value for key, value in entry.items() if key not in OWN}),
            tuple(entry.get("aliases", ())),
            entry.get("address", ""),
        )
        for entry in params.get(IN_NETWORKS) or ()
    ]
    return tuple(sorted(found, key=lambda one: one.network.internal)) or (Attachment(),)


def read_networks(execution: Fields) -> dict[str, Any]:
    """Return `in_networks` in one form for all ways to write it, if the execution has it."""
    found: dict[str, dict[str, Any]] = {}
    rows = execution.rows(IN_NETWORKS, hint="write `- name: NETWORK` for each")
    if len(rows) > limits.NETWORKS.most:
        execution.error(IN_NETWORKS, limits.NETWORKS.exceeded, "join some of them")
        return {}
    for path, item in rows:
        if (one := fields(execution.context, _SHAPE, item, path)) is None:
            continue
        name = one.text("name", required="such as backend")
        if name and not NAME.fullmatch(name):
            one.error(
                "name", f"{name[:60]!r} is no name of a network", "up to 128 letters, digits, _, - and dots"
            )
        elif name in found:
            one.error("name", f"the network {name} is listed twice", "join the two entries")
        entry = {
            "name": name,
            "internal": one.boolean("internal"),
            **_addresses(one),
            "aliases": sorted(set(matching(one, "aliases", ALIAS, "letters, digits, _, - and dots"))),
        }
        found[name] = {key: value for key, value in entry.items() if value}
    if found and (mode := execution.text("network_mode")):
        execution.error(
            IN_NETWORKS, f"`network_mode: {mode[:60]}` is in no other network", "leave one of them out"
        )
    return {IN_NETWORKS: [found[name] for name in sorted(found)]} if found else {}


def _addresses(one: Fields) -> dict[str, str]:
    """Return the subnet and the addresses in it; nothing if one of them is wrong."""
    given = {key: text for key in ("subnet", "ip_range", "gateway", "address") if (text := one.text(key))}
    if not given:
        return {}
    try:
        return checked_addresses(given)
    except AddressFault as fault:
        one.error(fault.key, str(fault), fault.hint)
        return {}


class AddressFault(ValueError):
    """The member `key` of a network is wrong."""

    def __init__(self, key: str, message: str, hint: str) -> None:
        super().__init__(message)
        self.key, self.hint = key, hint


def checked_addresses(given: Mapping[str, str]) -> dict[str, str]:
    """Return `subnet`, and those of `ip_range`, `gateway` and `address` that are given. Raise AddressFault."""
    if "subnet" not in given:
        key = next(iter(given))
        raise AddressFault(key, "the network has no subnet for it", "give it one, such as 172.28.0.0/24")
    subnet = _range("subnet", given["subnet"])
    if not any(map(subnet.subnet_of, PRIVATE)):
        said = f"{subnet} is not private, and would hide these addresses from the whole machine"
        raise AddressFault("subnet", said, f"choose a part of {', '.join(map(str, PRIVATE))}")
    if subnet.prefixlen > PREFIX_MAX:
        raise AddressFault(
            "subnet", f"{subnet} has no room for a container", f"/{PREFIX_MAX} is the smallest"
        )
    found = {"subnet": str(subnet)}
    if "ip_range" in given:
        part = _range("ip_range", given["ip_range"])
        if not part.subnet_of(subnet) or part[0] == subnet.broadcast_address:
            raise AddressFault(
                "ip_range", f"{part} is no usable part of the subnet", f"choose one in {subnet}"
            )
        found["ip_range"] = str(part)
    if "gateway" in given:
        found["gateway"] = _host("gateway", given["gateway"], subnet)
    if "address" in given:
        address = _host("address", given["address"], subnet)
        if address == Network(DEFAULT, False, **found).machine_address:
            raise AddressFault(
                "address", f"{address} is the gateway of the network", "choose another address"
            )
        found["address"] = address
    return found


def _range(key: str, text: str) -> IPv4Network:
    try:
        return IPv4Network(text, strict=False)
    except ValueError:
        raise AddressFault(
            key, f"{text[:60]!r} is no range of IPv4 addresses", "such as 172.28.0.0/24"
        ) from None


def _host(key: str, text: str, subnet: IPv4Network) -> str:
    hint = f"one from {subnet[1]} to {subnet[-2]}"
    try:
        address = IPv4Address(text)
    except ValueError:
        raise AddressFault(key, f"{text[:60]!r} is no IPv4 address", hint) from None
    if not subnet[1] <= address <= subnet[-2]:
        raise AddressFault(key, f"{address} is no address of a host in {subnet}", hint)
    return str(address)
