"""The peers to which the libp2p host should connect, and the hellos that follow."""

import random
import time

from django.db.models import F

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PublicKey
from capabilities.rules.version import get_release_version
from node.actors.actor import get_local_actor
from node.actors.rules.handle import EMPTY
from node.models import Peer
from node.outside import OUTSIDE
from node.p2p.admission import HELLO
from node.peers.rules.endpoint import is_libp2p_only_route, is_loopback_address
from node.peers.rules.multiaddr import extract_peer_id, is_multiaddr
from node.peers.services import connections, hello
from node.peers.services.peers import issue_own_address_record
from node.peers.services.sending import list_peer_addresses, resolve_peer_destination

ANNOUNCE = "/broadcast/hello"


def list_peers_to_connect() -> list[tuple[str, tuple[str, ...]]]:
    """Return the peer ids of all known sites and their libp2p addresses, the most recently seen site first."""
    peers = []
    latest = F("last_seen_at").desc(nulls_last=True)
    rows = Peer.objects.filter(blocked_at=None, addresses__icontains="/p2p/").order_by(latest)
    for advertised, endpoint_key in rows.values_list("addresses", "endpoint_key"):
        addresses = tuple(
            address for address in advertised if is_multiaddr(address) and extract_peer_id(address)
        )
        if endpoint_key:
            # Such a site is on another machine, where its loopback address would lead to this site itself.
            addresses = tuple(address for address in addresses if not is_loopback_address(address))
        if addresses:
            peers.append((extract_peer_id(addresses[0]), addresses))
    return peers


def has_libp2p_only_peer() -> bool:
    """Say whether a known site has no other route than libp2p."""
    peers = Peer.objects.filter(blocked_at=None, addresses__icontains="/p2p/")
    return any(is_libp2p_only_route(list_peer_addresses(peer)) for peer in peers)


def greet_connected_peer(peer_id: str) -> bool:
    """Say hello to a site that has just connected, known or unknown; return whether it has answered."""
    did = encode_did_key(PublicKey.from_peer_id(peer_id))
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        # Anybody may connect and answer: a site becomes known here only when its own hello is allowed.
        connections.send_introduction(resolve_peer_destination(f"/p2p/{peer_id}"))
    elif peer.blocked_at is None:
        hello.greet_peer(peer)
    return peer is None or peer.blocked_at is None


def is_announcement_due() -> bool:
    """Say whether this site says hello to everybody this time: in a large network only some sites do, by lot."""
    return random.random() * Peer.objects.count() < NUMBERS.p2p_gossip_hellos  # noqa: S311 - spreads load


def compute_announce_pause_s() -> float:
    """Return for how many seconds a site that has said hello to everybody leaves that to other sites."""
    return NUMBERS.p2p_gossip_hello_s * Peer.objects.count() / NUMBERS.p2p_gossip_hellos


def publish_hello() -> None:
    """Publish a hello to all sites, which nobody answers. Unreachable where no host runs."""
    record = issue_own_address_record()
    if OUTSIDE.network is None or not record.addresses:
        return
    payload = {"Time": time.time_ns(), "Record": record.document(), "Version": get_release_version()}
    envelope = get_local_actor().compose(EMPTY, ANNOUNCE, payload, topic=HELLO)
    OUTSIDE.network.publish(HELLO, envelope.to_json(), NUMBERS.peer_hello_timeout_s)
