"""The queue of a site at one moment: whose turn it is, and who waits for whom."""

from collections.abc import Mapping, Sequence
from typing import Final, Self
from uuid import UUID

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.snapshot import cache_reads, group_reads
from deployments.bids.services.predecessors import list_pending_predecessors
from deployments.bids.services.rounds import list_local_nodes
from deployments.models import Deployment
from deployments.queue.rules.backfill import CapacityForecast, QueuedDemand, schedule_queue
from deployments.queue.services.endings import forecast_releases
from deployments.queue.services.holdings import load_holdings
from deployments.rules.demand import Demand, FreeCapacity, exceeds_total_capacity
from deployments.rules.reasons import RESULTS_STORE, VOLUME_HERE
from node.machines.rules.hardware import UsageDocument
from node.machines.rules.resources import Resources
from node.machines.rules.succession import Claimant, LedgerHolder, Predecessors
from node.machines.services.ledger import NOBODY_AHEAD, QueueAhead, find_free_capacity
from node.models import Node
from node.pages.rules.formats import format_time_span

# Reasons with these checks are a lack of resources. Nobody knows when others pass, such as opening hours.
SHORTAGES: Final = ("cpu", "ram", "disk", "gpus", "ports", "machine.")
BEHIND: Final = "wait behind them in the queue (--queue)"


class QueueSnapshot:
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
        holdings = load_holdings(open_nodes, now)
        ends = forecast_releases(holdings, now)
        self.of_node = {
            node.pk: CapacityForecast(
                nodes[node.pk],
                ends[node.pk],
                now=now.timestamp(),
                starvation_s=NUMBERS.queue_patience_s,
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
                    if exceeds_total_capacity(nodes[node.pk].view, demand)
                }
            small = too_small[demand]
            if len(small) == len(open_nodes):
                self.lost.append(row.pk)
                continue
            # Nothing is kept for deployments where they cannot run.
            barred = {
                number
                for number, node in enumerate(open_nodes)
                if not demand.executors <= list_available_executors(node)
            }
            refusing = {
                reason["peer"]
                for reason in row.reasons
                if not reason["check"].startswith((*SHORTAGES, VOLUME_HERE))
            }
            awaits_owner = any(reason["check"] == RESULTS_STORE for reason in row.reasons)
            held = {
                number
                for number, node in enumerate(open_nodes)
                if awaits_owner or node.name in refusing or nodes[node.pk].awaits_unavailable_gpu(demand)
            }
            waited_s = (now - (row.queued_at or now)).total_seconds()
            claimant = Claimant(
                LedgerHolder(row.owner_id, row.pk), Predecessors(frozenset(list_pending_predecessors(row)))
            )
            less = {
                number: nodes[node.pk].compute_remaining_demand(demand, *lent)
                for number, node in enumerate(open_nodes)
                if (lent := holdings[node.pk].find_lent_resources(claimant))
            }
            queue.append(
                QueuedDemand(row.pk, demand, waited_s, frozenset(small | barred), frozenset(held), less)
            )
        schedule = schedule_queue(list(self.of_node.values()), queue, planned_max=NUMBERS.queue_planned_max)
        self.found = {key: turn for key, (_, turn) in schedule.items()}
        self.nodes = {key: open_nodes[number] for key, (number, _) in schedule.items()}

    @classmethod
    def from_queue(cls, node: Node, keys: Sequence[str], usage: UsageDocument | None) -> Self | None:
        """Return the turns of the queued deployments with these keys, in this order.

        `usage` was measured on `node`; for the other nodes of the site the last sample counts. Return None if nobody
        waits or no node accepts work.
        """
        if not keys:
            return None
        fields = (
            "owner",
            "demand",
            "queued_at",
            "reason",
            "reason_code",
            "reason_fields",
            "reasons",
            "predecessors",
            "running_at",
        )
        first = keys[: NUMBERS.queue_scan_max]
        rows = Deployment.objects.filter(pk__in=first).only(*fields)
        rows_by_key = {row.pk: row for row in rows}
        site = [node, *(site_node for site_node in list_local_nodes() if site_node.pk != node.pk)]
        with cache_reads():
            group_reads(site)
            free = {
                site_node.pk: find_free_capacity(site_node, usage if site_node.pk == node.pk else None)
                for site_node in site
            }
        capacities = {key: FreeCapacity(*parts) for key, parts in free.items() if parts is not None}
        if not rows_by_key or not capacities:
            return None
        return cls(capacities, site, [rows_by_key[key] for key in first if key in rows_by_key])

    def describe_ahead(self, ahead: Sequence[str]) -> str:
        """Return for how many deployments resources are kept, and what the first of them waits for.

        The text has no names: it is stored, and sharing or a new team gives it other readers later. The list of the
        queue has the names that each reader may see.
        """
        if not ahead:
            return ""
        needed = " and ".join(dict.fromkeys(reason.needed for reason in self.found[ahead[0]].missing))
        more = f", and for {len(ahead) - 1} more" if len(ahead) > 1 else ""
        return f"another deployment in the queue, which {f'waits for {needed}' if needed else 'comes first'}{more}"

    def suggest_backfill(self, forecast: CapacityForecast, demand: Demand) -> str:
        """Return how a deployment can start on a node although others come first there."""
        window_s = forecast.compute_backfill_window_s()
        if (
            window_s < 60
            or (demand.lasts_s or window_s + 1) <= window_s
            or forecast.compute_capacity(window_s).list_shortages(demand)
        ):
            return BEHIND
        return f"let it end within {format_time_span(window_s)} (max_runtime) to start now, or {BEHIND}"

    def compute_ahead(self, node_id: UUID, demand: Demand) -> QueueAhead:
        """Return who comes before a deployment with this demand on a node, and what is kept for them there."""
        forecast = self.of_node.get(node_id)
        if forecast is None:
            return NOBODY_AHEAD
        first, left = forecast.list_ahead(demand.lasts_s), forecast.compute_capacity(demand.lasts_s)
        free = self.free[node_id]
        kept, ports = free.compute_surplus(left), left.taken - free.taken
        if kept == Resources() and not ports:
            return NOBODY_AHEAD
        return QueueAhead(
            len(first),
            kept,
            ports,
            self.describe_ahead(first),
            self.suggest_backfill(forecast, demand),
        )


def list_available_executors(node: Node) -> frozenset[str]:
    """Return the node's executors that are available now; no resources are kept for deployments that need others."""
    return frozenset(name for name, state in node.executors.items() if state.get("available"))
