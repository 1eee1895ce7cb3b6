"""Writes the nftables rules of a router. They let packets pass only within a segment, and never to the machine.

The engine names interfaces as it likes, so the router puts the one in each bridge into a numbered group.
"""

from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from typing import Final

from deployments.networks.rules.wire import MTU
from workers.networks.rules.layout import Interface, RouterLayout, is_in_networks
from workers.networks.rules.names import DnsView

TUNNEL: Final = "wg0"
# A relayed datagram arrives at this port, because the relaying router does not know the receiver's own.
RELAYED_PORT: Final = 1023
OUTSIDE_GROUP: Final = 255
TCP_HEADERS: Final = 40
FROM_TUNNEL, TO_TUNNEL = f'iifname "{TUNNEL}"', f'oifname "{TUNNEL}"'
# The marks of packets that the router relays, and of those that it must not cut.
RELAYING, WHOLE = 1, 2
DNS: Final = "meta l4proto { tcp, udp } th dport 53"


def get_interface_group(layout: RouterLayout, interface: Interface) -> int:
    """Return the group of the interface in an interface's bridge."""
    return layout.interfaces.index(interface) + 1


def render_router_ruleset(layout: RouterLayout, views: Sequence[DnsView]) -> str:
    """Return a script that replaces the router's table in one transaction."""
    chains = (
        ("early", "filter hook prerouting priority -300; policy accept", _build_early_rules(layout)),
        ("target", "nat hook prerouting priority -100; policy accept", _build_dnat_rules(layout, views)),
        ("input", "filter hook input priority 0; policy drop", _build_input_rules(layout)),
        ("forward", "filter hook forward priority 0; policy drop", _build_forward_rules(layout)),
        ("output", "filter hook output priority 0; policy drop", _build_output_rules(layout)),
        ("sender", "nat hook postrouting priority 100; policy accept", _build_snat_rules(layout)),
        ("late", "filter hook postrouting priority 300; policy accept", _build_late_rules(layout)),
    )
    lines = ["table inet dms", "delete table inet dms", "table inet dms {"]
    for name, kind, rules in chains:
        lines += [f"  chain {name} {{", f"    type {kind};", *(f"    {rule}" for rule in rules), "  }"]
    return "\n".join([*lines, "}", ""])


def _format_set(members: Iterable[IPv4Address | IPv4Network]) -> str:
    return "{ " + ", ".join(map(str, collapse_addresses(map(IPv4Network, members)))) + " }"


def _list_bridged(layout: RouterLayout) -> list[tuple[int, Interface]]:
    return [
        (get_interface_group(layout, interface), interface)
        for interface in layout.interfaces
        if interface.bridge
    ]


def _list_ingress_matches(layout: RouterLayout, interface: Interface) -> list[str]:
    """Return the matches for packets of a segment: out of the tunnel, and out of its bridge."""
    ingresses = (
        [FROM_TUNNEL, f"iifgroup {get_interface_group(layout, interface)}"]
        if interface.bridge
        else [FROM_TUNNEL]
    )
    return [f"{ingress} ip saddr {interface.subnet}" for ingress in ingresses]


def _build_early_rules(layout: RouterLayout) -> Iterator[str]:
    for relay_path in layout.passages:
        yield (
            f"{FROM_TUNNEL} ip saddr {relay_path.sender} ip daddr "
            f"{layout.address} udp dport {relay_path.receiver_port} notrack "
            f"ip daddr set {relay_path.receiver} udp sport set {relay_path.sender_port} udp dport set {RELAYED_PORT} "
            f"meta mark set {RELAYING} accept"
        )
    if layout.address:
        own = f"{FROM_TUNNEL} ip daddr {layout.address} udp dport {RELAYED_PORT}"
        yield f"{own} notrack udp dport set {layout.place.port} accept"
    # The bridges have a larger MTU than the routes into the tunnel. If a sender forbids to cut a large datagram, the
    # first one to each address would be lost. So it passes whole, and its encrypted form is cut.
    yield f"meta l4proto != tcp ip frag-off 0x4000 ip length > {MTU} meta mark set {WHOLE}"


def _build_dnat_rules(layout: RouterLayout, views: Sequence[DnsView]) -> Iterator[str]:
    for interface in layout.interfaces:
        moved = ", ".join(
            f"{forward.old} : {forward.new}" for forward in layout.forwards if forward.old in interface.subnet
        )
        for entrance in _list_ingress_matches(layout, interface):
            for view in views:
                askers = [address for address in view.askers if address in interface.subnet]
                if askers or (not view.askers and view.scope.segments == (interface.key,)):
                    who = f"{entrance} ip saddr {_format_set(askers)}" if askers else entrance
                    yield f"{who} ip daddr {interface.address} {DNS} dnat ip to {interface.address}:{view.port}"
            if moved:
                yield f"{entrance} dnat ip to ip daddr map {{ {moved} }}"


def _build_input_rules(layout: RouterLayout) -> Iterator[str]:
    yield 'iifname "lo" accept'
    # WireGuard answers wherever a peer's datagram seems to come from. So it takes none out of a bridge.
    for ingress in (f"iifgroup {OUTSIDE_GROUP}", FROM_TUNNEL):
        yield f"{ingress} udp dport {layout.place.port} accept"
    yield "ct state established,related accept"
    yield f"{FROM_TUNNEL} icmp type echo-request accept"
    for interface in layout.interfaces:
        for entrance in _list_ingress_matches(layout, interface):
            yield f"{entrance} ip daddr {interface.address} ct status dnat accept"
            yield f"{entrance} ip daddr {interface.address} icmp type echo-request accept"


def _build_forward_rules(layout: RouterLayout) -> Iterator[str]:
    max_segment_size = MTU - TCP_HEADERS
    yield f"tcp flags syn tcp option maxseg size > {max_segment_size} tcp option maxseg size set {max_segment_size}"
    yield f"{FROM_TUNNEL} {TO_TUNNEL} meta mark {RELAYING} accept"
    clients = [network for peer in layout.peers if peer.address is None for network in peer.ranges]
    if clients:
        # A connected computer only gets replies. Otherwise the containers and their lenders would reach its ports.
        yield f"ip daddr {_format_set(clients)} ct state new,invalid,untracked drop"
    for number, interface in _list_bridged(layout):
        inside, reserved = (
            f"ip saddr {interface.subnet} ip daddr {interface.subnet}",
            _format_set(interface.reserved),
        )
        if not layout.host:
            yield f"ip saddr {reserved} drop"
        yield f"iifgroup {number} {TO_TUNNEL} {inside} accept"
        yield f"oifgroup {number} ip daddr {interface.subnet} ct state established,related ct direction reply accept"
        yield f"ip daddr {reserved} drop"
        yield f"{FROM_TUNNEL} oifgroup {number} {inside} ip daddr {_format_set(interface.ranges)} accept"
        yield f"iifgroup {number} oifgroup {number} {inside} ct status dnat accept"
    for interface in layout.interfaces:
        if here := [network for network in clients if network.subnet_of(interface.subnet)]:
            yield f"{FROM_TUNNEL} {TO_TUNNEL} ip saddr {_format_set(here)} ip daddr {interface.subnet} accept"
            yield f"{FROM_TUNNEL} {TO_TUNNEL} ip saddr {interface.subnet} ip daddr {_format_set(here)} accept"


def _build_output_rules(layout: RouterLayout) -> Iterator[str]:
    yield "icmp type redirect drop"
    yield f'oifname {{ "lo", "{TUNNEL}" }} accept'
    yield f"oifgroup {OUTSIDE_GROUP} udp sport {layout.place.port} accept"
    # The engine asks the machine's name servers from within the container.
    yield f"ct direction original {DNS} accept"
    for number, interface in _list_bridged(layout):
        yield f"oifgroup {number} ip daddr {interface.subnet} accept"


def _build_snat_rules(layout: RouterLayout) -> Iterator[str]:
    for number, interface in _list_bridged(layout):
        # Other machines accept only addresses of the share. Hooks and the machine itself have other ones.
        yield (
            f"iifgroup {number} {TO_TUNNEL} ip saddr != "
            f"{_format_set(interface.ranges)} snat ip to {interface.address}"
        )
        # A neighbour would answer past the router, from an address that the sender has not asked.
        if any(is_in_networks(forward.new, interface.ranges) for forward in layout.forwards):
            yield f"iifgroup {number} oifgroup {number} snat ip to {interface.address}"


def _build_late_rules(layout: RouterLayout) -> Iterator[str]:
    if layout.passages:
        yield f"{TO_TUNNEL} meta mark {RELAYING} udp dport {RELAYED_PORT} ip saddr set {layout.address}"
