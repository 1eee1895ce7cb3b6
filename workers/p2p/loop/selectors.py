"""Facts about peers for the site's other processes: connections, topics, scores, the DHT, and observed addresses."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Any

import trio

from node.network.scores import ScoreStatus, classify_score, compute_total_score, list_score_components
from node.peers.rules.host_view import ConnectedPeer, DhtRow, ScoreRow
from workers.p2p.loop.broadcasts.gossip import Gossip
from workers.p2p.loop.connections.links import Links
from workers.p2p.loop.connections.relays import relay_of
from workers.p2p.loop.host import Parts


def observed_rows(parts: Parts) -> list[list[str]]:
    """Return for each direct connection: peer id, the peer's address, and this host's address as the peer sees it."""
    kept = getattr(parts.host, "_observed_addr_manager", None)
    rows = []
    for _, seen, _, ref in list(kept._conn_observations.values()) if kept else []:
        conn = ref()
        peer = getattr(getattr(conn, "muxed_conn", None), "peer_id", None)
        if peer is not None:
            rows.append([str(peer), _host(conn), seen.split("/")[2]])
    return rows


def _host(conn: Any) -> str:
    for address in conn.get_transport_addresses() or ():
        parts = str(address).split("/")
        if len(parts) > 2 and parts[1] in {"ip4", "ip6"}:
            return parts[2]
    return ""


MEANS = {
    ScoreStatus.GOOD: "it takes part",
    ScoreStatus.NO_GOSSIP: "nothing is gossiped to it",
    ScoreStatus.NO_PUBLISH: "nothing is gossiped or published to it",
    ScoreStatus.GRAYLISTED: "its messages are ignored",
}


def peer_rows(parts: Parts, links: Links, gossip: Gossip) -> dict[str, ConnectedPeer]:
    """Return for each connected peer its addresses, round trip, time of connection, topics and score.

    `mesh`: the topics whose messages this host sends to the peer directly.
    """
    topics, mesh = _by_peer(parts.pubsub.peer_topics), _by_peer(parts.router.mesh)
    now = trio.current_time()
    return {
        peer_id: {
            "addresses": ways,
            "relay": _relay(ways),
            "rtt_ms": links.link(peer_id).rtt_ms,
            "connected_s": round(now - links.link(peer_id).since, 1),
            "topics": sorted(topics.get(peer_id, [])),
            "mesh": sorted(mesh.get(peer_id, [])),
            "score": round(compute_total_score(gossip.score_of(peer_id), time.time()), 1),
        }
        for peer_id, ways in ((one, links.addresses(one)) for one in links.connected())
    }


def _by_peer(peers_of: Mapping[str, Iterable[Any]]) -> dict[str, list[str]]:
    """Return the topics of each peer, given the peers of each topic."""
    found: dict[str, list[str]] = {}
    for topic, peers in peers_of.items():
        for peer in peers:
            found.setdefault(str(peer), []).append(topic)
    return found


def _relay(ways: list[str]) -> str:
    """Return the relay of a peer that is connected at these addresses; empty where one of them is direct."""
    relays = [relay_of(one) for one in ways]
    return relays[0] if relays and all(relays) else ""


def dht_rows(parts: Parts) -> list[DhtRow]:
    """Return the routing table of the DHT; `Id` and `LastUsefulAt` are the names in the original."""
    rows: list[DhtRow] = []
    heard = {peer: at for bucket in parts.dht.routing_table.buckets for peer, (_, at) in bucket.peers.items()}
    for peer, at in heard.items():
        try:
            addresses = [str(one) for one in parts.host.get_peerstore().addrs(peer)]
        except Exception:  # noqa: BLE001 - a peer without addresses is one, whatever the store raises
            addresses = []
        useful = datetime.fromtimestamp(at, UTC).isoformat()
        rows.append({"id": str(peer), "addresses": addresses, "Id": str(peer), "LastUsefulAt": useful})
    return rows


def score_rows(links: Links, gossip: Gossip) -> dict[str, ScoreRow]:
    """Return the score of each connected or remembered peer, with its reasons and its meaning."""
    now = time.time()
    remembered = {row.peer for row in gossip.scores.list_scores_to_store(now)}
    rows: dict[str, ScoreRow] = {}
    for peer_id in sorted(remembered | set(links.connected())):
        score = gossip.score_of(peer_id)
        held = classify_score(score, now)
        rows[peer_id] = {
            "Score": round(compute_total_score(score, now), 1),
            "Standing": held.value,
            "Meaning": MEANS[held],
            "Reasons": [
                {
                    "deed": one.deed.value,
                    "count": round(one.count, 2),
                    "worth": round(one.worth, 1),
                    "why": one.words,
                }
                for one in list_score_components(score, now)
            ],
            "BannedFor": round(max(0.0, score.banned_until - now), 0),
            "BanReason": score.ban_reason,
        }
    return rows
