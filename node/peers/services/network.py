"""The peers to which the libp2p host should connect, and the hellos that follow."""

from __future__ import annotations

import random
import time

from django.db.models import F

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PublicKey
from capabilities.rules.version import get_release_version
from node.actors.actor import local_actor
from node.actors.rules.handle import EMPTY
from node.models import Peer
from node.network.admission import HELLO
from node.outside import OUTSIDE
from node.peers.rules.multiaddr import is_multiaddr, peer_of
from node.peers.services import connections, hello, host
from node.peers.services.peers import own_record
from node.peers.services.sending import destination

ANNOUNCE = "/broadcast/hello"


def peers_to_connect() -> list[tuple[str, tuple[str, ...]]]:
    """Return the peer ids of all known sites and their libp2p addresses, the most recently seen site first."""
    found = []
    latest = F("last_seen_at").desc(nulls_last=True)
    rows = Peer.objects.filter(blocked_at=None, addresses__icontains="/p2p/").order_by(latest)
    for told in rows.values_list("addresses", flat=True):
        addresses = tuple(one for one in told if is_multiaddr(one) and peer_of(one))
        if addresses:
            found.append((peer_of(addresses[0]), addresses))
    return found


def greet(peer_id: str) -> bool:
    """Say hello to a site that has just connected, known or unknown; return whether it has answered."""
    did = encode_did_key(PublicKey.from_peer_id(peer_id))
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        # Anybody may connect and answer: a site becomes known here only when its own hello is allowed.
        connections.introduce(destination(f"/p2p/{peer_id}"))
    elif peer.blocked_at is None:
        hello.greet(peer)
    return peer is None or peer.blocked_at is None


def announce_is_due() -> bool:
    """Say whether this site says hello to everybody this time: in a large network only some members do, by lot."""
    return random.random() * len(host.members()) < NUMBERS.p2p_gossip_hellos  # noqa: S311 - spreads load


def announce_pause_s() -> float:
    """Return for how many seconds a site that has said hello to everybody leaves that to other members."""
    return NUMBERS.p2p_gossip_hello_s * len(host.members()) / NUMBERS.p2p_gossip_hellos


def announce() -> None:
    """Publish a hello to all members, which nobody answers. Unreachable where no host runs."""
    record = own_record()
    if OUTSIDE.network is None or not record.addresses:
        return
    payload = {"Time": time.time_ns(), "Record": record.document(), "Version": get_release_version()}
    told = local_actor().compose(EMPTY, ANNOUNCE, payload, topic=HELLO)
    OUTSIDE.network.publish(HELLO, told.to_json(), NUMBERS.peer_hello_timeout_s)
