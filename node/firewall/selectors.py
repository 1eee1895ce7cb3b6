"""Reads the state of a node's firewall, and the reach that its owner gives to somebody."""

from __future__ import annotations

from django.conf import settings

from capabilities.models import Identity
from node.firewall.rules.egress import Egress, Reach
from node.firewall.rules.policy import GUESTS, OWN, Guests, Rule, egress_for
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


def new_guests() -> Guests:
    """Return how far the work of a site without a rule of its own would reach on the nodes of this site."""
    found = {
        node.name: Egress() if standing.waived else egress_for(GUESTS, rules_of(node))
        for node, standing in standings()
    }
    return Guests(
        open=tuple(name for name, one in found.items() if not one.guarded),
        internet=any(one.reach is Reach.INTERNET for one in found.values()),
        allowed=any(one.openings for one in found.values()),
    )


def standings() -> list[tuple[Node, Standing]]:
    """Return the nodes of this site, each with the state of its firewall."""
    nodes = Node.objects.order_by("name").only("name", "executors", "firewall", "firewall_waived_by")
    return [(node, standing_of(node)) for node in nodes]
