"""Facts about peers for the site's other processes: connections, topics, scores, the DHT, and observed addresses."""

import time
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Any

import trio

from node.p2p.scores import ScoreStatus, classify_score, compute_total_score, list_score_components
from node.peers.rules.host_view import ConnectedPeer, DhtRow, ScoreRow
from workers.p2p.loop.gossip import Gossip
from workers.p2p.loop.host import HostComponents
from workers.p2p.loop.links import LinkManager


def list_observed_addresses(parts: HostComponents) -> list[list[str]]:
    """Return for each connection: peer id, the peer's address, and this host's address as the peer sees it."""
    manager = getattr(parts.host, "_observed_addr_manager", None)
    rows = []
    for _, seen, _, ref in list(manager._conn_observations.values()) if manager else []:
        conn = ref()
        peer = getattr(getattr(conn, "muxed_conn", None), "peer_id", None)
        if peer is not None:
            rows.append([str(peer), _get_remote_ip(conn), seen.split("/")[2]])
    return rows


def _get_remote_ip(conn: Any) -> str:
    for address in conn.get_transport_addresses() or ():
        parts = str(address).split("/")
        if len(parts) > 2 and parts[1] in {"ip4", "ip6"}:
            return parts[2]
    return ""


STATUS_MEANINGS = {
    ScoreStatus.GOOD: "it takes part",
    ScoreStatus.NO_GOSSIP: "nothing is gossiped to it",
    ScoreStatus.NO_PUBLISH: "nothing is gossiped or published to it",
    ScoreStatus.GRAYLISTED: "its messages are ignored",
}


def build_connected_peer_rows(
    parts: HostComponents, links: LinkManager, gossip: Gossip
) -> dict[str, ConnectedPeer]:
    """Return for each connected peer its addresses, round trip, time of connection, topics and score.

    `mesh`: the topics whose messages this host sends to the peer directly.
    """
    topics, mesh = _group_topics_by_peer(parts.pubsub.peer_topics), _group_topics_by_peer(parts.router.mesh)
    now = trio.current_time()
    return {
        peer_id: {
            "addresses": links.list_addresses(peer_id),
            "rtt_ms": links.get_link(peer_id).rtt_ms,
            "connected_s": round(now - links.get_link(peer_id).since, 1),
            "topics": sorted(topics.get(peer_id, [])),
            "mesh": sorted(mesh.get(peer_id, [])),
            "score": round(compute_total_score(gossip.get_score(peer_id), time.time()), 1),
        }
        for peer_id in links.list_connected_peers()
    }


def _group_topics_by_peer(peers_by_topic: Mapping[str, Iterable[Any]]) -> dict[str, list[str]]:
    """Return the topics of each peer, given the peers of each topic."""
    topics: dict[str, list[str]] = {}
    for topic, peers in peers_by_topic.items():
        for peer in peers:
            topics.setdefault(str(peer), []).append(topic)
    return topics


def build_dht_rows(parts: HostComponents) -> list[DhtRow]:
    """Return the routing table of the DHT; `Id` and `LastUsefulAt` are the names in the original."""
    rows: list[DhtRow] = []
    last_seen = {
        peer: at for bucket in parts.dht.routing_table.buckets for peer, (_, at) in bucket.peers.items()
    }
    for peer, at in last_seen.items():
        try:
            addresses = [str(address) for address in parts.host.get_peerstore().addrs(peer)]
        except Exception:  # noqa: BLE001 - a peer without addresses is one, whatever the store raises
            addresses = []
        useful = datetime.fromtimestamp(at, UTC).isoformat()
        rows.append({"id": str(peer), "addresses": addresses, "Id": str(peer), "LastUsefulAt": useful})
    return rows


def build_score_rows(links: LinkManager, gossip: Gossip) -> dict[str, ScoreRow]:
    """Return the score of each connected or remembered peer, with its reasons and its meaning."""
    now = time.time()
    remembered = {row.peer for row in gossip.scores.list_scores_to_store(now)}
    rows: dict[str, ScoreRow] = {}
    for peer_id in sorted(remembered | set(links.list_connected_peers())):
        score = gossip.get_score(peer_id)
        status = classify_score(score, now)
        rows[peer_id] = {
            "Score": round(compute_total_score(score, now), 1),
            "Standing": status.value,
            "Meaning": STATUS_MEANINGS[status],
            "Reasons": [
                {
                    "deed": reason.deed.value,
                    "count": round(reason.count, 2),
                    "worth": round(reason.worth, 1),
                    "why": reason.words,
                }
                for reason in list_score_components(score, now)
            ],
            "BannedFor": round(max(0.0, score.banned_until - now), 0),
            "BanReason": score.ban_reason,
        }
    return rows
