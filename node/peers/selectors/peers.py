"""The table of peers, filtered, one page at a time."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from django.core.paginator import Page, Paginator
from django.db.models import Count, F, Q, QuerySet

from capabilities.models import Identity
from node.models import Outgoing, Peer
from node.peers.rules.addresses import describe_clock_offset
from node.peers.selectors.agreements import (
    describe_indirect_access,
    list_third_party_access,
    load_peer_agreements,
)
from node.peers.selectors.live_status import PeerNetworkSnapshot, take_network_snapshot
from node.selectors import outgoing_visible_to, peers_visible_to

ROWS = 50
SEARCH_MAX = 200
NO_AGREEMENT: dict[str, Any] = {"they": [], "we": [], "until": None}
_FAILED = Q(last_error_at__isnull=False) & (
    Q(last_seen_at__isnull=True) | Q(last_error_at__gte=F("last_seen_at"))
)
# `Peer.state` as conditions for the database.
STATES: dict[str, Q] = {
    "reachable": Q(blocked_at=None, last_seen_at__isnull=False) & ~_FAILED,
    "unreachable": Q(blocked_at=None) & _FAILED,
    "unknown": Q(blocked_at=None, last_seen_at__isnull=True) & ~_FAILED,
    "blocked": Q(blocked_at__isnull=False),
}


@dataclass(frozen=True, slots=True)
class PeerListing:
    """One page of the table with its filter."""

    page: Page[Peer]
    rows: list[dict[str, Any]]
    search: str
    state: str
    # Messages to all sites, whatever the filter.
    waiting: int
    undelivered: int
    seen: PeerNetworkSnapshot

    @property
    def filtered(self) -> bool:
        """Whether the filter leaves anything out."""
        return bool(self.search or self.state)


def build_peer_listing(identity: Identity, params: Mapping[str, str]) -> PeerListing:
    """Return the known sites that the person may see; `q`: a part of the name, DID or address; `state`: a state."""
    snapshot = take_network_snapshot()
    search, state = params.get("q", "").strip()[:SEARCH_MAX], params.get("state", "")
    peers: QuerySet[Peer] = peers_visible_to(identity).order_by("name", "did")
    if search:
        named = Q(name__icontains=search) | Q(did__icontains=search)
        peers = peers.filter(named | Q(addresses__icontains=search) | Q(version=search))
    if state in STATES:
        peers = peers.filter(STATES[state])
        if state != "blocked":
            peers = peers.filter(agreement_ended_at=None)
    page = Paginator(peers, ROWS).get_page(params.get("page"))
    counts = outgoing_visible_to(identity).order_by().values_list("state").annotate(count=Count("pk"))
    outgoing_counts = dict(counts)
    return PeerListing(
        page=page,
        rows=build_peer_rows(identity, list(page.object_list), snapshot),
        search=search,
        state=state if state in STATES else "",
        seen=snapshot,
        waiting=outgoing_counts.get(Outgoing.State.WAITING, 0),
        undelivered=outgoing_counts.get(Outgoing.State.UNDELIVERED, 0),
    )


def build_peer_rows(
    identity: Identity, peers: list[Peer], snapshot: PeerNetworkSnapshot
) -> list[dict[str, Any]]:
    """Return the table row of each site."""
    agreed, indirect_access = load_peer_agreements(), describe_indirect_access()
    outgoing_counts: dict[int, dict[str, int]] = {}
    counts = outgoing_visible_to(identity).filter(peer__in=peers).order_by().values_list("peer", "state")
    for peer_id, state, count in counts.annotate(count=Count("pk")):
        outgoing_counts.setdefault(peer_id, {})[state] = count
    rows = [
        {
            "peer": peer,
            "sight": snapshot.build_peer_status(peer),
            "clock": describe_clock_offset(peer.clock_offset_ms),
            "waiting": outgoing_counts.get(peer.pk, {}).get(Outgoing.State.WAITING, 0),
            "undelivered": outgoing_counts.get(peer.pk, {}).get(Outgoing.State.UNDELIVERED, 0),
            "indirect_access": indirect_access.get(peer.did, ""),
            **agreed.get(peer.did, NO_AGREEMENT),
        }
        for peer in peers
    ]
    third_party = list_third_party_access(peers)
    for row in rows:
        row["they"] = list(dict.fromkeys([*row["they"], *third_party.get(row["peer"].did, ())]))
        if row["peer"].agreement_ended_at:  # its tokens are still here, but count for nothing
            row |= {"we": [], "until": None}
    return rows
