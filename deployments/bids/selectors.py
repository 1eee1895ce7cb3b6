"""Queries for the page of received bid requests: the answers of this site's nodes, and the outcome."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from django.core.paginator import Page
from django.db.models import Count, F, Max, Q, Window
from django.db.models.functions import RowNumber

from capabilities.models import Identity
from capabilities.paging import KeyPaginator
from deployments.models import Bid, BidRequest
from deployments.selectors import bid_requests_visible_to, visible_to
from node.models import Peer
from node.peers.selectors.names import SiteNames

PAGE_ROWS = 25
ANSWERS_SHOWN = 3


@dataclass(frozen=True, slots=True)
class ReceivedBidRequest:
    """A received bid request: the site that asks, the number of ensemble nodes, the first answers, and the outcome.

    `job` is the name of the job that came of it, if the person may see that job.
    """

    request: BidRequest
    site: str
    peer: Peer | None
    nodes: int
    total: int
    answers: tuple[Bid, ...]
    outcome: str
    job: str = ""

    @property
    def more(self) -> int:
        """The number of answers that are not shown."""
        return self.total - len(self.answers)


def derive_bid_outcome(counts: Mapping[str, Any], now: datetime) -> str:
    """Return the outcome of a request from its number of bids of each verdict and `until`, when its bids expire."""
    for verdict in (Bid.Verdict.WON, Bid.Verdict.LOST):
        if counts.get(verdict):
            return str(verdict)
    if counts.get(Bid.Verdict.OFFERED):
        until = counts.get("until")
        return "offered" if until is None or until > now else "not taken"
    return "refused" if counts.get(Bid.Verdict.REFUSED) else "no bid"


def page_received_bid_requests(
    identity: Identity, page_number: str, now: datetime
) -> tuple[list[ReceivedBidRequest], Page[BidRequest]]:
    """Return a page of received bid requests, newest first, in a constant number of queries."""
    rows = bid_requests_visible_to(identity).filter(deployment=None).defer("request").order_by("-pk")
    page = KeyPaginator(rows, PAGE_ROWS).get_page(page_number)
    requests, names = list(page.object_list), SiteNames()
    counts, answers = _count_bids_by_request(requests), _load_first_bids(requests)
    jobs = dict(
        visible_to(identity)
        .filter(pk__in={row.ensemble_id for row in requests})
        .exclude(site="")
        .values_list("pk", "name")
    )
    entries = []
    for row in requests:
        count = counts.get(row.pk, {})
        request_outcome = derive_bid_outcome(count, now)
        entries.append(
            ReceivedBidRequest(
                request=row,
                site=names.name(row.site),
                peer=names.find_peer(row.site),
                nodes=count.get("nodes", 0),
                total=count.get("total", 0),
                answers=tuple(answers.get(row.pk, ())),
                outcome=request_outcome,
                job=jobs.get(row.ensemble_id, "") if request_outcome == Bid.Verdict.WON else "",
            )
        )
    return entries, page


def _count_bids_by_request(rows: Iterable[BidRequest]) -> dict[int, dict[str, Any]]:
    verdicts = {name: Count("pk", filter=Q(verdict=name)) for name in Bid.Verdict.values}
    lines = (
        Bid.objects.filter(request__in=rows)
        .order_by()
        .values("request_id")
        .annotate(
            nodes=Count("ensemble_node", distinct=True),
            total=Count("pk"),
            until=Max("valid_until"),
            **verdicts,
        )
    )
    return {line["request_id"]: dict(line) for line in lines}


def _load_first_bids(rows: Iterable[BidRequest]) -> dict[int, list[Bid]]:
    place = Window(RowNumber(), partition_by=F("request"), order_by=F("pk").asc())
    bids = Bid.objects.filter(request__in=rows).annotate(place=place).filter(place__lte=ANSWERS_SHOWN)
    bids_by_request: dict[int, list[Bid]] = {}
    for bid in bids.select_related("node").defer("node__hardware", "node__executors").order_by("pk"):
        bids_by_request.setdefault(bid.request_id, []).append(bid)
    return bids_by_request
