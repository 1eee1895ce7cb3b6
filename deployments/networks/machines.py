"""Reads the machines on which a deployment has instances with addresses."""

from dataclasses import dataclass, field, replace
from datetime import datetime
from ipaddress import IPv4Address
from typing import Final
from uuid import UUID

from deployments.models import Deployment
from deployments.networks.rules.needs import MemberCandidate, iter_segment_needs, merge_segment_needs
from deployments.networks.rules.parties import NetworkParty, SegmentNeed
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.versions.selectors import find_readable_ensemble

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
