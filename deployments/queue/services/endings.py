"""When the workloads that run on nodes end at the latest, for the deployments that wait for their resources."""

import math
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from uuid import UUID

from capabilities.config.numbers import NUMBERS
from deployments.models import Allocation
from deployments.queue.rules.backfill import ExpectedRelease
from deployments.queue.services.holdings import Holdings
from deployments.rules import states
from deployments.rules.demand import LASTS
from node.machines.rules.succession import LedgerEntry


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
