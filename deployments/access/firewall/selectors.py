"""Tells a node's worker how far each deployment may reach."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from itertools import starmap
from typing import Any, NamedTuple
from uuid import UUID

from django.conf import settings

from capabilities.selectors import get_site_context
from deployments.access.firewall.rules import detoured, machine_address, told_openings, told_ports
from deployments.lifecycle.version.selectors import readable
from deployments.models import Allocation, Deployment, Router
from deployments.placement.bids.services.bid_terms import hosts_of
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.spec.ensemble.model import NO_EGRESS, PUBLIC_EGRESS
from node.firewall.addresses import is_local_interface_address, list_gateways, resolve_host_cached
from node.firewall.rules.egress import Egress, FirewallOpening, Reach
from node.firewall.rules.policy import EgressRule, resolve_egress
from node.firewall.selectors import get_firewall_status, load_firewall_rules, resolve_rule_subject
from node.machine.services.ports import get_default_port_range
from node.models import Node, Peer

ACTIVE = Allocation.objects.exclude(status__in=ALLOCATION_TERMINAL)
ENVIRONMENT = "spec__execution__params__environment"


class _Instance(NamedTuple):
    """The columns that matter here. Each start reads them for the whole deployment."""

    node_id: UUID
    version_id: UUID
    ports: list[dict[str, Any]]
    environment: list[str] | None


def egress_of(deployment: Deployment, node: Node) -> Egress:
    """Return the firewall of a deployment on the node for which this process works."""
    return _Reaches(node).of(deployment)


def environment_behind(egress: Egress, instance: Allocation, environment: Sequence[str]) -> list[str]:
    """Return the variables of an instance, with addresses that it reaches from behind its firewall."""
    routed = Router.objects.filter(deployment=instance.deployment_id, node=instance.node_id)
    told = egress.guarded and any(told_ports(environment))
    return (
        detoured(environment, egress, resolve_host_cached) if told and routed.exists() else list(environment)
    )


def running_on(node: Node) -> dict[str, Egress]:
    """Return the firewall of each deployment that has instances on the node for which this process works."""
    rows = Deployment.objects.filter(pk__in=ACTIVE.filter(node=node).values("deployment"))
    reaches = _Reaches(node)
    return {
        row.pk: reaches.of(row)
        for row in rows.select_related("owner").only("version", "owner__did", "owner__kind")
    }


class _Reaches:
    """Works out the firewalls on one node, and reads once what they have in common."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def of(self, deployment: Deployment) -> Egress:
        if not settings.FIREWALL:
            return Egress()
        active = ACTIVE.filter(deployment=deployment, node__site="").order_by("pk")
        rows = list(starmap(_Instance, active.values_list("node", "version", "ports", ENVIRONMENT)))
        # Instances of several versions share the network during an update, and the stricter one counts.
        versions = {row.version_id for row in rows if row.node_id == self._node.pk}
        asked = {one.egress for one in map(readable, versions or [deployment.version_id]) if one}
        if NO_EGRESS in asked:
            given = Egress(Reach.NOTHING)
        elif PUBLIC_EGRESS in asked:
            given = resolve_egress(resolve_rule_subject(deployment.owner), self._rules, guarded=True)
        else:
            given = resolve_egress(resolve_rule_subject(deployment.owner), self._rules)
            given = Egress() if get_firewall_status(self._node).waived_by_owner else given
        if not given.guarded:
            return given
        openings = (*given.openings, *self._on_this_site(rows), *self._on_other_sites(rows))
        return Egress(given.reach, tuple(dict.fromkeys(openings)))

    def _on_this_site(self, rows: Sequence[_Instance]) -> Iterator[FirewallOpening]:
        """Yield the ports that the ledger of this site has given to the deployment."""
        for row in rows:
            for port in row.ports:
                for address in self._listening(row.node_id, port.get("address", "")):
                    yield FirewallOpening(IPv4Network(address), port["public"], port["protocol"])

    def _listening(self, node_id: UUID, bound: str) -> list[IPv4Address]:
        """Return where a port listens. The ensemble names `bound`, which may be the address of any other machine."""
        if not bound:
            return self._own[node_id]
        address = machine_address(bound)
        if address and (
            address in self._own[node_id]
            or (node_id == self._node.pk and is_local_interface_address(address))
        ):
            return [address]
        return []

    def _on_other_sites(self, rows: Sequence[_Instance]) -> list[FirewallOpening]:
        told = [
            pair
            for row in rows
            if row.node_id == self._node.pk
            for pair in told_ports(map(str, row.environment or ()))
        ]
        return told_openings(told, self._pooled, get_default_port_range()) if told else []

    @cached_property
    def _rules(self) -> dict[str, EgressRule]:
        return load_firewall_rules(self._node)

    @cached_property
    def _own(self) -> dict[UUID, list[IPv4Address]]:
        """The addresses of each node of this site: the one that it has measured, and the one that the site tells."""
        nodes = list(Node.objects.only("hardware"))
        hosts = hosts_of(nodes)
        return {
            node.pk: sorted(
                set(
                    filter(
                        None, map(machine_address, (_measured(node), *resolve_host_cached(hosts[node.pk])))
                    )
                )
            )
            for node in nodes
        }

    @cached_property
    def _pooled(self) -> dict[str, IPv4Address]:
        """The addresses from which other sites have answered, by themselves and by the names that were dialled."""
        # A guest could answer for its site from a port that it has published here, and a connection that it opens
        # to this site's public address seems to come from the router.
        own = {address for listed in self._own.values() for address in listed} | list_gateways()
        peers = Peer.objects.filter(blocked_at=None).exclude(did__in=get_site_context().ended)
        found: dict[str, IPv4Address] = {}
        for host, source in peers.exclude(answered_from="").values_list("answered_as", "answered_from"):
            address = machine_address(source)
            if address is not None and address not in own and not is_local_interface_address(address):
                found |= dict.fromkeys((host, source), address)
        return found


def _measured(node: Node) -> str:
    return str(node.hardware.get("address") or "")
