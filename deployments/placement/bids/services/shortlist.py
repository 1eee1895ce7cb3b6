"""The nodes of this site that answer a bid request.

In a small site all do, so that the best wins and every refusal is on record. In a large one that would cost each task
hundreds of queries and signatures. There the least busy nodes answer first, until a few have bid.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from django.db.models import F, FloatField, Q, Sum
from django.db.models.functions import Cast, Coalesce, NullIf

from capabilities.config.numbers import NUMBERS
from capabilities.rules.snapshot import read_once
from deployments.placement.bids.rules.request import RequestedEnsemble
from node.models import Node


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
    """Yield the nodes in the order in which they are asked. Rows are read only as far as the caller goes."""
    if len(oldest_nodes) <= NUMBERS.bid_all_nodes_max:
        yield from oldest_nodes
        return
    taken = Cast(Coalesce(Sum("reservations__cpu_centicores"), 0), FloatField())
    ranked = Node.objects.annotate(
        pinned=Q(peer_id__in=[node.peer for node in requested.nodes]),
        absent=~Q(lost_at=None, left_at=None, draining_at=None),
        busy=taken / NullIf(F("onboarding__cpu_centicores"), 0),
    ).order_by("-pinned", "absent", F("busy").asc(nulls_last=True), "?")
    keys, count = iter(ranked.values_list("pk", flat=True)), NUMBERS.bid_offers_enough
    while batch := list(islice(keys, count)):
        rows = Node.objects.select_related("identity").in_bulk(batch)
        yield from (rows[key] for key in batch if key in rows)
        count *= 4
