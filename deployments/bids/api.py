"""REST resources of bid requests and bids, read-only."""

from functools import cached_property
from typing import ClassVar

from django.db.models import Q, QuerySet
from rest_framework import serializers, viewsets

from capabilities.caller import get_caller_identity
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from deployments.bids.rules.documents import AnswerDocument, RequestDocument, WaveDocument
from deployments.bids.rules.request import OutdatedThere
from deployments.formats.answers import Reason
from deployments.models import Bid, BidRequest
from deployments.rules.links import LinkMeasure
from deployments.selectors import bid_requests_visible_to, visible_to
from node.peers.selectors.names import SiteNames


class BidRequestSerializer(serializers.ModelSerializer[BidRequest]):
    """A bid request; `site` is the DID of the site that sent it, empty for this site."""

    shapes: ClassVar = {
        "request": RequestDocument,
        "outdated": dict[str, OutdatedThere],
        "asked": list[str],
        "unanswered": dict[str, str],
        "late_sites": list[str],
        "gossip": WaveDocument,
        "links": list[LinkMeasure],
    }

    class Meta:
        model = BidRequest
        fields = "__all__"


class BidSerializer(serializers.ModelSerializer[Bid]):
    """One node's response to a bid request."""

    deployment_id = serializers.CharField(source="request.deployment_id", read_only=True, allow_null=True)
    round = serializers.IntegerField(source="request.round", read_only=True)
    node = serializers.CharField(source="node.name", read_only=True)
    site = serializers.CharField(
        source="node.site", read_only=True, help_text="DID of the other site that bids; empty for this site."
    )
    site_name = serializers.SerializerMethodField()

    def get_site_name(self, row: Bid) -> str:
        """Return this site's name for the other site that bids; empty for a node of this site."""
        return self._names.name(row.node.site)

    @cached_property
    def _names(self) -> SiteNames:
        return SiteNames()

    shapes: ClassVar = {
        "bid": AnswerDocument,
        "reasons": list[Reason],
        "terms": dict[str, float],
        "why": Reason,
    }

    class Meta:
        model = Bid
        fields = (
            "id",
            "request",
            "deployment_id",
            "round",
            "node",
            "site",
            "site_name",
            "ensemble_node",
            "verdict",
            "cost",
            "terms",
            "why",
            "bid",
            "reasons",
            "valid_until",
            "created_at",
        )


class BidRequestViewSet(viewsets.ReadOnlyModelViewSet[BidRequest]):
    """Bid requests of the deployments that the caller may see; callers who see all also get those received."""

    capability: ClassVar = "/dms/node/deployment/info"
    serializer_class = BidRequestSerializer
    queryset = BidRequest.objects.none()
    filterset_fields: ClassVar = {"deployment": ["exact", "isnull"], "site": ["exact"]}
    ordering_fields: ClassVar = ["created_at"]
    search_fields: ClassVar = ["ensemble_id", "site"]
    ordering: ClassVar = ["-created_at", "-pk"]

    def get_queryset(self) -> QuerySet[BidRequest]:
        """Return the bid requests that the caller may see."""
        return bid_requests_visible_to(get_caller_identity(self.request))


class BidViewSet(viewsets.ReadOnlyModelViewSet[Bid]):
    """Bids and refusals of nodes, with why each won or lost, or what the node lacked."""

    capability: ClassVar = "/dms/node/deployment/info"
    serializer_class = BidSerializer
    queryset = Bid.objects.none()
    filterset_fields: ClassVar = {
        "request": ["exact"],
        "request__deployment": ["exact", "isnull"],
        "request__round": ["exact"],
        "node__site": ["exact"],
        "verdict": ["exact"],
    }
    ordering_fields: ClassVar = ["created_at", "cost", "ensemble_node", "request__round"]
    search_fields: ClassVar = ["ensemble_node", "node__name"]
    ordering: ClassVar = ["-created_at", "-pk"]

    def get_queryset(self) -> QuerySet[Bid]:
        """Return the bids that the caller may see."""
        identity = get_caller_identity(self.request)
        visible = Q(request__deployment__in=visible_to(identity).values("pk"))
        sees_received = can_see_all_deployments(identity) and not get_scoped_deployment_id(identity)
        rows = Bid.objects.select_related("request", "node")
        return rows.filter(visible | Q(request__deployment=None) if sees_received else visible)
