"""REST resources of peers, invitations, outgoing messages and the libp2p host; read-only."""

import functools
from typing import Any, ClassVar

from django.db.models import QuerySet
from rest_framework import serializers, viewsets

from capabilities.caller import get_caller_identity
from node.models import Invitation, NetworkHost, Outgoing, Peer, PeerEvent
from node.peers.selectors.live_status import PeerStatus, take_network_snapshot
from node.selectors import (
    invitations_visible_to,
    network_host_visible_to,
    outgoing_visible_to,
    peer_events_visible_to,
    peers_visible_to,
)


class PeerSerializer(serializers.ModelSerializer[Peer]):
    """A known site: its own data, and what this site observes of it, as on the pages and in `peers list`."""

    state = serializers.CharField(read_only=True, help_text="reachable, unreachable, unknown or blocked.")
    way = serializers.SerializerMethodField(help_text="https, iroh or libp2p.")
    path = serializers.SerializerMethodField(
        help_text="direct or relayed; empty while the site is not reached."
    )
    offline = serializers.BooleanField(
        source="is_offline", read_only=True, help_text="The site has said that it shuts down."
    )
    used_address = serializers.SerializerMethodField(help_text="Worked last; empty for iroh.")
    topics = serializers.SerializerMethodField(help_text="Gossip topics in which the site takes part.")
    score = serializers.SerializerMethodField(
        help_text="Gossip score; below -1,000 nothing is published to the site."
    )
    rtt_ms = serializers.SerializerMethodField(
        help_text="Milliseconds of the last ping, or else of the last message."
    )

    shapes: ClassVar = {"addresses": list[str]}

    class Meta:
        model = Peer
        fields = (
            "did",
            "name",
            "addresses",
            "version",
            "via",
            "way",
            "path",
            "state",
            "offline",
            "agreement_ended_at",
            "topics",
            "score",
            "blocked_at",
            "blocked_reason",
            "since",
            "used_address",
            "last_seen_at",
            "last_error",
            "last_error_at",
            "rtt_ms",
            "clock_offset_ms",
        )

    def _get_status(self, peer: Peer) -> PeerStatus:
        status: PeerStatus = self.context["look"]().build_peer_status(peer)
        return status

    def get_way(self, peer: Peer) -> str:
        return self._get_status(peer).way

    def get_path(self, peer: Peer) -> str:
        return self._get_status(peer).path

    def get_used_address(self, peer: Peer) -> str:
        return peer.shown_address if peer.used_address else ""

    def get_topics(self, peer: Peer) -> list[str]:
        return self._get_status(peer).topics

    def get_score(self, peer: Peer) -> float | None:
        """Return the score, None where the libp2p host remembers nothing of the site."""
        return self._get_status(peer).score

    def get_rtt_ms(self, peer: Peer) -> float | None:
        return self._get_status(peer).rtt_ms


class PeerEventSerializer(serializers.ModelSerializer[PeerEvent]):
    """An event in the history of a known site."""

    peer = serializers.CharField(source="peer.did", read_only=True)

    shapes: ClassVar = {"fields": dict[str, Any]}

    class Meta:
        model = PeerEvent
        fields = ("id", "peer", "at", "kind", "rtt_ms", "text", "code", "fields")


class NetworkHostSerializer(serializers.ModelSerializer[NetworkHost]):
    """The site's libp2p host: its state, and the addresses at which it listens."""

    shapes: ClassVar = {"addresses": list[str]}

    class Meta:
        model = NetworkHost
        fields = ("id", "state", "detail", "since", "beat_at", "addresses")


class OutgoingSerializer(serializers.ModelSerializer[Outgoing]):
    """A message that has not arrived: it waits or was given up."""

    peer = serializers.CharField(source="peer.did", read_only=True)

    class Meta:
        model = Outgoing
        fields = (
            "id",
            "peer",
            "behavior",
            "state",
            "created_at",
            "expires_at",
            "attempts",
            "next_try_at",
            "last_error",
            "ended_at",
        )


class InvitationSerializer(serializers.ModelSerializer[Invitation]):
    """An invitation without its link, which is shown only once."""

    state = serializers.CharField(read_only=True)
    created_by = serializers.CharField(source="created_by.did", read_only=True)

    shapes: ClassVar = {"offers": list[str], "asks": list[str]}

    class Meta:
        model = Invitation
        fields = (
            "id",
            "note",
            "state",
            "offers",
            "asks",
            "created_by",
            "created_at",
            "expires_at",
            "member_until",
            "used_at",
            "used_by",
            "ended_at",
        )


class PeerViewSet(viewsets.ReadOnlyModelViewSet[Peer]):
    """The sites that are known here."""

    serializer_class = PeerSerializer
    queryset = Peer.objects.none()
    lookup_field = "did"
    lookup_value_regex = "did:[^/]+"
    filterset_fields: ClassVar = ["name", "via"]
    ordering_fields: ClassVar = ["name", "since", "last_seen_at"]
    search_fields: ClassVar = ["name", "did"]
    ordering: ClassVar = ["name", "did"]

    def get_queryset(self) -> QuerySet[Peer]:
        """Return what the caller may see."""
        return peers_visible_to(get_caller_identity(self.request))

    def get_serializer_context(self) -> dict[str, Any]:
        """Add `look`, which asks the libp2p host once for all sites of a response."""
        return {**super().get_serializer_context(), "look": functools.cache(take_network_snapshot)}


class PeerEventViewSet(viewsets.ReadOnlyModelViewSet[PeerEvent]):
    """Events in the history of the known sites, the newest first."""

    serializer_class = PeerEventSerializer
    queryset = PeerEvent.objects.none()
    filterset_fields: ClassVar = ["peer__did", "kind"]
    ordering_fields: ClassVar = ["at"]
    search_fields: ClassVar = ["peer__name", "peer__did", "text"]
    ordering: ClassVar = ["-at", "-pk"]

    def get_queryset(self) -> QuerySet[PeerEvent]:
        """Return what the caller may see."""
        return peer_events_visible_to(get_caller_identity(self.request))


class OutgoingViewSet(viewsets.ReadOnlyModelViewSet[Outgoing]):
    """Messages to other sites that wait or could not be delivered."""

    serializer_class = OutgoingSerializer
    queryset = Outgoing.objects.none()
    filterset_fields: ClassVar = ["peer__did", "behavior", "state"]
    ordering_fields: ClassVar = ["created_at", "next_try_at"]
    search_fields: ClassVar = ["peer__name", "peer__did"]
    ordering: ClassVar = ["created_at", "pk"]

    def get_queryset(self) -> QuerySet[Outgoing]:
        """Return what the caller may see."""
        return outgoing_visible_to(get_caller_identity(self.request))


class InvitationViewSet(viewsets.ReadOnlyModelViewSet[Invitation]):
    """Invitations to join this site."""

    serializer_class = InvitationSerializer
    queryset = Invitation.objects.none()
    filterset_fields: ClassVar = ["used_by"]
    ordering_fields: ClassVar = ["created_at", "expires_at"]
    search_fields: ClassVar = ["note", "used_by"]
    ordering: ClassVar = ["-created_at", "-pk"]

    def get_queryset(self) -> QuerySet[Invitation]:
        """Return what the caller may see."""
        return invitations_visible_to(get_caller_identity(self.request))


class NetworkHostViewSet(viewsets.ReadOnlyModelViewSet[NetworkHost]):
    """The site's libp2p host: one row, or none before its first start."""

    serializer_class = NetworkHostSerializer
    queryset = NetworkHost.objects.none()
    filterset_fields: ClassVar = ["state"]
    ordering_fields: ClassVar = ["since"]
    search_fields: ClassVar = ["detail"]
    ordering: ClassVar = ["pk"]

    def get_queryset(self) -> QuerySet[NetworkHost]:
        """Return what the caller may see."""
        return network_host_visible_to(get_caller_identity(self.request))
