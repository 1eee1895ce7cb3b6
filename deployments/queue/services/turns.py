"""The queue of a site at one moment: who holds resources until when, whose turn it is, and who waits for whom."""

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Final, Self
from uuid import UUID

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.snapshot import cache_reads, group_reads
from deployments.bids.services.predecessors import list_pending_predecessors
from deployments.bids.services.rounds import list_local_nodes
from deployments.models import Allocation, Deployment
from deployments.queue.rules import CapacityForecast, ExpectedRelease, QueuedDemand, schedule_queue
from deployments.rules import states
from deployments.rules.demand import LASTS, Demand, FreeCapacity, exceeds_total_capacity
from deployments.rules.reasons import RESULTS_STORE, VOLUME_HERE
from node.machines.rules.hardware import UsageDocument
from node.machines.rules.resources import Resources
from node.machines.rules.succession import (
    Claimant,
    LedgerAccount,
    LedgerEntry,
    LedgerHolder,
    Predecessors,
    compute_resource_excess,
)
from node.machines.services.balance import build_ledger_account
from node.machines.services.ledger import NOBODY_AHEAD, QueueAhead, find_free_capacity
from node.models import Node, PortReservation, Reservation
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


@dataclass(frozen=True, slots=True)
class Holdings:
    """The lines of one node. `ports` and `expiries` are by allocation."""

    account: LedgerAccount
    ports: Mapping[str, set[int]]
    expiries: Mapping[str, datetime | None]

    def without(self, holders: Collection[LedgerHolder]) -> Holdings:
        """Return the holdings once these deployments have ended."""
        return replace(self, account=self.account.without_holders(holders))

    def compute_freed(self, holders: Collection[LedgerHolder]) -> tuple[Resources, frozenset[int]]:
        """Return the amount and the ports that become free when these deployments end: not what others inherit."""
        rest = self.without(holders)
        return compute_resource_excess(
            self.account.compute_peak_held(), rest.account.compute_peak_held()
        ), self.list_taken_ports() - rest.list_taken_ports()

    def find_lent_resources(self, claimant: Claimant) -> tuple[Resources, frozenset[int]] | None:
        """Return the amount and the ports that are free only for the claimant; None if there are none."""
        apart = self.account.list_never_concurrent(claimant)
        return self.compute_freed(apart) if apart else None

    def list_taken_ports(self) -> frozenset[int]:
        """Return the ports that have a holder or an heir."""
        entries = self.account.list_entries(self.account.entries)
        return frozenset(port for entry in entries for port in self.ports.get(entry.allocation_id, ()))


def load_holdings(nodes: Sequence[Node], now: datetime) -> dict[UUID, Holdings]:
    """Return the holdings of each node, with two queries."""
    ports: dict[str, set[int]] = {}
    for name, port in PortReservation.objects.filter(node__in=nodes).values_list("allocation_id", "port"):
        ports.setdefault(name, set()).add(port)
    lines = list(Reservation.objects.filter(node__in=nodes))
    expiries = {line.allocation_id: line.expires_at for line in lines}
    return {
        node.pk: Holdings(
            build_ledger_account((line for line in lines if line.node_id == node.pk), now), ports, expiries
        )
        for node in nodes
    }


def forecast_releases(holdings: Mapping[UUID, Holdings], now: datetime) -> dict[UUID, list[ExpectedRelease]]:
    """Return for each node what is freed there at which time, without workloads that may run for ever.

    Jobs of other sites count, too. The number of queries does not depend on that of the nodes.
    """
    ends = dict(_iter_allocation_deadlines(list(holdings), now))
    soon = now + timedelta(seconds=NUMBERS.allocation_stop_grace_s)
    return {node_id: list(_iter_node_releases(held, ends, soon)) for node_id, held in holdings.items()}


def _iter_node_releases(
    held: Holdings, ends: Mapping[str, datetime | None], soon: datetime
) -> Iterator[ExpectedRelease]:
    def compute_end(entry: LedgerEntry) -> float:
        # A line without an allocation is kept for a bid, until it expires.
        at = ends.get(entry.allocation_id, held.expiries[entry.allocation_id])
        return math.inf if at is None else max(at, soon).timestamp()

    account = held.account
    sharing = set(account.lenders).union(*account.lenders.values())
    sharing |= {entry.holder for entry in account.list_entries(account.entries) if entry.lenders}
    for entry in account.list_entries(account.entries.keys() - sharing):
        if (at := compute_end(entry)) < math.inf:
            yield ExpectedRelease(at, entry.amount, frozenset(held.ports.get(entry.allocation_id, ())))
    # In a succession, an end frees only what no other needs.
    for at, holder in sorted((max(map(compute_end, account.entries[sharer])), sharer) for sharer in sharing):
        if at < math.inf:
            yield ExpectedRelease(at, *held.compute_freed({holder}))
            held = held.without({holder})


def _iter_allocation_deadlines(nodes: Sequence[UUID], now: datetime) -> Iterator[tuple[str, datetime | None]]:
    """Yield for each allocation on the nodes when it has ended, None if nobody knows."""
    rows = Allocation.objects.filter(node__in=nodes).exclude(status__in=states.ALLOCATION_TERMINAL)
    of_whole = f"deployment__demand__{LASTS}"
    for name, attempt, created_at, started_at, own_s, desired, running_at, whole_s in rows.values_list(
        "pk", "attempt", "created_at", "started_at", "max_duration_s",
        "deployment__desired", "deployment__running_at", of_whole,
    ):  # fmt: skip
        if desired == states.Desired.STOP:
            yield name, now
            continue
        # The limit of a task that is tried again counts from its first attempt.
        began = created_at if attempt > 1 else started_at or now
        deadlines = [began + timedelta(seconds=own_s)] if own_s else []
        deadlines += [(running_at or now) + timedelta(seconds=whole_s)] if whole_s else []
        yield name, min(deadlines, default=None)
