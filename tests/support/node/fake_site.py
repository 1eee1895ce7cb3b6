"""Another site, as far as this one can tell: a key, an address, and signed answers, in place of the transport."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from capabilities.token.rules import tokens
from node.actors.rules.envelope import Envelope
from node.actors.rules.handle import Handle
from node.outside import OUTSIDE
from node.peers.rules.addresses import AddressRecord

NS = 1_000_000_000
ADDRESS = "http://127.0.0.1:7"


@dataclass
class FakeSite:
    """`answer` gets each envelope and returns the payload of the reply, or raises what the door would."""

    answer: Callable[[Envelope], Any] = lambda envelope: {}
    key: PrivateKey = field(default_factory=PrivateKey.generate)
    name: str = "there"
    clock_ahead_ns: int = 0
    seen: list[Envelope] = field(default_factory=list)
    failures: list[Exception] = field(default_factory=list)

    @property
    def did(self) -> str:
        return encode_did_key(self.key.public)

    @property
    def actor(self) -> Handle:
        return Handle.from_key(self.key.public)

    def now_ns(self) -> int:
        return time.time_ns() + self.clock_ahead_ns

    def record(self, **changes: Any) -> AddressRecord:
        found: dict[str, Any] = {"name": self.name, "peers": {}, "addresses": [ADDRESS]} | changes
        return AddressRecord.issue(self.key, now_ns=self.now_ns(), **found)

    def token(self, subject: str, *paths: str, action: str = "delegate", **more: Any) -> tokens.Token:
        more.setdefault("expires_ns", time.time_ns() + 3600 * NS)
        return tokens.issue_token(self.key, action=action, subject=subject, capabilities=paths, **more)

    def send_envelope(
        self, envelope: bytes, address: str, verb: str, timeout_s: float, connect_s: float
    ) -> bytes:
        if self.failures:
            raise self.failures.pop(0)
        found = Envelope.parse(envelope)
        found.verify()
        self.seen.append(found)
        try:
            found.check_expiry(self.now_ns())
            payload = self.answer(found)
        except Refusal as refusal:
            payload = refusal.to_problem()
        reply = found.reply(payload, nonce=time.time_ns(), source=self.actor).sign(self.key)
        return b"[" + reply.to_json() + b"]" if verb == "broadcast" else reply.to_json()

    def handle(self, address: str, timeout_s: float) -> bytes:
        return json.dumps(self.actor.document()).encode()


@contextmanager
def make_reachable(other: FakeSite) -> Iterator[FakeSite]:
    """Put `other` behind every http address."""
    kept = OUTSIDE.transports
    OUTSIDE.transports = {**kept, "https": other, "libp2p": other}
    try:
        yield other
    finally:
        OUTSIDE.transports = kept
