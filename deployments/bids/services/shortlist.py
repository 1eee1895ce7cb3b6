"""The nodes of this site that answer a bid request.

In a small site all do, so that the best wins and every refusal is on record. In a large one that would cost each task
hundreds of queries and signatures. There the least busy nodes answer first, until a few have bid.
"""

import math
from collections.abc import Iterator, Sequence, Set
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final
from uuid import UUID

from django.db.models import F, FloatField, OuterRef, Q, Subquery, Sum
from django.db.models.functions import Cast, Coalesce

from capabilities.config.numbers import NUMBERS
from capabilities.rules.snapshot import group_reads, read_once
from deployments.bids.rules.request import RequestedEnsemble
from node.models import Node, Onboarding, Reservation

_claimed_nodes: Final[ContextVar[Sequence[UUID]]] = ContextVar("claimed nodes", default=())


class TooFewNodesClaimedError(Exception):
    """A batch needs more nodes than it has claimed. It has to roll back, and lock all ledgers."""


@contextmanager
def claim_least_busy_nodes(rounds: int) -> Iterator[None]:
    """Lock the ledgers of enough nodes for so many rounds, and ask only these nodes inside the block.

    It skips the ledgers that others hold, so batches of several processes neither wait for each other nor deadlock.
    """
    reservations = Reservation.objects.filter(node=OuterRef("node")).order_by().values("node")
    taken = Coalesce(Subquery(reservations.annotate(sum=Sum("cpu_centicores")).values("sum")), 0)
    ledgers = Onboarding.objects.filter(
        cpu_centicores__gt=0, node__lost_at=None, node__left_at=None, node__draining_at=None
    ).order_by(Cast(taken, FloatField()) / F("cpu_centicores"), "?")
    count = rounds * NUMBERS.bid_offers_enough
    unlocked = ledgers.select_for_update(of=("self",), no_key=True, skip_locked=True)
    claimed = [ledger.node_id for ledger in unlocked.only("node")[:count]]
    if len(claimed) < count:
        raise TooFewNodesClaimedError
    token = _claimed_nodes.set(claimed)
    try:
        yield
    finally:
        _claimed_nodes.reset(token)


def is_large_site() -> bool:
    """Return whether only some nodes answer a bid request."""
    return Node.objects.count() > NUMBERS.bid_all_nodes_max


@read_once
def list_oldest_nodes() -> list[Node]:
    """Return the nodes of a small site, or one more than that of a large one. The host node is the first."""
    nodes = Node.objects.select_related("identity").order_by("created_at", "pk")
    return list(nodes[: NUMBERS.bid_all_nodes_max + 1])


def compute_bid_limit(requested: RequestedEnsemble, oldest_nodes: Sequence[Node]) -> int | None:
    """Return after how many bids no further node is asked; None if all are. `oldest_nodes` is `list_oldest_nodes()`.

    Several ensemble nodes may need particular pairs of machines, which only the whole placement knows.
    """
    if len(oldest_nodes) <= NUMBERS.bid_all_nodes_max or len(requested.nodes) != 1:
        return None
    if requested.nodes[0].peer:
        return 1
    return None if requested.beside_others else NUMBERS.bid_offers_enough


def iter_candidate_nodes(requested: RequestedEnsemble, oldest_nodes: Sequence[Node]) -> Iterator[Node]:
    """Return the nodes in the order in which they are asked. Rows are read only as far as the caller goes."""
    if len(oldest_nodes) <= NUMBERS.bid_all_nodes_max:
        group_reads(oldest_nodes)
        return iter(oldest_nodes)
    return _load_ranking().iter_nodes({node.peer for node in requested.nodes})


@dataclass(slots=True)
class Candidate:
    """The figures that decide when a node is asked."""

    node_id: UUID
    peer_id: str
    absent: bool
    offered_centicores: int | None
    taken_centicores: int
    times_asked: int = 0

    def compute_rank(self, pinned: Set[str]) -> tuple[bool, bool, float, int]:
        """Return the key for sorting. Equally busy nodes take turns."""
        busy = self.taken_centicores / self.offered_centicores if self.offered_centicores else math.inf
        return self.peer_id not in pinned, self.absent, busy, self.times_asked


class NodeRanking:
    """The nodes of a large site by their load. The rounds of a batch share it, so that all nodes are read only once."""

    def __init__(self) -> None:
        self._claimed = _claimed_nodes.get()
        nodes = Node.objects.filter(pk__in=self._claimed) if self._claimed else Node.objects.all()
        rows = nodes.annotate(
            absent=~Q(lost_at=None, left_at=None, draining_at=None),
            taken=Sum("reservations__cpu_centicores", default=0),
        ).order_by("?")
        columns = rows.values_list("pk", "peer_id", "absent", "onboarding__cpu_centicores", "taken")
        self._candidates = [Candidate(*row) for row in columns]
        self._last_asked: list[Candidate] = []
        self._nodes: dict[UUID, Node] = {}

    def iter_nodes(self, pinned: Set[str]) -> Iterator[Node]:
        """Yield the nodes for one round: those with the `pinned` peer ids, and then the least busy ones."""
        self._recount_last_asked()
        self._candidates.sort(key=lambda candidate: candidate.compute_rank(pinned))
        for candidate in self._candidates:
            if candidate.node_id not in self._nodes:
                self._load_next_nodes()
            if node := self._nodes.get(candidate.node_id):
                candidate.times_asked += 1
                self._last_asked.append(candidate)
                yield node
        if self._claimed:
            raise TooFewNodesClaimedError

    def _recount_last_asked(self) -> None:
        """Read the load of the nodes that may have won the last round."""
        rows = Reservation.objects.filter(node__in=[candidate.node_id for candidate in self._last_asked])
        taken = dict(rows.order_by().values_list("node").annotate(sum=Sum("cpu_centicores")))
        for candidate in self._last_asked:
            candidate.taken_centicores = taken.get(candidate.node_id, 0)
        self._last_asked = []

    def _load_next_nodes(self) -> None:
        """Read the next rows in growing groups: a single deployment needs only the first two."""
        unread = [candidate.node_id for candidate in self._candidates if candidate.node_id not in self._nodes]
        count = max(NUMBERS.bid_offers_enough, 3 * len(self._nodes), len(self._claimed))
        nodes = Node.objects.select_related("identity").in_bulk(unread[:count])
        group_reads(list(nodes.values()))
        self._nodes |= nodes


@read_once
def _load_ranking() -> NodeRanking:
    return NodeRanking()
