"""The queue of a site at one moment: whose turn it is, who waits for whom, and what the others may know about that."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, Self
from uuid import UUID

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.services import can_see_all_deployments
from deployments.models import Deployment
from deployments.placement.bids.services.predecessors import replaced_by
from deployments.placement.bids.services.rounds import own_nodes
from deployments.placement.queue.rules.backfill import Outlook, Waiting, look
from deployments.placement.queue.services.endings import endings
from deployments.placement.queue.services.holdings import holdings_on
from deployments.rules.demand import Demand, FreeCapacity, impossible
from deployments.rules.reasons import VOLUME_HERE
from node.machine.rules.hardware import UsageDocument
from node.machine.rules.resources import Resources
from node.machine.rules.succession import Claimant, LedgerHolder, Predecessors
from node.machine.services.ledger import NOBODY_AHEAD, QueueAhead, find_free_capacity
from node.models import Node
from node.pages.rules.formats import format_time_span

# Reasons with these checks are a lack of resources. Nobody knows when others pass, such as opening hours.
SHORTAGES: Final = ("cpu", "ram", "disk", "gpus", "ports", "machine.")
BEHIND: Final = "wait behind them in the queue (--queue)"


class Turns:
    """The turns of the deployments in `rows` on the nodes of this site.

    `lost`: those that would not fit even on one of the empty nodes. `of_node`: the outlook of each node that accepts
    work, by its id; `free`: what is free there now.
    """

    def __init__(
        self, nodes: Mapping[UUID, FreeCapacity], site: Sequence[Node], rows: Sequence[Deployment]
    ) -> None:
        now = timezone.now()
        open_nodes = [node for node in site if node.pk in nodes]
        self.rows = {row.pk: row for row in rows}
        self.free = nodes
        holdings = holdings_on(open_nodes, now)
        ends = endings(holdings, now)
        self.of_node = {
            node.pk: Outlook(
                nodes[node.pk],
                ends[node.pk],
                now=now.timestamp(),
                patience_s=NUMBERS.queue_patience_s,
            )
            for node in open_nodes
        }
        queue = []
        self.lost = []
        too_small: dict[Demand, set[int]] = {}  # many want the same
        for row in rows:
            demand = Demand.parse(row.demand)
            if demand not in too_small:
                too_small[demand] = {
                    number
                    for number, node in enumerate(open_nodes)
                    if impossible(nodes[node.pk].view, demand)
                }
            small = too_small[demand]
            if len(small) == len(open_nodes):
                self.lost.append(row.pk)
                continue
            # Nothing is kept for deployments where they cannot run.
            barred = {
                number for number, node in enumerate(open_nodes) if not demand.executors <= executors_of(node)
            }
            refusing = {
                reason["peer"]
                for reason in row.reasons
                if not reason["check"].startswith((*SHORTAGES, VOLUME_HERE))
            }
            held = {
                number
                for number, node in enumerate(open_nodes)
                if node.name in refusing or nodes[node.pk].awaits_unavailable_gpu(demand)
            }
            waited_s = (now - (row.queued_at or now)).total_seconds()
            claimant = Claimant(LedgerHolder(row.owner_id, row.pk), Predecessors(frozenset(replaced_by(row))))
            less = {
                number: nodes[node.pk].still_needed(demand, *lent)
                for number, node in enumerate(open_nodes)
                if (lent := holdings[node.pk].lent_to(claimant))
            }
            queue.append(Waiting(row.pk, demand, waited_s, frozenset(small | barred), frozenset(held), less))
        found = look(list(self.of_node.values()), queue, planned_max=NUMBERS.queue_planned_max)
        self.found = {key: turn for key, (_, turn) in found.items()}
        self.nodes = {key: open_nodes[number] for key, (number, _) in found.items()}
        self._seeing: dict[int, bool] = {}

    @classmethod
    def of(cls, node: Node, keys: Sequence[str], usage: UsageDocument | None) -> Self | None:
        """Return the turns of the queued deployments with these keys, in this order.

        `usage` was measured on `node`; for the other nodes of the site the last sample counts. Return None if nobody
        waits or no node accepts work.
        """
        if not keys:
            return None
        fields = (
            "name",
            "owner",
            "team_id",
            "demand",
            "queued_at",
            "reason",
            "reasons",
            "predecessors",
            "running_at",
        )
        first = keys[: NUMBERS.queue_scan_max]
        rows = Deployment.objects.filter(pk__in=first).select_related("owner").only(*fields)
        found = {row.pk: row for row in rows}
        site = [node, *(one for one in own_nodes() if one.pk != node.pk)]
        free = {one.pk: find_free_capacity(one, usage if one.pk == node.pk else None) for one in site}
        capacities = {key: FreeCapacity(*parts) for key, parts in free.items() if parts is not None}
        if not found or not capacities:
            return None
        return cls(capacities, site, [found[key] for key in first if key in found])

    def whom(self, ahead: Sequence[str], reader: Identity | None, team_id: int | None = None) -> str:
        """Return for whom resources are kept, and what the first of them waits for.

        `reader` gets only the names of deployments that they may see; None is another site. If the text is for a
        deployment of a team, all its members read it.
        """
        if not ahead:
            return ""
        row, turn = self.rows[ahead[0]], self.found[ahead[0]]
        needed = " and ".join(dict.fromkeys(reason.needed for reason in turn.missing))
        name = (
            row.name if reader and self._may_see(row, reader, team_id) else "another deployment in the queue"
        )
        more = f", and for {len(ahead) - 1} more" if len(ahead) > 1 else ""
        return f"{name}, which {f'waits for {needed}' if needed else 'comes first'}{more}"

    def _may_see(self, row: Deployment, reader: Identity, team_id: int | None) -> bool:
        if team_id is not None:
            return row.team_id == team_id
        if row.owner_id == reader.pk:
            return True
        if reader.pk not in self._seeing:
            self._seeing[reader.pk] = can_see_all_deployments(reader)
        return self._seeing[reader.pk]

    def hint(self, outlook: Outlook, demand: Demand) -> str:
        """Return how a deployment can start on a node although others come first there."""
        most_s = outlook.passes_s()
        if most_s < 60 or (demand.lasts_s or most_s + 1) <= most_s or outlook.room(most_s).lacks(demand):
            return BEHIND
        return f"let it end within {format_time_span(most_s)} (max_runtime) to start now, or {BEHIND}"

    def ahead(
        self, node_id: UUID, demand: Demand, reader: Identity | None, team_id: int | None
    ) -> QueueAhead:
        """Return who comes before a deployment with this demand on a node, and what is kept for them there."""
        outlook = self.of_node.get(node_id)
        if outlook is None:
            return NOBODY_AHEAD
        first, left = outlook.ahead(demand.lasts_s), outlook.room(demand.lasts_s)
        free = self.free[node_id]
        kept, ports = free.beyond(left), left.taken - free.taken
        if kept == Resources() and not ports:
            return NOBODY_AHEAD
        return QueueAhead(
            len(first), kept, ports, self.whom(first, reader, team_id), self.hint(outlook, demand)
        )


def executors_of(node: Node) -> frozenset[str]:
    """Return the node's executors that are available now; no resources are kept for deployments that need others."""
    return frozenset(name for name, state in node.executors.items() if state.get("available"))
