"""Hostile bytes for a minute: envelopes and tokens that are nearly right, read as a site reads them.

Every input is a good message of this run with some of it changed: bits, slices, numbers, names, nesting, encodings. It
must be read, or refused with a reason; nothing else may be raised, and memory must not grow. `ours` is the slowest in
milliseconds of CPU, the floor the slowest of the good messages. DMS_BENCH_SEED says what is drawn, DMS_FUZZ_S for how
long.
"""

import os
import random
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field

import psutil

from bench.result import Result
from capabilities.anchor.rules.context import CapabilityContext
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.tokens import TokenList, issue_token, verify_token
from node.actors.rules.envelope import Envelope, compose_envelope
from node.actors.rules.handle import Handle

BEHAVIOR = "/dms/node/resources/free"
SECONDS = 60.0
GROWTH_MAX_BYTES = 48 << 20
WORDS = (
    b"null", b"-1", b"1e999", b"18446744073709551616", b"0.5", b"[]", b"{}", b'""', b"true", b"NaN",
    b'"\\ud800"', b'"\\u0000"', b"\xff\xfe", b"\x00", b'"did:key:z"', b'"did:key:z6Mk"', b'{"uri":1}',
    b'{"dms":{}}', b'{"ucan":{}}', b'{"tok":[{}]}', b'"act":"revoke",', b'"exp":1,"exp":2,', b'"depth":-1,',
    b"[" * 400, b'{"chain":' * 60, b'"' + b"A" * 5000 + b'"', b"==", b'"%%%"', b"9" * 4000,
)  # fmt: skip


@dataclass(slots=True)
class Outcome:
    """What a run saw. `crashes`: the exceptions that are no refusals, with the input that raised them."""

    inputs: int = 0
    accepted: int = 0
    slowest_ms: float = 0.0
    slowest_good_ms: float = 0.0
    grown_bytes: int = 0
    crashes: list[tuple[str, bytes]] = field(default_factory=list)


class Parties:
    """A node that accepts what an organisation delegates, and a caller two delegations away from it."""

    def __init__(self) -> None:
        self.now_ns = time.time_ns()
        self.until_ns = self.now_ns + 3_600 * 1_000_000_000
        self.node, self.organisation = PrivateKey.generate(), PrivateKey.generate()
        self.unit, self.caller, self.actor = (PrivateKey.generate() for _ in range(3))
        self.did, self.handle = encode_did_key(self.node.public), Handle.from_key(self.node.public)
        require = issue_token(
            self.node,
            action="delegate",
            subject=encode_did_key(self.organisation.public),
            capabilities=["/dms"],
            expires_ns=self.until_ns + 1,
        )
        self.context = CapabilityContext(self.did, require=[require])

    def message(self) -> bytes:
        """Return a signed message with three tokens made for it alone."""
        unit, caller, actor = self.unit, self.caller, self.actor
        first = issue_token(
            self.organisation,
            action="delegate",
            subject=encode_did_key(unit.public),
            capabilities=["/dms"],
            expires_ns=self.until_ns,
        )
        second = issue_token(
            unit,
            action="delegate",
            subject=encode_did_key(caller.public),
            capabilities=["/dms/node"],
            expires_ns=self.until_ns,
            chain=first,
        )
        third = issue_token(
            caller,
            action="invoke",
            subject=encode_did_key(actor.public),
            audience=self.did,
            capabilities=[BEHAVIOR],
            expires_ns=self.until_ns,
            chain=second,
        )
        sender = Handle(actor.public, encode_did_key(caller.public), actor.public.peer_id(), "user-1")
        envelope = compose_envelope(
            to=self.handle,
            behavior=BEHAVIOR,
            sender=sender,
            payload={"note": "x" * 64},
            nonce=self.now_ns,
            now_ns=self.now_ns,
            reply_to=f"/dms/actor/replyto/{self.now_ns}",
            capabilities=TokenList((third,)).encode(),
        )
        return envelope.sign(actor).to_json()


class Fuzzer:
    """Draws inputs from a seed and reads them."""

    def __init__(self, seed: int) -> None:
        self._draw = random.Random(seed)
        self._parties = Parties()
        messages = [self._parties.message() for _ in range(20)]
        blobs = [bytes(Envelope.parse(message).capabilities or b"{}") for message in messages]
        self._readers: tuple[tuple[Callable[[bytes], object], list[bytes]], ...] = (
            (self._message, messages),
            (self._tokens, blobs),
        )

    def run(self, *, seconds: float = 0.0, inputs: int = 0) -> Outcome:
        """Read inputs for so long, or so many."""
        outcome = Outcome()
        for reader, good in self._readers:
            for data in good:
                outcome.slowest_good_ms = max(outcome.slowest_good_ms, self._read(reader, data, outcome))
        outcome.inputs = outcome.accepted = 0
        process = psutil.Process()
        ends_at = time.monotonic() + seconds
        settled = 0
        while outcome.inputs < inputs or (not inputs and time.monotonic() < ends_at):
            reader, good = self._draw.choice(self._readers)
            taken = self._read(reader, self._spoilt(self._draw.choice(good)), outcome)
            outcome.slowest_ms = max(outcome.slowest_ms, taken)
            if not settled and outcome.inputs >= (inputs // 4 or 5_000):
                settled = process.memory_info().rss
        outcome.grown_bytes = max(0, process.memory_info().rss - settled) if settled else 0
        return outcome

    def _read(self, reader: Callable[[bytes], object], data: bytes, outcome: Outcome) -> float:
        outcome.inputs += 1
        begun = time.thread_time()
        try:
            reader(data)
            outcome.accepted += 1
        except Refusal:
            pass
        except Exception as error:  # noqa: BLE001 - whatever it is, it is what is looked for
            if len(outcome.crashes) < 20:
                outcome.crashes.append((f"{type(error).__name__}: {error}"[:300], data))
        return (time.thread_time() - begun) * 1000

    def _message(self, data: bytes) -> None:
        envelope = Envelope.parse(data)
        envelope.check_expiry(self._parties.now_ns)
        envelope.verify()
        sender, wanted = envelope.sender, (envelope.behavior,)
        context, now_ns = self._parties.context, self._parties.now_ns
        blob = envelope.capabilities
        if envelope.broadcast:
            context.admit_broadcast(sender.did, sender.id_did, envelope.topic, wanted, blob, now_ns)
        else:
            context.admit(sender.did, sender.id_did, self._parties.did, wanted, blob, now_ns)

    def _tokens(self, data: bytes) -> None:
        for token in TokenList.parse(data).tokens:
            verify_token(token, now_ns=self._parties.now_ns)
        TokenList.parse_leniently(data)

    def _spoilt(self, data: bytes) -> bytes:
        draw = self._draw
        for _ in range(draw.choice((1, 1, 1, 2, 3, 8))):
            at, to = sorted((draw.randrange(len(data) + 1), draw.randrange(len(data) + 1)))
            way = draw.randrange(7)
            if way == 0 and data:  # a bit
                at = min(at, len(data) - 1)
                data = data[:at] + bytes([data[at] ^ (1 << draw.randrange(8))]) + data[at + 1 :]
            elif way == 1:  # cut
                data = data[:at]
            elif way == 2:  # a slice again
                data = data[:to] + data[at : min(to, at + 2000)] + data[to:]
            elif way == 3:  # a slice gone
                data = data[:at] + data[min(to, at + 40) :]
            elif way == 4:  # a word put in
                data = data[:at] + draw.choice(WORDS) + data[at:]
            elif way == 5:  # a value replaced
                data = self._replaced(data)
            else:  # random bytes
                data = data[:at] + draw.randbytes(draw.randrange(1, 64)) + data[at:]
        return data

    def _replaced(self, data: bytes) -> bytes:
        """Put a word where a member's value was."""
        positions = [at for at, letter in enumerate(data) if letter == 0x3A]  # a colon
        if not positions:
            return data
        at = self._draw.choice(positions) + 1
        end = min(
            (place for mark in b",}]" if (place := data.find(bytes([mark]), at)) >= 0), default=len(data)
        )
        return data[:at] + self._draw.choice(WORDS) + data[end:]


def run() -> list[Result]:
    """Read hostile bytes for a minute."""
    seed = int(os.environ.get("DMS_BENCH_SEED", "1"))
    seconds = float(os.environ.get("DMS_FUZZ_S", SECONDS))
    outcome = Fuzzer(seed).run(seconds=seconds)
    for said, data in outcome.crashes:
        print(f"{said}\n  {data!r}", file=sys.stderr)
    grown = outcome.grown_bytes / (1 << 20)
    print(f"{outcome.inputs} inputs, {outcome.accepted} accepted, {grown:.1f} MiB grown", file=sys.stderr)
    good = not outcome.crashes and outcome.grown_bytes < GROWTH_MAX_BYTES
    return [Result("fuzz", outcome.slowest_ms, outcome.slowest_good_ms, "ms (slowest)", passed=good)]
