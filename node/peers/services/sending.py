"""Messages to other sites: destination, address, retries, and outcome."""

from __future__ import annotations

import itertools
import json
import random
import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import InvalidDidError
from capabilities.key.rules.keys import InvalidKeyError
from capabilities.rules.gojson import read_storable_int
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.actors.actor import local_actor
from node.actors.registry import REGISTRY
from node.actors.rules.envelope import Envelope, Payload
from node.actors.rules.handle import Handle, HandleFault
from node.actors.rules.inboxes import reply_read
from node.logger.rules.spans import TRACES, carried, happened
from node.models import Peer
from node.outside import transport_of
from node.peers.exclusions import check_not_blocked, check_not_ended
from node.peers.rules.addresses import address_check, pinned
from node.peers.rules.delivery import Carried, RefusedThere, Unreachable
from node.peers.rules.multiaddr import is_multiaddr, multiaddr_check, peer_of
from node.peers.selectors.names import find_site
from node.peers.services.host import host_await, host_up
from node.peers.services.parallel import at_once
from node.peers.services.peers import peer_answered, peer_failed, peer_seen
from node.workers.stopping import leave_if_stopping, pause

MS = 1_000_000
EXPIRED = ("message_expired", "invalid_message")
# A smaller difference does not prove that the clocks are wrong, because an expired message was also on its way.
CLOCK_SURE_MS = 2_000


@dataclass(frozen=True, slots=True)
class Destination:
    """The receiver of a message and the addresses of its site. `peer`: the row, when the site is known here.

    `pin`: SHA-256 of the site's self-signed certificate; by default the one in the known site's record.
    """

    handle: Handle
    addresses: tuple[str, ...]
    peer: Peer | None = None
    pin: str = ""

    @property
    def certificate(self) -> str:
        """The fingerprint of the certificate to expect there; empty for a public certificate."""
        return self.pin or (self.peer.pin if self.peer else "")

    @property
    def name(self) -> str:
        """The name for people."""
        return str(self.peer or self.handle.did)

    @property
    def own(self) -> bool:
        """Whether it is this site itself."""
        return self.handle.public_key == local_actor().handle.public_key


@dataclass(frozen=True, slots=True)
class Answer:
    """An answer: its content, the site that gave it, the address that was used, and the round trip."""

    payload: Any
    did: str
    address: str
    rtt_ms: float


def destination(text: str) -> Destination:
    """Return the site that `text` names: by an address, a DID, a peer id, a handle, or the name of a known site.

    Refusal when it names no site; Unreachable when no address of the site is known.
    """
    if text.startswith(("http://", "https://")):
        return _at(text)
    if is_multiaddr(text):
        return _at_multiaddr(text)
    try:
        if text.startswith("{"):
            handle = Handle.parse(json.loads(text))
        elif "@" in text:
            handle = Handle.from_text(text)
        elif text.startswith("did:"):
            handle = Handle.of_did(text)
        else:
            handle = _resolve_id_or_name(text)
    except (InvalidDidError, InvalidKeyError, HandleFault, ValueError) as fault:
        raise Refusal(
            "bad_destination",
            f"{text[:200]!r} is neither a known site nor a DID nor an address: {fault}",
            hint=f"{DMS} peers list shows the known sites; an address begins with https:// or http://",
        ) from None
    if handle.public_key == local_actor().handle.public_key:
        return Destination(handle, ("local",))
    peer = Peer.objects.filter(did=handle.did).first()
    check_not_ended(handle.did)
    if peer is None:
        if host_up():
            # The libp2p host may find the site, or be connected to it already.
            return Destination(handle, (f"/p2p/{handle.host}",))
        raise Unreachable("address", f"no address of {handle.did} is known here")
    return of_peer(peer, handle)


def _resolve_id_or_name(text: str) -> Handle:
    """Return the handle for a peer id or a site's name. The id comes first: a site can give itself any name."""
    try:
        return Handle.of_peer_id(text)
    except ValueError:
        if site := find_site(text):
            return Handle.of_did(site.did)
        raise


def of_peer(peer: Peer, handle: Handle | None = None) -> Destination:
    """Return a known site with its addresses: the one that worked last, then HTTPS, which costs less than libp2p."""
    check_not_ended(peer.did)
    check_not_blocked(peer)
    cheapest = sorted(peer.addresses, key=is_multiaddr)
    ordered = list(dict.fromkeys([*([peer.used_address] if peer.used_address else []), *cheapest]))
    if not ordered:
        raise Unreachable("address", f"{peer} has published no address")
    plain = [address for address in ordered if not is_multiaddr(address)]
    if 0 < len(plain) < len(ordered) and not host_up():
        ordered = plain
    return Destination(handle or Handle.of_did(peer.did), tuple(ordered), peer)


def _at(text: str) -> Destination:
    address = address_check(text, plain=True)
    known = next((peer for peer in Peer.objects.exclude(record=None) if address in peer.addresses), None)
    answer = transport_of(address).handle(
        pinned(address, known.pin if known else ""), NUMBERS.peer_connect_timeout_s
    )
    try:
        handle = Handle.parse(json.loads(answer))
    except ValueError:
        raise Unreachable("http", f"{address} does not answer like a DMS site", address=address) from None
    if handle.public_key is None:
        raise Unreachable("http", f"the site at {address} does not show its key", address=address)
    if handle.public_key == local_actor().handle.public_key:
        return Destination(handle, ("local",))
    peer = Peer.objects.filter(did=handle.did).first()
    check_not_ended(handle.did)
    check_not_blocked(peer)
    others = [other for other in peer.addresses if other != address] if peer else []
    return Destination(handle, (address, *others), peer)


def _at_multiaddr(text: str) -> Destination:
    address = multiaddr_check(text, peer=True)
    handle = Handle.of_peer_id(peer_of(address))
    if handle.public_key == local_actor().handle.public_key:
        return Destination(handle, ("local",))
    peer = Peer.objects.filter(did=handle.did).first()
    check_not_ended(handle.did)
    check_not_blocked(peer)
    host_await()  # before the message is signed, which may expire sooner than the host starts
    return Destination(handle, (address,), peer)


@dataclass(frozen=True, slots=True, eq=False)
class Ask:
    """One question of several that are asked at the same time. It expires `ahead_ns` later than usual."""

    to: Destination | Peer
    behavior: str
    payload: Payload = None
    ahead_ns: int = 0


def ask(
    to: Destination,
    behavior: str,
    payload: Payload,
    *,
    timeout_s: float = NUMBERS.envelope_expiry_s,
    ahead_ns: int = 0,
    rounds: int = 0,
) -> Answer:
    """Invoke a behavior of another site as this site's node and return its answer.

    `rounds`: how often each address is tried; 0: until the message expires.
    Raise RefusedThere when the site refuses, Unreachable when it does not answer; both say why.
    """
    question = _question(to, behavior, payload, timeout_s, ahead_ns)
    with recording_failure(to):
        return _heard(to, question, _put(to, question, timeout_s, rounds))


def ask_many(asks: Sequence[Ask], *, timeout_s: float) -> Generator[tuple[Ask, Answer | Refusal], None, None]:
    """Ask all questions at the same time; yield each with its answer, or with a Refusal, as the answers come.

    The Refusal is RefusedThere (the other site refuses), Unreachable (with the step that failed), or one of this site
    itself. Every question is yielded once, within little more than `timeout_s` seconds. A caller that stops early does
    not wait. Only the caller's thread uses the database.
    """
    ready: list[tuple[Ask, Destination, Envelope]] = []
    refused: list[tuple[Ask, Refusal]] = []
    for one in asks:
        try:
            to = of_peer(one.to) if isinstance(one.to, Peer) else one.to
            ready.append((one, to, _question(to, one.behavior, one.payload, timeout_s, one.ahead_ns)))
        except Refusal as refusal:
            refused.append((one, refusal))
    # There may be fewer threads than questions: sites that answered last time go first.
    ready.sort(key=lambda item: item[1].peer is not None and item[1].peer.state == "unreachable")
    yield from refused
    work = [partial(_put, to, question, timeout_s) for _, to, question in ready]
    for index, future in at_once(work, timeout_s):
        one, to, question = ready[index]
        try:
            with recording_failure(to):
                if future is None:
                    raise no_answer(to, timeout_s)
                end: Answer | Refusal = _heard(to, question, future.result())
        except Refusal as refusal:
            end = refusal
        yield one, end


def no_answer(to: Destination, timeout_s: float) -> Unreachable:
    """Return the refusal for a site whose answer has not come in time."""
    return Unreachable("answer", f"{to.name} did not answer within {timeout_s:.0f} s")


def _question(
    to: Destination, behavior: str, payload: Payload, timeout_s: float, ahead_ns: int = 0
) -> Envelope:
    if to.own:
        raise Refusal(
            "own_site", "this is the site itself", status=409, hint="invoke it without a destination"
        )
    return local_actor().compose(
        to.handle, behavior, payload, reply=True, timeout_s=timeout_s, ahead_ns=ahead_ns
    )


def _put(to: Destination, question: Envelope, timeout_s: float, rounds: int = 0) -> tuple[bytes, str, float]:
    """Carry a question in a span of its own, which is the parent of the other site's."""
    entry = REGISTRY.get(question.behavior) if TRACES.on else None
    with TRACES.span(f"ask {entry.declared}" if entry else "ask", kind="CLIENT", site=to.handle.did):
        envelope = replace(question, traceparent=carried()).to_json()
        data, address, rtt_ms = carry(to, envelope, "invoke", timeout_s, rounds)
        happened("answered", transport="libp2p" if is_multiaddr(address) else "https")
        return data, address, rtt_ms


def _heard(to: Destination, question: Envelope, came: tuple[bytes, str, float]) -> Answer:
    data, address, rtt_ms = came
    said = answered(data, question)
    if to.peer is not None:
        peer_seen(to.peer, address=address, rtt_ms=rtt_ms)
        if isinstance(data, Carried):
            peer_answered(to.peer, data)
    return Answer(accepted(said, to), to.handle.did, address, rtt_ms)


def accepted(said: Any, to: Destination) -> Any:
    """Return the signed answer of a site; raise RefusedThere when it is a refusal."""
    if isinstance(said, dict) and str(said.get("type", "")).startswith("urn:dms:problem:"):
        raise RefusedThere(said, to.name, signed=True)
    return said


@contextmanager
def recording_failure(to: Destination) -> Iterator[None]:
    """Record that a known site could not be reached, and report a wrong clock as such, not as a refusal."""
    try:
        yield
    except Unreachable as fault:
        if to.peer is not None:
            peer_failed(to.peer, fault.detail, str(fault.members.get("address", "")))
        raise
    except RefusedThere as refused:
        _clock(refused, to)
        raise


def answered(data: bytes, question: Envelope) -> Any:
    """Return the content of the reply in `data`, after checking that it is from the receiver of `question`."""
    reply, said = reply_read(data)
    if (
        reply.sender.public_key != question.to.public_key
        or reply.to != question.sender
        or reply.behavior != question.reply_to
    ):
        raise Unreachable(
            "http",
            f"the answer is from {reply.sender} to {reply.to}: somebody else answers at this address",
        )
    return said


def carry(
    to: Destination, envelope: bytes, verb: str, timeout_s: float, rounds: int = 0
) -> tuple[bytes, str, float]:
    """Send an envelope to the first address of the site that works; return the answer, that address, and the ms.

    Failed tries are repeated after growing, uneven pauses until the message expires, but only while the site has
    certainly not handled it. The site's row does not change: see `recording_failure`.
    """
    ends_at = time.monotonic() + timeout_s
    failures: dict[str, Unreachable] = {}
    addresses = list(to.addresses)
    for attempt in range(rounds) if rounds else itertools.count():
        tried = tuple(addresses)
        for index, address in enumerate(tried):
            if is_multiaddr(address):
                host_await()
            left_s = ends_at - time.monotonic()
            if left_s <= 0:
                break
            begin = time.monotonic()
            try:
                # An address that does not even connect must leave time for the next ones.
                connect_s = min(left_s / (len(tried) - index), NUMBERS.peer_connect_timeout_s)
                place = pinned(address, to.certificate)
                data = transport_of(address).carry(envelope, place, verb, left_s, connect_s)
            except Unreachable as fault:
                leave_if_stopping()  # this worker has cut the connection itself
                # A try that had hardly any time left proves nothing: keep the earlier failure.
                if address not in failures or left_s >= NUMBERS.peer_connect_timeout_s:
                    failures[address] = fault
                if not fault.again:
                    raise
                if fault.lasting:
                    addresses.remove(address)
            else:
                return data, address, (time.monotonic() - begin) * 1000
        pause_s = pause_before(attempt)
        if not addresses or attempt + 1 == rounds or time.monotonic() + pause_s >= ends_at:
            break
        pause(pause_s)
    raise _together(failures, to)


def pause_before(attempt: int) -> float:
    """Return how many seconds to wait before the next try; uneven, so that many senders do not come at once."""
    most_s = min(NUMBERS.peer_try_pause_s * float(2 ** min(attempt, 30)), NUMBERS.peer_try_pause_max_s)
    return most_s * random.uniform(0.5, 1.0)  # noqa: S311 - spreads load, guards nothing


def _together(failures: dict[str, Unreachable], to: Destination) -> Unreachable:
    if not failures:
        return Unreachable("answer", f"there was no time left to reach {to.name}")
    *_, last = failures.values()
    if len(failures) == 1:
        return last
    return Unreachable(last.step, "; ".join(fault.detail for fault in failures.values()))


def _clock(refused: RefusedThere, to: Destination) -> None:
    """Raise Unreachable with the step `clock` if the other site refused because the clocks differ."""
    there_ns = read_storable_int(refused.members.get("now_ns"))
    if refused.code not in EXPIRED or there_ns is None:
        return
    offset_ms = (there_ns - time.time_ns()) // MS
    if abs(offset_ms) < CLOCK_SURE_MS:
        return
    way = "ahead of" if offset_ms > 0 else "behind"
    raise Unreachable(
        "clock",
        f"{to.name} refuses the message: its clock is {abs(offset_ms) / 1000:.0f} s {way} ours",
        offset_ms=offset_ms,
    )
