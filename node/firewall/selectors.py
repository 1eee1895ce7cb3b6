"""Reads the state of a node's firewall, the reach that its owner gives, and the addresses of this machine."""

import socket
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from typing import Final

import psutil
from django.conf import settings
from django.core.cache import cache

from capabilities.models import Identity
from node.firewall.rules.policy import GUESTS, OWN, Egress, EgressRule, GuestReach, Reach, resolve_egress
from node.firewall.rules.standing import FirewallStatus, State
from node.models import FirewallRule, Node

KEPT_S: Final = 300
ROUTES: Final = Path("/proc/thread-self/net/route")


def get_firewall_status(node: Node) -> FirewallStatus:
    """Return the state of the node's firewall. Before its worker has told, the setting of this process counts."""
    document = node.firewall or ({} if settings.FIREWALL else {"state": State.OFF})
    return FirewallStatus.parse(document, accepted=bool(node.firewall_waived_by))


def load_firewall_rules(node: Node) -> dict[str, EgressRule]:
    """Return the rules of the node's owner by their subjects."""
    return {row.whom: row.rule for row in FirewallRule.objects.filter(node=node)}


def resolve_rule_subject(owner: Identity) -> str:
    """Return the subject whose rule counts for the work of `owner`."""
    return owner.did if owner.is_guest else OWN


def resolve_owner_egress(node: Node, owner: Identity) -> Egress:
    """Return the reach that the rules of a node give to the work of `owner`."""
    return resolve_egress(resolve_rule_subject(owner), load_firewall_rules(node))


def compute_default_guest_reach() -> GuestReach:
    """Return how far the work of a guest without a rule of its own would reach on the nodes of this site."""
    egress_by_node = {
        node.name: Egress() if status.waived else resolve_egress(GUESTS, load_firewall_rules(node))
        for node, status in list_firewall_statuses()
    }
    return GuestReach(
        open=tuple(name for name, egress in egress_by_node.items() if not egress.guarded),
        internet=any(egress.reach is Reach.INTERNET for egress in egress_by_node.values()),
        allowed=any(egress.openings for egress in egress_by_node.values()),
    )


def list_firewall_statuses() -> list[tuple[Node, FirewallStatus]]:
    """Return the nodes of this site, each with the state of its firewall."""
    nodes = Node.objects.order_by("name").only("name", "executors", "firewall", "firewall_waived_by")
    return [(node, get_firewall_status(node)) for node in nodes]


def is_local_interface_address(address: IPv4Address) -> bool:
    """Say whether an interface of this machine has the address."""
    return any(
        entry.address == str(address) for entries in psutil.net_if_addrs().values() for entry in entries
    )


def list_gateways() -> set[IPv4Address]:
    """Return the gateways in this machine's table of routes."""
    try:
        lines = ROUTES.read_text().splitlines()[1:]
    except OSError:
        return set()
    return {IPv4Address(socket.ntohl(number)) for line in lines if (number := int(line.split()[2], 16))}


def resolve_host_cached(host: str) -> list[str]:
    """Return the IPv4 addresses of a host; none if its name does not resolve. A start seldom waits for the lookup."""
    try:
        return [str(ip_address(host))]
    except ValueError:
        return (
            list(cache.get_or_set(f"firewall.host.{host}", lambda: _resolve_host(host), KEPT_S) or ())
            if host
            else []
        )


def _resolve_host(host: str) -> list[str]:
    try:
        return socket.gethostbyname_ex(host)[2]
    except OSError, UnicodeError:
        return []
