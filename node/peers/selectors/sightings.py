"""Live facts about peers that their rows do not hold: connections, round trips, membership.

They are read once for a page, however many sites it shows. Without a libp2p host they are empty, and the page shows
what the rows say.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from django.utils import timezone

from capabilities.key.rules.did import decode_did_key, encode_did_key
from capabilities.key.rules.keys import InvalidKeyError, PublicKey
from node.models import Peer
from node.peers.rules.host_view import ConnectedPeer, Deed, HostState, MemberRow, ScoreRow
from node.peers.rules.multiaddr import way_of
from node.peers.services import host

# States of network members, as they agree on them. The state of any other site comes from its row.
MEMBER_STATES = ("alive", "suspected", "gone", "left")
PEER_ID = re.compile(r"\b12D3KooW[1-9A-HJ-NP-Za-km-z]{44}\b")
ROW_EVIDENCE = {
    "reachable": "it answered at the last try",
    "unknown": "this site has not contacted it yet",
}


@functools.lru_cache(20_000)
def peer_id_of(did: str) -> str:
    """Return the peer id that follows from a DID; empty where none does."""
    try:
        return decode_did_key(did).peer_id()
    except (InvalidKeyError, ValueError):
        return ""


def did_of_peer(peer_id: str) -> str:
    """Return the DID that follows from a peer id; empty where none does."""
    try:
        return encode_did_key(PublicKey.from_peer_id(peer_id))
    except (InvalidKeyError, ValueError):
        return ""


@dataclass(frozen=True, slots=True)
class Sight:
    """One site as a page shows it. `since`: when its state began; `score`: None where the host remembers nothing."""

    state: str
    evidence: str
    since: datetime | None
    way: str
    relay: str
    connected_since: datetime | None
    topics: list[str]
    rtt_ms: float | None
    score: float | None = None
    standing: str = ""
    meaning: str = ""
    reasons: list[Deed] = field(default_factory=list)
    banned_until: datetime | None = None
    ban_reason: str = ""

    @property
    def short_topics(self) -> str:
        """The topics without their common beginning."""
        return ", ".join(topic.removeprefix("/nunet/") for topic in self.topics)


@dataclass(frozen=True, slots=True)
class Seen:
    """Everything that the libp2p host sees, by peer id, at the time `at`."""

    at: datetime
    network: HostState
    live: Mapping[str, ConnectedPeer]
    members: Mapping[str, MemberRow]
    scores: Mapping[str, ScoreRow]
    # Names, by peer id, of the sites that relay connections or that the evidence for a member's state mentions.
    names: Mapping[str, str]

    def of(self, peer: Peer) -> Sight:
        """Return what a page shows of a site."""
        one = peer_id_of(peer.did)
        live, member = self.live.get(one), None if peer.blocked_at else self.members.get(one)
        score = self.scores.get(one)
        relay = str(live.get("relay", "")) if live else ""
        ban_s = float(score.get("BannedFor", 0)) if score else 0.0
        return Sight(
            state=member["state"] if member else peer.state,
            evidence=self._named(member["evidence"]) if member else row_evidence(peer),
            since=self.at - timedelta(seconds=member["since_s"]) if member else peer.blocked_at,
            way=way_of(peer.used_address or next(iter(peer.addresses), "")),
            relay=self.names.get(relay, relay),
            connected_since=self.at - timedelta(seconds=live["connected_s"]) if live else None,
            topics=list(live["topics"]) if live else [],
            rtt_ms=rtt_ms(peer, live),
            score=score["Score"] if score else None,
            standing=score["Standing"] if score else "",
            meaning=score["Meaning"] if score else "",
            reasons=list(score["Reasons"]) if score else [],
            banned_until=self.at + timedelta(seconds=ban_s) if ban_s > 0 else None,
            ban_reason=str(score.get("BanReason", "")) if score else "",
        )

    def _named(self, text: str) -> str:
        """Return a text of the host with names of known sites in place of their peer ids."""
        return PEER_ID.sub(lambda found: self.names.get(found[0], found[0]), text)

    def dids_in(self, *states: str) -> list[str]:
        """Return the DIDs of the members in one of `states`."""
        found = (did_of_peer(one) for one, member in self.members.items() if member["state"] in states)
        return [did for did in found if did]


def rtt_ms(peer: Peer, live: ConnectedPeer | None) -> float | None:
    """Return the round trip: of a ping where the host is connected, else of the last message."""
    pinged = live.get("rtt_ms") if live else None
    return peer.rtt_ms if pinged is None else pinged


def row_evidence(peer: Peer) -> str:
    """Return the reason for the state that a site's row says."""
    if peer.blocked_at:
        return peer.blocked_reason
    return peer.last_error if peer.state == "unreachable" else ROW_EVIDENCE[peer.state]


def look() -> Seen:
    """Return what the libp2p host sees now."""
    up = host.host_up()  # one query where no host runs, instead of one for each question
    live, members = (host.connected(), host.members()) if up else ({}, {})
    spoken_of = {str(seen["relay"]) for seen in live.values() if seen.get("relay")}
    spoken_of.update(one for member in members.values() for one in PEER_ID.findall(member["evidence"]))
    dids = {one: did_of_peer(one) for one in spoken_of}
    names = {peer.did: str(peer) for peer in Peer.objects.filter(did__in=dids.values())} if dids else {}
    return Seen(
        at=timezone.now(),
        network=host.state(),
        live=live,
        members=members,
        scores=host.scores() if up else {},
        names={one: names.get(did, one) for one, did in dids.items()},
    )
