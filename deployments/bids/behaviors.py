"""Behaviors that list bid requests and bids."""

from typing import Literal, TypedDict

from pydantic import Field

from capabilities.rules.refusal import not_found
from deployments.bids.rules.documents import AnswerDocument, RequestDocument, WaveDocument
from deployments.formats.answers import Reason
from deployments.models import Bid
from deployments.selectors import bid_requests_visible_to
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped


class BidRequestsRequest(Message):
    """Filters and page of the list."""

    direction: Literal["sent", "received", "both"] = Field("both", alias="Direction")
    ensemble_id: str = Field(
        "", alias="EnsembleID", max_length=64, description="Only those for this ensemble."
    )
    limit: int = Field(100, alias="Limit", ge=1, le=1000)
    offset: int = Field(0, alias="Offset", ge=0)


class BidRequestEntry(TypedDict):
    """A bid request. `From` is empty for one of this site; `Unanswered` says for each silent site why."""

    ID: int
    EnsembleID: str
    Round: int
    From: str
    To: list[str]
    Gossip: WaveDocument
    Unanswered: dict[str, str]
    CreatedAt: str
    ClosedAt: str
    Request: RequestDocument


class BidRequestsResponse(Message):
    """Bid requests, newest first: id, ensemble, round, the site that asks, the sites asked, and the request itself."""

    bid_requests: list[Shaped[BidRequestEntry]] = Field(alias="BidRequests")
    total: int = Field(alias="Total")


class RegisteredBidsRequest(Message):
    """A bid request."""

    bid_request_id: int | str = Field(
        alias="BidRequestID",
        description="`ID` of the list, or the request's own `Request.ID`, which is the ensemble's: then the newest "
        "round, or that of `Nonce`.",
    )
    nonce: int | None = Field(None, alias="Nonce", description="`Request.Nonce`, with the request's own id.")


class BidEntry(TypedDict):
    """An answer to a bid request, and `Why` it has won or lost. `Terms` are the parts of its `Cost`."""

    ID: int
    Node: str
    Peer: str
    EnsembleNode: str
    Verdict: str
    Cost: float | None
    Terms: dict[str, float]
    Why: Reason
    Reasons: list[Reason]
    Bid: AnswerDocument
    ValidUntil: str


class RegisteredBidsResponse(Message):
    """All responses to the bid request: node, ensemble node, verdict, cost, why, reasons, and the signed document."""

    bids: list[Shaped[BidEntry]] = Field(alias="Bids")


@behavior("/dms/node/bids/requests", request=BidRequestsRequest, response=BidRequestsResponse)
def bid_requests(call: Call, request: BidRequestsRequest) -> BidRequestsResponse:
    """List the bid requests that this site has sent and received, newest first."""
    rows = bid_requests_visible_to(call.invoker)
    if request.direction != "both":
        rows = rows.filter(deployment__isnull=request.direction == "received")
    if request.ensemble_id:
        rows = rows.filter(ensemble_id=request.ensemble_id)
    page = rows.order_by("-pk")[request.offset : request.offset + request.limit]
    entries: list[BidRequestEntry] = [
        {
            "ID": row.pk,
            "EnsembleID": row.ensemble_id,
            "Round": row.round,
            "From": row.site,
            "To": row.asked,
            "Gossip": row.gossip,
            "Unanswered": row.unanswered,
            "CreatedAt": row.created_at.isoformat(),
            "ClosedAt": row.closed_at.isoformat() if row.closed_at else "",
            "Request": row.request,
        }
        for row in page
    ]
    return BidRequestsResponse(bid_requests=entries, total=rows.count())


@behavior("/dms/node/bids/list", request=RegisteredBidsRequest, response=RegisteredBidsResponse)
def bids_list(call: Call, request: RegisteredBidsRequest) -> RegisteredBidsResponse:
    """List the bids and refusals that answer a bid request, each with why it won or lost."""
    key = str(request.bid_request_id)
    rows = bid_requests_visible_to(call.invoker)
    # The id of an ensemble has 64 hexadecimal digits.
    rows = rows.filter(pk=key) if key.isdecimal() and len(key) < 20 else rows.filter(ensemble_id=key)
    if request.nonce is not None:
        rows = rows.filter(round=request.nonce)
    row = rows.order_by("-pk").first()
    if row is None:
        raise not_found("bid request", str(request.bid_request_id))
    bids = Bid.objects.filter(request=row).select_related("node").order_by("ensemble_node", "cost", "pk")
    entries: list[BidEntry] = [
        {
            "ID": bid.pk,
            "Node": bid.node.name,
            "Peer": bid.node.peer_id,
            "EnsembleNode": bid.ensemble_node,
            "Verdict": bid.verdict,
            "Cost": bid.cost,
            "Terms": bid.terms,
            "Why": bid.why,
            "Reasons": bid.reasons,
            "Bid": bid.bid,
            "ValidUntil": bid.valid_until.isoformat() if bid.valid_until else "",
        }
        for bid in bids
    ]
    return RegisteredBidsResponse(bids=entries)
