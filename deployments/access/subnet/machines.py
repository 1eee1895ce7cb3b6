"""Reads the machines on which a deployment has instances with addresses."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import datetime
from ipaddress import IPv4Address
from typing import Final
from uuid import UUID

from deployments.access.subnet.rules.needs import Candidate, needs_of, summed
from deployments.access.subnet.rules.parties import Need, Party
from deployments.lifecycle.version.selectors import readable
from deployments.models import Deployment
from deployments.rules.states import ALLOCATION_TERMINAL, Desired

COLUMNS: Final = (
    "name", "dns_name", "ensemble_node", "version_id", "status", "desired", "attempt", "desired_attempt",
    "execution_id", "created_at", "node_id", "node__peer_id", "node__name", "node__site", "node__router_engine",
    "node__lost_at",
)  # fmt: skip


@dataclass(slots=True)
class Machine:
    """A node with the instances that need a network there."""

    node_id: UUID
    site: str
    candidate: Candidate
    away: bool = False
    needs: list[Need] = field(default_factory=list)
    ensemble_nodes: set[str] = field(default_factory=set)
    live: bool = False
    resuming: bool = False  # an instance has ended, and somebody has asked to start it again
    begun: bool = False
    # Since then its newest instance has only held room.
    holds_since: datetime | None = None

    @property
    def party(self) -> Party:
        """The machine as a plan sees it."""
        return Party(
            id=self.candidate.id,
            name=self.candidate.name,
            needs=summed(self.needs),
            begun=self.begun,
            idle=not self.live,
            away=self.away,
            holding=self.holds_since is not None,
        )


def machines_of(deployment: Deployment) -> dict[str, Machine]:
    """Return the machines by their peer ids, also those whose instances have ended and may start again."""
    rows = deployment.instances.exclude(desired=Desired.RETIRE, status__in=ALLOCATION_TERMINAL)
    found: dict[str, Machine] = {}
    claimed: set[IPv4Address] = set()
    listed = rows.order_by("round", "pk").values_list(*COLUMNS, named=True)
    # A fixed address stays with the instance that has it until that has ended.
    for row in sorted(listed, key=lambda row: row.status in ALLOCATION_TERMINAL):
        ensemble = readable(row.version_id)
        spec = ensemble.allocations.get(row.name) if ensemble else None
        if not (needs := list(needs_of(spec, row.dns_name)) if spec else []):
            continue
        candidate = Candidate(row.node__peer_id, row.node__name, row.node__router_engine)
        new = Machine(row.node_id, row.node__site, candidate, away=row.node__lost_at is not None)
        machine = found.setdefault(candidate.id, new)
        machine.needs += [replace(one, fixed=one.fixed - claimed) for one in needs]
        claimed.update(*(one.fixed for one in needs))
        machine.ensemble_nodes.add(row.ensemble_node)
        live = row.status not in ALLOCATION_TERMINAL
        machine.live |= live
        machine.resuming |= row.desired == Desired.RUN and row.desired_attempt > row.attempt
        machine.begun |= bool(row.execution_id) or (live and row.desired != Desired.HOLD)
        if live and row.desired == Desired.HOLD:
            machine.holds_since = row.created_at
    return found
