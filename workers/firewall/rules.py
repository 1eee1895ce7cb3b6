"""Writes the node's table in the language of nftables, and finds in a machine's listings what the table must close."""

import base64
import hashlib
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from typing import Final

from capabilities.rules.hosts import CLOUD_HOSTS
from node.firewall.rules.policy import Egress, FirewallOpening, Reach

# Private, shared, loopback, link-local and reserved addresses, and a cloud's own. None is a part of the internet.
NOT_PUBLIC: Final = CLOUD_HOSTS + tuple(
    IPv4Network(cidr)
    for cidr in (
        *("0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16"),
        *("172.16.0.0/12", "192.0.0.0/24", "192.168.0.0/16", "198.18.0.0/15", "224.0.0.0/3"),
    )
)
# A wider route is a way out, such as the two halves with which a VPN covers the default route.
WIDEST: Final = 8
COUNTER: Final = "proof"
_ADDRESS = r"\d{1,3}(?:\.\d{1,3}){3}"
_ON_LINK = re.compile(rf"\b(?:inet|peer|via) ({_ADDRESS}(?:/\d+)?)")
_DIRECT_ROUTE = re.compile(rf"^({_ADDRESS}(?:/\d+)?) dev ", re.MULTILINE)
_HELD = re.compile(rf"^\d+: (\S+)\s+inet ({_ADDRESS}/\d+)", re.MULTILINE)
_SERVER = re.compile(rf"^nameserver\s+({_ADDRESS})\b", re.MULTILINE)
_INTERFACE = re.compile(r"[\w.-]{1,15}", re.ASCII)


def _hash_to_letters(text: str, count: int) -> str:
    return base64.b32encode(hashlib.sha256(text.encode()).digest()).decode().lower()[:count]


def format_table_name(node_did: str) -> str:
    """Return the name of a node's table. Several nodes may share a machine."""
    return f"dms_{_hash_to_letters(node_did, 5)}"


def format_bridge_prefix(node_did: str) -> str:
    """Return the beginning of the names of a node's guarded bridges."""
    return f"dms-{_hash_to_letters(node_did, 5)}"


def format_bridge_interface(node_did: str, network: str) -> str:
    """Return the name of the bridge of a guarded network. The kernel allows 15 characters."""
    return format_bridge_prefix(node_did) + _hash_to_letters(network, 6)


@dataclass(frozen=True, slots=True)
class GuardedBridge:
    """A network in the table. `gateway` is the address with its prefix length if the bridge is born without it."""

    network_id: str
    interface: str
    egress: Egress
    gateway: str = ""
    # The table counts what it refuses to this bridge.
    counted: bool = False


@dataclass(frozen=True, slots=True)
class HostAddresses:
    """The addresses that guests must not reach from this machine, and the name servers that they need."""

    closed: tuple[IPv4Network, ...] = NOT_PUBLIC
    name_servers: tuple[IPv4Address, ...] = ()


def parse_host_addresses(listings: str, links: Iterable[IPv4Network] = ()) -> HostAddresses:
    """Read the output of `ip -o address` and `ip -o route`, and the text of resolv.conf. `links` are closed, too."""
    near, servers = list(links), set[IPv4Address]()
    for text in (*_ON_LINK.findall(listings), *_DIRECT_ROUTE.findall(listings)):
        with suppress(ValueError):
            near += IPv4Network(text.partition("/")[0]), IPv4Network(text, strict=False)
    for text in _SERVER.findall(listings):
        with suppress(ValueError):
            servers.add(IPv4Address(text))
    closed = collapse_addresses([*NOT_PUBLIC, *(network for network in near if network.prefixlen >= WIDEST)])
    return HostAddresses(tuple(closed), tuple(sorted(server for server in servers if not server.is_loopback)))


def list_latched_bridges(bridges: Iterable[GuardedBridge], listings: str) -> list[GuardedBridge]:
    """Return the bridges that lack their gateway address in the output of `ip -o address`."""
    held = set(_HELD.findall(listings))
    return [bridge for bridge in bridges if bridge.gateway and (bridge.interface, bridge.gateway) not in held]


def _format_opening_rule(opening: FirewallOpening) -> str:
    protocol = opening.protocol if opening.protocol in ("tcp", "udp") else "{ tcp, udp }"
    narrower = f" meta l4proto {protocol}" if opening.port or opening.protocol else ""
    port = f" th dport {opening.port:d}" if opening.port else ""
    return f"ip daddr {opening.addresses}{narrower}{port} accept"


def _quote_interface(interface: str) -> str:
    if not _INTERFACE.fullmatch(interface):
        raise ValueError(f"{interface!r} is not the name of an interface")
    return f'"{interface}"'


def _scope_rule(bridges: Iterable[GuardedBridge], rule: str) -> list[str]:
    """Return a rule for the packets of some bridges; none without a bridge."""
    names = ", ".join(sorted(_quote_interface(bridge.interface) for bridge in bridges))
    return [f"iifname {{ {names} }} {rule}"] if names else []


def render_firewall_ruleset(
    node_did: str,
    bridges: Sequence[GuardedBridge],
    host_addresses: HostAddresses,
    *,
    gateway_resolves: bool = False,
    rejects: bool = True,
    has_inet_fib: bool = True,
) -> str:
    """Return the commands that replace the table in one transaction, so that no packet finds it half made.

    A bridge with the node's prefix that is not among `bridges` reaches only the internet. Podman's name server is at
    the gateway: `gateway_resolves`. Kernels before 5.11 cannot answer a refused packet this early: not `rejects`.
    Many kernels of WSL2 look up routes only in tables of the family `ip`: not `has_inet_fib`. They get such a table,
    and a second one that closes IPv6.
    """
    table_name, own = format_table_name(node_did), format_bridge_prefix(node_did)
    family, icmp = ("inet", "icmpx") if has_inet_fib else ("ip", "icmp")
    bridges = sorted(bridges, key=lambda bridge: bridge.interface)
    others = [bridge for bridge in bridges if not bridge.interface.startswith(own)]
    free = _scope_rule((bridge for bridge in bridges if not bridge.egress.guarded), "accept")
    opened = {f"open_{number}": bridge for number, bridge in enumerate(bridges) if bridge.egress.openings}
    lookup = "meta l4proto { tcp, udp } th dport 53 accept"
    servers = ", ".join(map(str, host_addresses.name_servers))
    to_many = "fib daddr type { broadcast, multicast }"
    outward = " ".join(
        f"oifname != {name}"
        for name in (f'"{own}*"', *(_quote_interface(bridge.interface) for bridge in others))
    )

    def hook(name: str, priority: int, rule: str) -> list[str]:
        head = f"type filter hook {name} priority {priority};"
        return [head, *free, f'iifname "{own}*" {rule}', *_scope_rule(others, rule)]

    chains = {
        "refuse": [
            *_scope_rule((bridge for bridge in bridges if bridge.counted), f"counter name {COUNTER}"),
            *(["meta l4proto tcp reject with tcp reset"] if rejects else []),
            f"reject with {icmp} admin-prohibited" if rejects else "drop",
        ],
        **{
            name: [
                _format_opening_rule(opening)
                for opening in bridge.egress.openings
                if 0 <= opening.port < 1 << 16
            ]
            for name, bridge in opened.items()
        },
        "guest": [
            "ct direction reply accept",  # answers to checks and to the visitors of published ports
            *(["meta nfproto ipv6 goto refuse"] if has_inet_fib else []),
            "fib saddr . iif oif missing drop",  # a forged sender
            *([f"ip daddr {{ {servers} }} {lookup}"] if servers else []),
            *([f"fib daddr . iif type local {lookup}"] if gateway_resolves else []),
            *(f"iifname {_quote_interface(bridge.interface)} jump {name}" for name, bridge in opened.items()),
            f"{to_many} accept",  # for the neighbours; the last two chains keep it from all others
            "fib daddr type != unicast goto refuse",  # every address of the machine
            "fib daddr . iif oif exists accept",  # its own bridge
            *_scope_rule(
                (bridge for bridge in bridges if bridge.egress.reach is Reach.NOTHING), "goto refuse"
            ),
            f"ip daddr {{ {', '.join(map(str, host_addresses.closed))} }} goto refuse",
        ],
        # After connection tracking (-200), and before the engine translates published ports (-100).
        "arriving": hook("prerouting", -150, "goto guest"),
        "to_machine": hook("input", -150, f"{to_many} drop"),
        "passing": hook("forward", -150, f"{to_many} {outward} drop"),
    }
    commands = [render_table_removal(node_did), _render_table(family, table_name, chains)]
    if not has_inet_fib:
        ipv6_chains = {"guest": ["ct direction reply accept", "drop"], "arriving": chains["arriving"]}
        commands.append(_render_table("ip6", table_name, ipv6_chains))
    return "\n".join(commands)


def _render_table(family: str, table_name: str, chains: Mapping[str, Sequence[str]]) -> str:
    body = (f"chain {name} {{\n" + "\n".join(rules) + "\n}" for name, rules in chains.items())
    return "\n".join([f"table {family} {table_name} {{", f"counter {COUNTER} {{ }}", *body, "}\n"])


def render_table_removal(node_did: str) -> str:
    """Return the commands that remove the table, whether it exists or not."""
    tables = (f"{family} {format_table_name(node_did)}" for family in ("inet", "ip", "ip6"))
    return "".join(f"table {table}\ndelete table {table}\n" for table in tables)
