"""Finds the most memory and disk that one machine is known to offer, so that advice asks for no more."""

from django.db.models import Max

from deployments.bids.rules.signed import BidTerms
from deployments.models import Bid, Deployment
from node.machines.rules.resources import Resources
from node.models import Onboarding


def load_largest_offer(deployment: Deployment) -> Resources:
    """Return the largest amounts among this site's offers and the deployment's bids.

    Other sites do not name their offers, only what was free when they bid.
    """
    own = Onboarding.objects.filter(node__site="", node__left_at=None).aggregate(
        ram_bytes=Max("ram_bytes", default=0), disk_bytes=Max("disk_bytes", default=0)
    )
    bids = Bid.objects.filter(request__deployment=deployment).exclude(node__site="")
    documents = bids.exclude(verdict=Bid.Verdict.REFUSED).values_list("bid", flat=True)
    amounts = [own, *(BidTerms.parse(document.get("Terms") or {}).free for document in documents)]
    return Resources(
        ram_bytes=max(amount.get("ram_bytes", 0) for amount in amounts),
        disk_bytes=max(amount.get("disk_bytes", 0) for amount in amounts),
    )
