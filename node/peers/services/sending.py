"""Messages to other sites, singly or in parallel: destination, address, retries, and outcome.

Work that runs in parallel must not touch the database. The caller stores the results, in one thread with one
connection, so that no thread leaves a connection open.
"""

import contextvars
import itertools
import json
import random
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from concurrent.futures import TimeoutError as FutureTimeout
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import InvalidDidError
from capabilities.key.rules.keys import InvalidKeyError
from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.gojson import read_storable_int
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from capabilities.rules.version import get_release_version
from node.actors.actor import get_local_actor
from node.actors.registry import REGISTRY
from node.actors.rules.envelope import Envelope, Payload
from node.actors.rules.handle import Handle, HandleError
from node.actors.rules.inboxes import extract_verified_reply
from node.logger.rules.spans import TRACES, add_span_event, carried
from node.models import Peer
from node.outside import get_transport
from node.peers.exclusions import (
    find_outdated_peer,
    is_agreement_end,
    require_agreement_not_ended,
    require_not_blocked,
)
from node.peers.rules.addresses import append_certificate_pin, validate_site_url
from node.peers.rules.delivery import RefusedThere, ResponseBytes, Unreachable
from node.peers.rules.endpoint import EndpointAddress, order_with_endpoint
from node.peers.rules.multiaddr import (
    extract_peer_id,
    get_transport_name,
    is_endpoint_address,
    is_multiaddr,
    multiaddr_check,
)
from node.peers.selectors.machines import find_site
from node.peers.services.endpoint import is_endpoint_enabled
from node.peers.services.host import is_p2p_host_up, select_usable_addresses, start_p2p_host
from node.peers.services.peers import (
    TEXT_MAX,
    accept_peer_release,
    record_agreement_state,
    record_peer_failure,
    record_peer_seen,
    record_response_origin,
)
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping

HELLO = "/public/hello"
MS = 1_000_000
EXPIRED = ("message_expired", "invalid_message")
# A smaller difference does not prove that the clocks are wrong, because an expired message was also on its way.
CLOCK_SURE_MS = 2_000

# Work gets this much longer than its own time limit before it counts as lost.
GRACE_S = 0.5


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
    def is_own_site(self) -> bool:
        """Whether it is this site itself."""
        return self.handle.public_key == get_local_actor().handle.public_key


@dataclass(frozen=True, slots=True)
class PeerResponse:
    """An answer: its content, the site that gave it, the address that was used, and the round trip."""

    payload: Any
    did: str
    address: str
    rtt_ms: float


def resolve_peer_destination(text: str) -> Destination:
    """Return the site that `text` names: by an address, a DID, a peer id, a handle, or the name of a known site.

    Refusal when it names no site; Unreachable when no address of the site is known.
    """
    if text.startswith(("http://", "https://")):
        return resolve_site_url(text)
    if is_multiaddr(text):
        return _resolve_multiaddr(text)
    try:
        if text.startswith("{"):
            handle = Handle.parse(json.loads(text))
        elif "@" in text:
            handle = Handle.from_text(text)
        elif text.startswith("did:"):
            handle = Handle.from_did(text)
        else:
            handle = _resolve_id_or_name(text)
    except (InvalidDidError, InvalidKeyError, HandleError, ValueError) as error:
        raise Refusal(
            "bad_destination",
            f"{text[:200]!r} is neither a known site nor a DID nor an address: {error}",
            hint=f"{DMS} machines peers list shows the known sites; an address begins with https:// or http://",
        ) from None
    if handle.public_key == get_local_actor().handle.public_key:
        return Destination(handle, ("local",))
    peer = Peer.objects.filter(did=handle.did).first()
    require_agreement_not_ended(handle.did)
    if peer is None:
        if is_p2p_host_up():
            # The libp2p host may find the site, or be connected to it already.
            return Destination(handle, (f"/p2p/{handle.host}",))
        raise Unreachable("address", f"no address of {handle.did} is known here")
    return build_peer_destination(peer, handle)


def _resolve_id_or_name(text: str) -> Handle:
    """Return the handle for a peer id or a site's name. The id comes first: a site can give itself any name."""
    try:
        return Handle.from_peer_id(text)
    except ValueError:
        if site := find_site(text):
            return Handle.from_did(site.did)
        raise


def build_peer_destination(peer: Peer, handle: Handle | None = None) -> Destination:
    """Return a known site with its addresses: the one that worked last, then HTTPS, iroh and libp2p."""
    require_agreement_not_ended(peer.did)
    require_not_blocked(peer)
    ordered = list_peer_addresses(peer)
    if not ordered:
        raise Unreachable("address", f"{peer} has published no address")
    return Destination(handle or Handle.from_did(peer.did), select_usable_addresses(ordered), peer)


def list_peer_addresses(peer: Peer) -> list[str]:
    """Return the addresses at which a known site may be reached, in the order to try them."""
    if peer.endpoint_key and is_endpoint_enabled():
        addresses = order_with_endpoint(peer.addresses, EndpointAddress(peer.endpoint_key))
        return sorted(addresses, key=lambda address: address != peer.used_address)
    addresses = sorted(peer.addresses, key=is_multiaddr)
    # The last address need not be a published one: `peers connect` may have found the site there.
    if peer.used_address and not is_endpoint_address(peer.used_address):
        addresses.insert(0, peer.used_address)
    return list(dict.fromkeys(addresses))


def resolve_site_url(text: str, pin: str = "") -> Destination:
    """Return the site at an address. Without a `pin`, expect the certificate of the peer that is known there."""
    address = validate_site_url(text, allow_http=True)
    if not pin:
        pin = next(
            (peer.pin for peer in Peer.objects.filter(record__isnull=False) if address in peer.addresses), ""
        )
    response = get_transport(address).handle(
        append_certificate_pin(address, pin), NUMBERS.peer_connect_timeout_s
    )
    try:
        handle = Handle.parse(json.loads(response))
    except ValueError:
        raise Unreachable("http", f"{address} does not answer like a DMS site", address=address) from None
    if handle.public_key is None:
        raise Unreachable("http", f"the site at {address} does not show its key", address=address)
    if handle.public_key == get_local_actor().handle.public_key:
        return Destination(handle, ("local",))
    peer = Peer.objects.filter(did=handle.did).first()
    require_agreement_not_ended(handle.did)
    require_not_blocked(peer)
    others = [other for other in peer.addresses if other != address] if peer else []
    if not is_p2p_host_up():
        others = [other for other in others if not is_multiaddr(other)]
    return Destination(handle, (address, *others), peer)


def _resolve_multiaddr(text: str) -> Destination:
    address = multiaddr_check(text, peer=True)
    handle = Handle.from_peer_id(extract_peer_id(address))
    if handle.public_key == get_local_actor().handle.public_key:
        return Destination(handle, ("local",))
    peer = Peer.objects.filter(did=handle.did).first()
    require_agreement_not_ended(handle.did)
    require_not_blocked(peer)
    start_p2p_host()  # before the message is signed, which may expire sooner than the host starts
    return Destination(handle, (address,), peer)


@dataclass(frozen=True, slots=True, eq=False)
class PeerRequest:
    """One question of several that are asked at the same time. It expires `ahead_ns` later than usual.

    `rounds`: how often each address is tried; 0: until the message expires.
    """

    to: Destination | Peer
    behavior: str
    payload: Payload = None
    ahead_ns: int = 0
    rounds: int = 0


def invoke_peer(
    to: Destination,
    behavior: str,
    payload: Payload,
    *,
    timeout_s: float = NUMBERS.envelope_expiry_s,
    ahead_ns: int = 0,
    rounds: int = 0,
) -> PeerResponse:
    """Invoke a behavior of another site as this site's node and return its answer.

    `rounds`: how often each address is tried; 0: until the message expires.
    Raise RefusedThere when the site refuses, Unreachable when it does not answer; both say why.
    """
    request = _compose_request(to, behavior, payload, timeout_s, ahead_ns)
    with recording_failure(to):
        return _process_response(to, request, _send_traced(to, request, timeout_s, rounds))


def ask_many(
    asks: Sequence[PeerRequest], *, timeout_s: float
) -> Generator[tuple[PeerRequest, PeerResponse | Refusal]]:
    """Ask all questions at the same time; yield each with its answer, or with a Refusal, as the answers come.

    The Refusal is RefusedThere (the other site refuses), Unreachable (with the step that failed), or one of this site
    itself. Every question is yielded once, within little more than `timeout_s` seconds. A caller that stops early does
    not wait. Only the caller's thread uses the database.
    """
    ready: list[tuple[PeerRequest, Destination, Envelope]] = []
    refused: list[tuple[PeerRequest, Refusal]] = []
    for peer_request in asks:
        try:
            to = (
                build_peer_destination(peer_request.to)
                if isinstance(peer_request.to, Peer)
                else peer_request.to
            )
            ready.append(
                (
                    peer_request,
                    to,
                    _compose_request(
                        to, peer_request.behavior, peer_request.payload, timeout_s, peer_request.ahead_ns
                    ),
                )
            )
        except Refusal as refusal:
            refused.append((peer_request, refusal))
    # There may be fewer threads than questions: sites that answered last time go first.
    ready.sort(key=lambda item: item[1].peer is not None and item[1].peer.state == "unreachable")
    yield from refused
    work = [partial(_send_traced, to, request, timeout_s, ask.rounds) for ask, to, request in ready]
    for index, future in run_concurrently(work, timeout_s):
        peer_request, to, request = ready[index]
        try:
            with recording_failure(to):
                if future is None:
                    raise build_no_response_error(to, timeout_s)
                outcome: PeerResponse | Refusal = _process_response(to, request, future.result())
        except Refusal as refusal:
            outcome = refusal
        yield peer_request, outcome


def require_supported_release(peer: Peer) -> None:
    """Ask a site which release it runs now. Raise Refusal if that is too old, or if the site cannot be asked."""
    # Every release knows these fields.
    payload = {"Time": time.time_ns(), "Version": get_release_version()}
    response = invoke_peer(
        build_peer_destination(peer), HELLO, payload, timeout_s=NUMBERS.peer_hello_timeout_s, rounds=1
    )
    accept_peer_release(peer, response.payload.get("Version") if isinstance(response.payload, dict) else None)


def refuse_outdated_sender(did: str, behavior: str) -> None:
    """Refuse a message from a site whose release is too old. A hello names the release itself.

    The stored release is only a reason to ask, because the site may have been upgraded since its last hello.
    """
    if behavior != HELLO and (peer := find_outdated_peer(did)):
        with suppress(Refusal):  # a site that cannot be asked is judged by its own hellos
            require_supported_release(peer)
        if refusal := peer.release_refusal:
            raise refusal


def _refuse_outdated_receiver(peer: Peer | None, behavior: str) -> None:
    # Asking a site that is down would delay the questions to all others.
    if behavior != HELLO and peer and peer.release_refusal and peer.state != "unreachable":
        require_supported_release(peer)


def build_no_response_error(to: Destination, timeout_s: float) -> Unreachable:
    """Return the refusal for a site whose answer has not come in time."""
    return Unreachable("answer", f"{to.name} did not answer within {timeout_s:.0f} s")


def _compose_request(
    to: Destination, behavior: str, payload: Payload, timeout_s: float, ahead_ns: int = 0
) -> Envelope:
    if to.is_own_site:
        raise Refusal(
            "own_site", "this is the site itself", status=409, hint="invoke it without a destination"
        )
    _refuse_outdated_receiver(to.peer, behavior)
    return get_local_actor().compose(
        to.handle, behavior, payload, reply=True, timeout_s=timeout_s, ahead_ns=ahead_ns
    )


def _send_traced(
    to: Destination, request: Envelope, timeout_s: float, rounds: int = 0
) -> tuple[bytes, str, float]:
    """Carry a question in a span of its own, which is the parent of the other site's."""
    entry = REGISTRY.get(request.behavior) if TRACES.is_enabled else None
    with TRACES.span(f"ask {entry.declared_path}" if entry else "ask", kind="CLIENT", site=to.handle.did):
        envelope = replace(request, traceparent=carried()).to_json()
        data, address, rtt_ms = send_with_retries(to, envelope, "invoke", timeout_s, rounds)
        add_span_event("answered", transport=get_transport_name(address))
        return data, address, rtt_ms


def _process_response(to: Destination, request: Envelope, delivery: tuple[bytes, str, float]) -> PeerResponse:
    data, address, rtt_ms = delivery
    payload = extract_verified_reply(data, request)
    if to.peer is not None:
        # A request about running work may wait for news, or carry files. Its time would make the site look far away.
        is_about_work = request.behavior.startswith("/dms/ensemble/")
        record_peer_seen(to.peer, address=address, rtt_ms=None if is_about_work else rtt_ms)
        if isinstance(data, ResponseBytes):
            record_response_origin(to.peer, data)
    return PeerResponse(require_not_refused(payload, to), to.handle.did, address, rtt_ms)


def require_not_refused(payload: Any, to: Destination) -> Any:
    """Return the signed answer of a site; raise RefusedThere when it is a refusal."""
    if isinstance(payload, dict) and str(payload.get("type", "")).startswith("urn:dms:problem:"):
        raise RefusedThere(payload, to.name, signed=True)
    return payload


@contextmanager
def recording_failure(to: Destination) -> Iterator[None]:
    """Record that a known site could not be reached, and report a wrong clock as such, not as a refusal."""
    try:
        yield
    except Unreachable as error:
        if to.peer is not None:
            record_peer_failure(
                to.peer, PlainText(error.detail[:TEXT_MAX]), str(error.members.get("address", ""))
            )
        raise
    except RefusedThere as refused:
        if to.peer is not None and is_agreement_end(refused):
            record_agreement_state(to.peer, has_ended=True)
        _raise_for_clock_skew(refused, to)
        raise


def send_with_retries(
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
            left_s = ends_at - time.monotonic()
            if left_s <= 0:
                break
            started = time.monotonic()
            try:
                # An address that does not even connect must leave time for the next ones.
                connect_s = min(left_s / (len(tried) - index), NUMBERS.peer_connect_timeout_s)
                pinned_address = append_certificate_pin(address, to.certificate)
                data = get_transport(address).send_envelope(envelope, pinned_address, verb, left_s, connect_s)
            except Unreachable as error:
                raise_if_stopping()  # this worker has cut the connection itself
                # A try that had hardly any time left proves nothing: keep the earlier failure.
                if address not in failures or left_s >= NUMBERS.peer_connect_timeout_s:
                    failures[address] = error
                if not error.again:
                    raise
                if error.lasting:
                    addresses.remove(address)
            else:
                return data, address, (time.monotonic() - started) * 1000
        pause_s = compute_send_backoff_s(attempt)
        if not addresses or attempt + 1 == rounds or time.monotonic() + pause_s >= ends_at:
            break
        sleep_unless_stopping(pause_s)
    raise _combine_failures(failures, to)


def compute_send_backoff_s(attempt: int) -> float:
    """Return how many seconds to wait before the next try; uneven, so that many senders do not come at once."""
    max_s = compute_backoff_s(attempt, NUMBERS.peer_try_pause_s, NUMBERS.peer_try_pause_max_s)
    return max_s * random.uniform(0.5, 1.0)  # noqa: S311 - spreads load, guards nothing


def _combine_failures(failures: dict[str, Unreachable], to: Destination) -> Unreachable:
    if not failures:
        return Unreachable("answer", f"there was no time left to reach {to.name}")
    *_, last = failures.values()
    if len(failures) == 1:
        return last
    return Unreachable(last.step, "; ".join(error.detail for error in failures.values()))


def _raise_for_clock_skew(refused: RefusedThere, to: Destination) -> None:
    """Raise Unreachable with the step `clock` if the other site refused because the clocks differ."""
    remote_ns = read_storable_int(refused.members.get("now_ns"))
    if refused.code not in EXPIRED or remote_ns is None:
        return
    offset_ms = (remote_ns - time.time_ns()) // MS
    if abs(offset_ms) < CLOCK_SURE_MS:
        return
    direction = "ahead of" if offset_ms > 0 else "behind"
    raise Unreachable(
        "clock",
        f"{to.name} refuses the message: its clock is {abs(offset_ms) / 1000:.0f} s {direction} ours",
        offset_ms=offset_ms,
    )


def run_concurrently[T](
    work: Sequence[Callable[[], T]], timeout_s: float
) -> Iterator[tuple[int, Future[T] | None]]:
    """Do all of `work` in a bounded number of threads; yield the index and the finished future of each as it ends.

    Work that has not ended in time yields None in place of its future. A caller that stops early does not wait: work
    that has not begun is cancelled, and the rest ends by itself.
    """
    if not work:
        return
    pool = ThreadPoolExecutor(min(len(work), NUMBERS.peer_asks_at_once), "asking")
    try:
        futures = {pool.submit(contextvars.copy_context().run, call): i for i, call in enumerate(work)}
        try:
            for future in as_completed(list(futures), timeout=timeout_s + GRACE_S):
                yield futures.pop(future), future
        except FutureTimeout:
            for future, index in futures.items():
                # The caller may have been busy with an earlier result: work that has ended meanwhile counts.
                yield index, future if future.done() else None
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
