"""Answers to bid requests of other sites. They are stored, because a bid binds this site."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django.db import IntegrityError, transaction
from django.db.models import TextField
from django.db.models.functions import Cast, Length

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.locks import get_bid_lock_s, release_bid_reservations
from deployments.bids.services.predecessors import (
    account_for_own_instances,
    verify_outdated_instances,
    verify_predecessors,
)
from deployments.bids.services.rounds import build_local_bids, list_local_nodes
from deployments.models import Bid, BidRequest
from deployments.queue.services.queue import compute_queue_ahead
from deployments.rules.demand import Demand
from node.pages.live import publish_live_update
from node.selectors import host_node

SEND_BIDS_TASK = "workers.tasks.sites.send_bids"
# Browsers that show the received bid requests listen to this live group.
RECEIVED_REQUESTS_GROUP = "site.requests"


def respond_to_bid_request(
    invoker: Identity, document: Mapping[str, Any], now: datetime, *, binding: bool = True
) -> list[dict[str, Any]]:
    """Return the signed bids and refusals of this site's nodes. A repeated request gets the same answer.

    Without `binding` the answer is for a plan: nothing is stored, and nothing can be committed.
    """
    requested = RequestedEnsemble.parse(document)
    ensemble_id, nonce = str(document["ID"]), int(document["Nonce"])
    row = BidRequest(site=invoker.did, ensemble_id=ensemble_id, round=nonce, request=dict(document))
    predecessors = verify_predecessors(row, str(document.get("Person", "")))
    requested = account_for_own_instances(
        requested, invoker.pk, ensemble_id, predecessors, verify_outdated_instances(row).outdated
    )
    # Work of other sites comes after the deployments that wait here, like any that does not queue.
    parts = tuple(part for node in requested.nodes for part in node.parts)
    ahead = compute_queue_ahead(host_node(), Demand(parts, lasts_s=requested.lasts_s))
    if not binding:
        return [
            bid.bid for bid in build_local_bids(row, requested, None, owner=invoker, now=now, ahead=ahead)
        ]
    stored = find_stored_bids(invoker.did, ensemble_id, nonce)
    if stored is not None:
        return stored
    _prune_site_requests(invoker.did)
    row.closed_at, row.decided = now, True
    locks = any(get_bid_lock_s(node) for node in list_local_nodes())
    # Without locks, make the bids outside the transaction: there may be hundreds, and others wait to write.
    bids = [] if locks else build_local_bids(row, requested, None, owner=invoker, now=now, ahead=ahead)
    try:
        with transaction.atomic():
            release_bid_reservations(invoker, ensemble_id)
            row.save()
            if locks:
                bids = build_local_bids(row, requested, None, owner=invoker, now=now, ahead=ahead)
            Bid.objects.bulk_create(bids)
            publish_live_update(RECEIVED_REQUESTS_GROUP)
    except IntegrityError:
        # The same request came twice at once, and the other one has been answered.
        return find_stored_bids(invoker.did, ensemble_id, nonce) or []
    return [bid.bid for bid in bids]


def _prune_site_requests(did: str) -> None:
    """Delete the oldest requests of a site whose requests are too many or too large."""
    rows = BidRequest.objects.filter(site=did, deployment=None).order_by("-pk")
    size = Length(Cast("request", TextField()))
    total = 0
    for number, (pk, size_bytes) in enumerate(rows.annotate(size=size).values_list("pk", "size"), 2):
        total += size_bytes
        if number > NUMBERS.bid_requests_kept_of_site or total > NUMBERS.bid_requests_of_site_max_bytes:
            rows.filter(pk__lte=pk).delete()
            return


def find_stored_bids(did: str, ensemble_id: str, nonce: int) -> list[dict[str, Any]] | None:
    """Return this site's answer to a request of the site `did`; None if it has not answered."""
    row = BidRequest.objects.filter(site=did, ensemble_id=ensemble_id, round=nonce).first()
    return None if row is None else list(row.bids.order_by("pk").values_list("bid", flat=True))
