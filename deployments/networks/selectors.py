"""Reads who takes part in a private network, and predicts whether it would span home routers.

Sites connect through such routers with iroh, but private networks use WireGuard, which needs one reachable machine.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from ipaddress import IPv4Address
from typing import Final
from uuid import UUID

from django.db.models import QuerySet

from capabilities.models import Identity
from capabilities.rules.hosts import is_loopback_host, is_public
from deployments.addresses.rules import PUBLISH
from deployments.bids.services.bid_terms import resolve_public_hosts
from deployments.ensemble.problems import Problem
from deployments.models import Deployment, SubnetClient
from deployments.networks.rules.parties import (
    MemberCandidate,
    NetworkParty,
    SegmentNeed,
    iter_segment_needs,
    merge_segment_needs,
)
from deployments.rules.machines import build_home_routers_warning
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.selectors import describe_access_denial
from deployments.versions.selectors import find_readable_ensemble
from node.models import Peer
from node.selectors import get_own_site_name, host_node

COLUMNS: Final = (
    "name", "dns_name", "ensemble_node", "version_id", "status", "desired", "attempt", "desired_attempt",
    "execution_id", "created_at", "node_id", "node__peer_id", "node__name", "node__site", "node__router_engine",
    "node__lost_at",
)  # fmt: skip


@dataclass(slots=True)
class SubnetMachine:
    """A node with the instances that need a network there."""

    node_id: UUID
    site: str
    candidate: MemberCandidate
    away: bool = False
    needs: list[SegmentNeed] = field(default_factory=list)
    ensemble_nodes: set[str] = field(default_factory=set)
    live: bool = False
    resuming: bool = False  # an instance has ended, and somebody has asked to start it again
    begun: bool = False
    # Since then its newest instance has only held room.
    holds_since: datetime | None = None

    @property
    def party(self) -> NetworkParty:
        """The machine as a plan sees it."""
        return NetworkParty(
            id=self.candidate.id,
            name=self.candidate.name,
            needs=merge_segment_needs(self.needs),
            begun=self.begun,
            idle=not self.live,
            away=self.away,
            holding=self.holds_since is not None,
        )


def load_subnet_machines(deployment: Deployment) -> dict[str, SubnetMachine]:
    """Return the machines by their peer ids, also those whose instances have ended and may start again."""
    rows = deployment.instances.exclude(desired=Desired.RETIRE, status__in=ALLOCATION_TERMINAL)
    machines: dict[str, SubnetMachine] = {}
    claimed: set[IPv4Address] = set()
    instances = rows.order_by("round", "pk").values_list(*COLUMNS, named=True)
    # A fixed address stays with the instance that has it until that has ended.
    for row in sorted(instances, key=lambda row: row.status in ALLOCATION_TERMINAL):
        ensemble = find_readable_ensemble(row.version_id)
        spec = ensemble.allocations.get(row.name) if ensemble else None
        if not (needs := list(iter_segment_needs(spec, row.dns_name)) if spec else []):
            continue
        candidate = MemberCandidate(row.node__peer_id, row.node__name, row.node__router_engine)
        new = SubnetMachine(row.node_id, row.node__site, candidate, away=row.node__lost_at is not None)
        machine = machines.setdefault(candidate.id, new)
        machine.needs += [replace(need, fixed=need.fixed - claimed) for need in needs]
        claimed.update(*(need.fixed for need in needs))
        machine.ensemble_nodes.add(row.ensemble_node)
        live = row.status not in ALLOCATION_TERMINAL
        machine.live |= live
        machine.resuming |= row.desired == Desired.RUN and row.desired_attempt > row.attempt
        machine.begun |= bool(row.execution_id) or (live and row.desired != Desired.HOLD)
        if live and row.desired == Desired.HOLD:
            machine.holds_since = row.created_at
    return machines


@dataclass(frozen=True, slots=True)
class ExtraMembers:
    """The further members of a network. With any of them, the orchestrator's node is a member, too."""

    # The orchestrator's machine itself reaches the allocations: `subnet.join`.
    host: bool
    # The public key of each client, by its member id. Clients reach the others through the orchestrator's node.
    clients: Mapping[str, str]

    def __bool__(self) -> bool:
        return self.host or bool(self.clients)


def load_extra_members(deployment: Deployment) -> ExtraMembers:
    """Return the further members of a deployment's network. A job of another site has none here."""
    if deployment.site:
        return ExtraMembers(host=False, clients={})
    ensemble = find_readable_ensemble(deployment.version_id)
    clients = {row.member_id: row.public_key for row in SubnetClient.objects.filter(deployment=deployment)}
    return ExtraMembers(host=bool(ensemble and ensemble.subnet_join), clients=clients)


def list_visible_subnet_clients(identity: Identity, deployment: Deployment) -> QuerySet[SubnetClient]:
    """Return the clients that a person may list and end: their own, or all if they manage the deployment."""
    rows = SubnetClient.objects.select_related("identity").filter(deployment=deployment)
    return rows.filter(identity=identity) if describe_access_denial(identity, deployment, PUBLISH) else rows


def find_sites_behind_routers() -> dict[str, str]:
    """Return the names of the sites that this one reaches only through its iroh endpoint, by DID."""
    peers = Peer.objects.filter(blocked_at=None).exclude(endpoint_key="")
    return {peer.did: str(peer) for peer in peers if peer.way == "iroh"}


def list_home_router_warnings(sites: Collection[str], machine_hosts: Iterable[str] = ()) -> list[Problem]:
    """Return a warning if a network spans `sites`, and none of its machines is known to be reachable.

    `sites` are DIDs, with an empty one for this site. `machine_hosts` are the addresses in the bids.
    """
    if len(sites) < 2:
        return []
    names = find_sites_behind_routers() | {"": get_own_site_name()}
    if any(site not in names for site in sites):
        return []
    # The site's own machine can relay for the others, even if it runs nothing.
    own_hosts = resolve_public_hosts([host_node()]).values()
    if any(map(_is_public_host, (*machine_hosts, *own_hosts))):
        return []
    return [build_home_routers_warning(sorted(names[site] for site in sites))]


def _is_public_host(host: str) -> bool:
    try:
        return is_public(host)
    except ValueError:
        return "." in host and not (is_loopback_host(host) or host.endswith((".local", ".lan", ".home.arpa")))
