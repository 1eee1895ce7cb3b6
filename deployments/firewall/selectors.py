"""Tells a node's worker how far each deployment may reach."""

from collections.abc import Iterator, Sequence
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from itertools import starmap
from typing import Any, NamedTuple
from uuid import UUID

from django.conf import settings

from capabilities.selectors import get_site_context
from deployments.bids.services.bid_terms import resolve_public_hosts
from deployments.ensemble.model import NO_EGRESS, PUBLIC_EGRESS
from deployments.firewall.rules import (
    build_remote_openings,
    parse_advertised_ports,
    parse_machine_address,
    reroute_blocked_ports,
)
from deployments.models import Allocation, Deployment, Router
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.versions.selectors import find_readable_ensemble
from node.firewall.rules.policy import Egress, EgressRule, FirewallOpening, Reach, resolve_egress
from node.firewall.selectors import (
    get_firewall_status,
    is_local_interface_address,
    list_gateways,
    load_firewall_rules,
    resolve_host_cached,
    resolve_rule_subject,
)
from node.machines.services.ports import get_default_port_range
from node.models import Node, Peer

ACTIVE = Allocation.objects.exclude(status__in=ALLOCATION_TERMINAL)
ENVIRONMENT = "spec__execution__params__environment"


class _Instance(NamedTuple):
    """The columns that matter here. Each start reads them for the whole deployment."""

    node_id: UUID
    version_id: UUID
    ports: list[dict[str, Any]]
    environment: list[str] | None


def compute_deployment_egress(deployment: Deployment, node: Node) -> Egress:
    """Return the firewall of a deployment on the node for which this process works."""
    return _EgressResolver(node).resolve(deployment)


def adapt_environment_to_egress(
    egress: Egress, instance: Allocation, environment: Sequence[str]
) -> list[str]:
    """Return the variables of an instance, with addresses that it reaches from behind its firewall."""
    routed = Router.objects.filter(deployment=instance.deployment_id, node=instance.node_id)
    has_advertised_ports = egress.guarded and any(parse_advertised_ports(environment))
    return (
        reroute_blocked_ports(environment, egress, resolve_host_cached)
        if has_advertised_ports and routed.exists()
        else list(environment)
    )


def compute_node_egresses(node: Node) -> dict[str, Egress]:
    """Return the firewall of each deployment that has instances on the node for which this process works."""
    rows = Deployment.objects.filter(pk__in=ACTIVE.filter(node=node).values("deployment"))
    resolver = _EgressResolver(node)
    return {
        row.pk: resolver.resolve(row)
        for row in rows.select_related("owner").only("version", "owner__did", "owner__kind")
    }


class _EgressResolver:
    """Works out the firewalls on one node, and reads once what they have in common."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def resolve(self, deployment: Deployment) -> Egress:
        if not settings.FIREWALL:
            return Egress()
        active = ACTIVE.filter(deployment=deployment, node__site="").order_by("pk")
        rows = list(starmap(_Instance, active.values_list("node", "version", "ports", ENVIRONMENT)))
        # Instances of several versions share the network during an update, and the stricter one counts.
        versions = {row.version_id for row in rows if row.node_id == self._node.pk}
        requested = {
            ensemble.egress
            for ensemble in map(find_readable_ensemble, versions or [deployment.version_id])
            if ensemble
        }
        if NO_EGRESS in requested:
            egress = Egress(Reach.NOTHING)
        elif PUBLIC_EGRESS in requested:
            egress = resolve_egress(resolve_rule_subject(deployment.owner), self._rules, guarded=True)
        else:
            egress = resolve_egress(resolve_rule_subject(deployment.owner), self._rules)
            egress = Egress() if get_firewall_status(self._node).waived_by_owner else egress
        if not egress.guarded:
            return egress
        # The work of a guest account has no part on another site, whatever its variables claim.
        remote = [] if deployment.owner.is_guest_account else self._list_remote_openings(rows)
        openings = (*egress.openings, *self._iter_local_openings(rows), *remote)
        return Egress(egress.reach, tuple(dict.fromkeys(openings)))

    def _iter_local_openings(self, rows: Sequence[_Instance]) -> Iterator[FirewallOpening]:
        """Yield the ports that the ledger of this site has given to the deployment."""
        for row in rows:
            for port in row.ports:
                for address in self._list_listen_addresses(row.node_id, port.get("address", "")):
                    yield FirewallOpening(IPv4Network(address), port["public"], port["protocol"])

    def _list_listen_addresses(self, node_id: UUID, bound: str) -> list[IPv4Address]:
        """Return where a port listens. The ensemble names `bound`, which may be the address of any other machine."""
        if not bound:
            return self._own_addresses[node_id]
        address = parse_machine_address(bound)
        if address and (
            address in self._own_addresses[node_id]
            or (node_id == self._node.pk and is_local_interface_address(address))
        ):
            return [address]
        return []

    def _list_remote_openings(self, rows: Sequence[_Instance]) -> list[FirewallOpening]:
        advertised = [
            pair
            for row in rows
            if row.node_id == self._node.pk
            for pair in parse_advertised_ports(map(str, row.environment or ()))
        ]
        return (
            build_remote_openings(advertised, self._peer_addresses, get_default_port_range())
            if advertised
            else []
        )

    @cached_property
    def _rules(self) -> dict[str, EgressRule]:
        return load_firewall_rules(self._node)

    @cached_property
    def _own_addresses(self) -> dict[UUID, list[IPv4Address]]:
        """The addresses of each node of this site: the one that it has measured, and the one that the site tells."""
        nodes = list(Node.objects.only("hardware"))
        hosts = resolve_public_hosts(nodes)
        return {
            node.pk: sorted(
                set(
                    filter(
                        None,
                        map(
                            parse_machine_address,
                            (_get_measured_address(node), *resolve_host_cached(hosts[node.pk])),
                        ),
                    )
                )
            )
            for node in nodes
        }

    @cached_property
    def _peer_addresses(self) -> dict[str, IPv4Address]:
        """The addresses from which other sites have answered, by themselves and by the names that were dialled."""
        # A guest could answer for its site from a port that it has published here, and a connection that it opens
        # to this site's public address seems to come from the router.
        own = {
            address for node_addresses in self._own_addresses.values() for address in node_addresses
        } | list_gateways()
        peers = Peer.objects.filter(blocked_at=None).exclude(did__in=get_site_context().ended)
        addresses: dict[str, IPv4Address] = {}
        for host, source in peers.exclude(answered_from="").values_list("answered_as", "answered_from"):
            address = parse_machine_address(source)
            if address is not None and address not in own and not is_local_interface_address(address):
                addresses |= dict.fromkeys((host, source), address)
        return addresses


def _get_measured_address(node: Node) -> str:
    return str(node.hardware.get("address") or "")
