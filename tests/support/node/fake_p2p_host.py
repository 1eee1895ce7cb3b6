"""What a libp2p host sees, in place of one: any number of known sites always the same ones."""

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from django.utils import timezone

from capabilities.key.rules.did import decode_did_key, encode_did_key
from capabilities.key.rules.keys import KeyType, PrivateKey
from node.models import NetworkHost, Peer
from node.outside import OUTSIDE

GOOD = {"deed": "hello_both", "count": 1.0, "worth": 5.0, "why": "it greets, and answers a greeting"}
BAD = {"deed": "invalid", "count": 1.7, "worth": -2890.0, "why": "messages that are malformed"}


@dataclass
class FakeP2pHost:
    """Answers what `workers.p2p.loop.main` answers."""

    answers: dict[str, Any] = field(default_factory=dict)

    def query_host(self, what: str, timeout_s: float) -> Any:
        return self.answers[what]


def did_number(number: int) -> str:
    """Return a real DID, always the same for a number."""
    return encode_did_key(PrivateKey(KeyType.Ed25519, hashlib.sha256(b"site %d" % number).digest()).public)


def create_known_sites(count: int) -> list[Peer]:
    """Make `count` known sites."""
    now = timezone.now()
    rows = [
        Peer(
            did=did_number(n),
            name=f"lab{n:03}",
            via="hello",
            version="0.9.0",
            addresses=[f"/ip4/10.0.{n // 250}.{n % 250}/tcp/9000"],
            used_address=f"/ip4/10.0.{n // 250}.{n % 250}/tcp/9000",
            last_seen_at=now - timedelta(seconds=n % 40),
            rtt_ms=float(1 + n * 7 % 190),
        )
        for n in range(count)
    ]
    return Peer.objects.bulk_create(rows)


def make_fake_host(peers: list[Peer]) -> FakeP2pHost:
    """Return a host that sees `peers`: seven of ten are connected, and every eleventh is banned."""
    live, scores = {}, {}
    for n, peer in enumerate(peers):
        one, banned = decode_did_key(peer.did).peer_id(), n % 11 == 10
        if n % 10 < 7:
            live[one] = {
                "addresses": [],
                "rtt_ms": float(peer.rtt_ms or 0),
                "connected_s": 30.0 + n,
                "topics": ["/nunet/hello", "/nunet/status"],
                "score": 5.0,
            }
        scores[one] = {
            "Score": -2890.0 if banned else 5.0,
            "Standing": "graylisted" if banned else "good",
            "Meaning": "its messages are ignored" if banned else "it takes part",
            "Reasons": [BAD, GOOD] if banned else [GOOD],
            "BannedFor": 480.0 if banned else 0.0,
            "BanReason": "messages that are malformed: 2, worth -2890" if banned else "",
        }
    counts = [
        ["/nunet/hello", "accept", 4000],
        ["/nunet/hello", "signature", 3],
        ["/nunet/status", "signature", 1],
        ["/nunet/status", "rate", 1200],
        ["/nunet/status", "published", 70],
    ]
    return FakeP2pHost({"peers": live, "score": scores, "counts": counts, "dht": []})


@contextmanager
def install_fake_host(host: FakeP2pHost) -> Iterator[FakeP2pHost]:
    """Have the site's host be `host`, and up."""
    kept = OUTSIDE.network
    OUTSIDE.network = host  # type: ignore[assignment]
    now = timezone.now()
    NetworkHost.objects.update_or_create(
        pk=NetworkHost.ONE,
        defaults={
            "state": NetworkHost.State.UP,
            "beat_at": now + timedelta(days=1),  # it goes on living, however long the test takes
            "since": now,
            "addresses": ["/ip4/10.0.0.9/tcp/9000"],
        },
    )
    try:
        yield host
    finally:
        OUTSIDE.network = kept
