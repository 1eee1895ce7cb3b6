"""Reads the state of a node's firewall, and the reach that its owner gives to somebody."""

from __future__ import annotations

from django.conf import settings

from capabilities.models import Identity
from node.firewall.rules.egress import Egress
from node.firewall.rules.policy import GUESTS, OWN, Rule, egress_for
from node.firewall.rules.standing import Standing, State
from node.models import FirewallRule, Node


def standing_of(node: Node) -> Standing:
    """Return the state of the node's firewall. Before its worker has told, the setting of this process counts."""
    document = node.firewall or ({} if settings.FIREWALL else {"state": State.OFF})
    return Standing.parse(document, accepted=bool(node.firewall_waived_by))


def rules_of(node: Node) -> dict[str, Rule]:
    """Return the rules of the node's owner by their subjects."""
    return {row.whom: row.rule for row in FirewallRule.objects.filter(node=node)}


def subject_of(owner: Identity) -> str:
    """Return the subject whose rule counts for the work of `owner`."""
    return owner.did if owner.kind == Identity.Kind.PEER else OWN


def egress_given(node: Node, owner: Identity) -> Egress:
    """Return the reach that the rules of a node give to the work of `owner`."""
    return egress_for(subject_of(owner), rules_of(node))


def open_to_guests() -> list[str]:
    """Return the names of this site's nodes on which the work of a new guest would have no firewall."""
    return [
        node.name
        for node in Node.objects.order_by("name")
        if standing_of(node).waived or not egress_for(GUESTS, rules_of(node)).guarded
    ]
