"""`in_networks`: the networks of its deployment that a container is in, with its names and its address in each.

Each allocation describes its networks in full. So a part of an ensemble needs nothing from the rest, and a change of a
network replaces exactly its members.
"""

import hashlib
import re
from collections.abc import Mapping
from dataclasses import astuple, dataclass, replace
from ipaddress import IPv4Address, IPv4Network
from typing import Final, Self

from deployments.ensemble import limits, schema_fragments
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.field_types import TextRule
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.fields.records import Record, declare_field
from deployments.ensemble.text.tree import Scalar
from deployments.ensemble.workload import options

IN_NETWORKS: Final = "in_networks"
DEFAULT: Final = "default"
NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,128}")
_NAME: Final = TextRule(NAME, "up to 128 letters, digits, _, - and dots", "is no name of a network")
PRIVATE: Final = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))
PREFIX_MAX: Final = 30  # room for the gateway and one container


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
        """A short name that changes with each setting, because an engine cannot change a network.

        `DEFAULT_NETWORK` has none.
        """
        digest = hashlib.sha256(repr(astuple(self)).encode()).hexdigest()
        return "" if self == DEFAULT_NETWORK else f"{self.name[:24]}-{digest[:8]}"

    @property
    def gateway_address(self) -> str:
        """The gateway of a network with a subnet. As in Docker, that is by default the first address of the range."""
        subnet = IPv4Network(self.subnet)
        return self.gateway or str(max(IPv4Network(self.ip_range or subnet)[0], subnet[1]))


# The network that every deployment has unless its ensemble says otherwise.
DEFAULT_NETWORK: Final = Network()


@dataclass(frozen=True, slots=True)
class NetworkAttachment:
    """A container's place in a network: its further names there, and its fixed `address` if it has one."""

    network: Network = DEFAULT_NETWORK
    aliases: tuple[str, ...] = ()
    address: str = ""


@dataclass(frozen=True, kw_only=True)
class NetworkEntry(Record):
    """A network and the container's place in it, as an ensemble writes them."""

    WHAT, REQUIRED = "a network", ("name",)
    HINTS = {"ipv4_address": "did you mean `address`?"}

    name: str = declare_field(
        field_types.text(
            _NAME, required="such as backend", schema=schema_fragments.build_text_schema("", NAME.pattern)
        ),
        f"the network's name; allocations that name no network are in `{DEFAULT}`",
    )
    internal: bool = declare_field(
        field_types.flag(), "block traffic that leaves the network; default: false"
    )
    subnet: str = declare_field(
        field_types.text(), "its private IPv4 addresses, such as 172.28.0.0/24; default: the node chooses"
    )
    ip_range: str = declare_field(
        field_types.text(), "the part of the subnet for containers without a fixed address"
    )
    gateway: str = declare_field(
        field_types.text(), "the machine's address in the subnet; default: the first one"
    )
    aliases: tuple[str, ...] = declare_field(
        field_types.validated_text_list(options.NAME), "further names of the container in this network"
    )
    address: str = declare_field(field_types.text(), "the container's fixed address in the subnet")

    @property
    def attachment(self) -> NetworkAttachment:
        """The same, with the network apart."""
        network = Network(self.name or DEFAULT, self.internal, self.subnet, self.ip_range, self.gateway)
        return NetworkAttachment(network, self.aliases, self.address)

    @property
    def without_aliases_and_address(self) -> Self:
        """The entry for a further container, which gets neither the names nor the address."""
        return replace(self, aliases=(), address="")

    def check_and_normalize(self, reader: FieldReader) -> Self:
        """Report wrong addresses, and write the others in their shortest form."""
        addresses = {key: getattr(self, key) for key in _ADDRESSES if getattr(self, key)}
        try:
            addresses = validate_network_addresses(addresses) if addresses else addresses
        except NetworkAddressError as error:
            reader.error(error.key, str(error), error.hint)
            addresses = {}
        subnet, ip_range, gateway, address = (addresses.get(key, "") for key in _ADDRESSES)
        aliases = tuple(sorted(set(self.aliases)))
        return replace(
            self, subnet=subnet, ip_range=ip_range, gateway=gateway, address=address, aliases=aliases
        )


_ADDRESSES: Final = ("subnet", "ip_range", "gateway", "address")
_ENTRIES: Final = field_types.with_max_length(
    field_types.record_list(NetworkEntry, hint="write `- name: NETWORK` for each", unique="name"),
    limits.NETWORKS.most,
    limits.NETWORKS.exceeded_message,
    "join some of them",
)


def _read_entries(reader: FieldReader, key: str) -> tuple[NetworkEntry, ...]:
    entries = sorted(_ENTRIES.read(reader, key), key=lambda entry: entry.name)
    if entries and isinstance(mode := reader.find("network_mode"), Scalar):
        reader.error(key, f"`network_mode: {mode.text[:60]}` is in no other network", "leave one of them out")
    return tuple(entries)


ENTRIES: Final = replace(_ENTRIES, read=_read_entries)


class NetworkAddressError(ValueError):
    """The member `key` of a network is wrong."""

    def __init__(self, key: str, message: str, hint: str) -> None:
        super().__init__(message)
        self.key, self.hint = key, hint


def validate_network_addresses(addresses: Mapping[str, str]) -> dict[str, str]:
    """Return `subnet`, and those of `ip_range`, `gateway` and `address` that are given. Raise NetworkAddressError."""
    if "subnet" not in addresses:
        key = next(iter(addresses))
        raise NetworkAddressError(
            key, "the network has no subnet for it", "give it one, such as 172.28.0.0/24"
        )
    subnet = _parse_range("subnet", addresses["subnet"])
    if not any(map(subnet.subnet_of, PRIVATE)):
        message = f"{subnet} is not private, and would hide these addresses from the whole machine"
        raise NetworkAddressError("subnet", message, f"choose a part of {', '.join(map(str, PRIVATE))}")
    if subnet.prefixlen > PREFIX_MAX:
        raise NetworkAddressError(
            "subnet", f"{subnet} has no address for a container", f"/{PREFIX_MAX} is the smallest"
        )
    normalized = {"subnet": str(subnet)}
    if "ip_range" in addresses:
        part = _parse_range("ip_range", addresses["ip_range"])
        if not part.subnet_of(subnet) or part[0] == subnet.broadcast_address:
            raise NetworkAddressError(
                "ip_range", f"{part} is no usable part of the subnet", f"choose one in {subnet}"
            )
        normalized["ip_range"] = str(part)
    if "gateway" in addresses:
        normalized["gateway"] = _parse_host_address("gateway", addresses["gateway"], subnet)
    if "address" in addresses:
        address = _parse_host_address("address", addresses["address"], subnet)
        if address == Network(DEFAULT, False, **normalized).gateway_address:
            raise NetworkAddressError(
                "address", f"{address} is the gateway of the network", "choose another address"
            )
        normalized["address"] = address
    return normalized


def _parse_range(key: str, text: str) -> IPv4Network:
    try:
        return IPv4Network(text, strict=False)
    except ValueError:
        raise NetworkAddressError(
            key, f"{text[:60]!r} is no range of IPv4 addresses", "such as 172.28.0.0/24"
        ) from None


def _parse_host_address(key: str, text: str, subnet: IPv4Network) -> str:
    hint = f"one from {subnet[1]} to {subnet[-2]}"
    try:
        address = IPv4Address(text)
    except ValueError:
        raise NetworkAddressError(key, f"{text[:60]!r} is no IPv4 address", hint) from None
    if not subnet[1] <= address <= subnet[-2]:
        raise NetworkAddressError(key, f"{address} is no address of a host in {subnet}", hint)
    return str(address)
