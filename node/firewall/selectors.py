"""Reads the state of a node's firewall, and the reach that its owner gives to somebody."""

from django.conf import settings

from capabilities.models import Identity
from node.firewall.rules.egress import Egress, Reach
from node.firewall.rules.policy import GUESTS, OWN, EgressRule, GuestReach, resolve_egress
from node.firewall.rules.standing import FirewallStatus, State
from node.models import FirewallRule, Node


def get_firewall_status(node: Node) -> FirewallStatus:
    """Return the state of the node's firewall. Before its worker has told, the setting of this process counts."""
    document = node.firewall or ({} if settings.FIREWALL else {"state": State.OFF})
    return FirewallStatus.parse(document, accepted=bool(node.firewall_waived_by))


def load_firewall_rules(node: Node) -> dict[str, EgressRule]:
    """Return the rules of the node's owner by their subjects."""
    return {row.whom: row.rule for row in FirewallRule.objects.filter(node=node)}


def resolve_rule_subject(owner: Identity) -> str:
    """Return the subject whose rule counts for the work of `owner`."""
    return owner.did if owner.kind == Identity.Kind.PEER else OWN


def resolve_owner_egress(node: Node, owner: Identity) -> Egress:
    """Return the reach that the rules of a node give to the work of `owner`."""
    return resolve_egress(resolve_rule_subject(owner), load_firewall_rules(node))


def compute_default_guest_reach() -> GuestReach:
    """Return how far the work of a site without a rule of its own would reach on the nodes of this site."""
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
