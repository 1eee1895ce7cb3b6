"""Connections to sites: find a site, introduce this one, check both directions, measure latency and bandwidth.

A site that answers may still be unable to call this one, and a lender has to do that to fetch a job's files. So this
site asks it for a callback.
"""

import logging
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.limits.buckets import SharedBuckets
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.chains import implies
from node.models import Peer
from node.outside import BandwidthGauge, get_transport
from node.peers.rules.addresses import AddressRecord, append_certificate_pin
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.rules.invitations import POOL
from node.peers.rules.reachability import (
    ConnectionProblem,
    SitePair,
    explain_incoming_failure,
    explain_outgoing_failure,
)
from node.peers.selectors.agreements import load_peer_agreements
from node.peers.services import hello
from node.peers.services.endpoint import load_endpoint_settings
from node.peers.services.peers import issue_own_address_record, upsert_peer
from node.peers.services.sending import (
    Destination,
    PeerRequest,
    PeerResponse,
    ask_many,
    build_peer_destination,
    invoke_peer,
    resolve_peer_destination,
    resolve_site_url,
)

logger = logging.getLogger(__name__)
CALLBACK: Final = "/public/callback"
# Enough to survive a lost packet, but a closed port does not make the caller wait for the whole timeout.
ROUNDS: Final = 3
# A callback occupies a thread of the web process for seconds. One bucket for each site, and one for all.
CALLBACKS_OF_SITE: Final = SharedBuckets("callbacks-of-site", per_s=0.1, burst=4)
ALL_CALLBACKS: Final = SharedBuckets("callbacks", per_s=0.5, burst=8)


@dataclass(frozen=True, slots=True)
class ConnectionResult:
    """The site that answered a hello, and the round trip in milliseconds."""

    did: str
    rtt_ms: float


def connect_to_site(text: str) -> ConnectionResult:
    """Say hello to the site that `text` names: an address, DID, peer id or name. A new site becomes known here.

    Unreachable names the step that failed, RefusedThere means that the site refuses, Refusal that `text` names no site.
    """
    try:
        to = resolve_peer_destination(text)
    except Unreachable as error:
        if error.step != "tls" or (moved := _find_moved_site(text)) is None:
            raise
        to = moved
    if to.is_own_site:
        raise Refusal("own_site", "this is the site itself", status=409)
    if to.peer is None:
        to = _introduce_and_register(to)
    if to.peer is None:
        response = invoke_peer(to, hello.HELLO, None, timeout_s=NUMBERS.peer_hello_timeout_s)
        return ConnectionResult(response.did, response.rtt_ms)
    greeting = hello.greet_peer(to.peer, to)
    return ConnectionResult(greeting.did, greeting.rtt_ms)


def _find_moved_site(url: str) -> Destination | None:
    """Return the known site whose self-signed certificate is served at a new address.

    Only a hello may go there. Any other message for this address is meant for the owner of its name.
    """
    for pin in {peer.pin for peer in Peer.objects.filter(record__isnull=False) if peer.pin}:
        try:
            return resolve_site_url(url, pin)
        except Unreachable as error:
            if error.step != "tls":
                raise
    return None


def send_introduction(to: Destination) -> PeerResponse:
    """Say hello with this site's record to one that is not known here. Its answer does not make it known."""
    payload: dict[str, object] = {"Time": time.time_ns(), "Record": issue_own_address_record().document()}
    return invoke_peer(to, hello.HELLO, payload, timeout_s=NUMBERS.peer_hello_timeout_s)


def _introduce_and_register(to: Destination) -> Destination:
    """Introduce this site to an unknown one, which becomes known here if its answer carries its record."""
    response = send_introduction(to)
    document = response.payload.get("Record") if isinstance(response.payload, dict) else None
    if document is None:
        return to
    record = AddressRecord.parse(document, now_ns=time.time_ns())
    if record.did != to.handle.did:
        raise Refusal("bad_address_record", f"{to.handle.did} answers with the record of {record.did}")
    return Destination(to.handle, to.addresses, upsert_peer(record, Peer.Via.HELLO))


def get_failed_step(refusal: Refusal) -> str:
    """Return the step at which a connection failed; `refused` if the site refused, `address` if none was found."""
    if isinstance(refusal, Unreachable):
        return refusal.step
    return "refused" if isinstance(refusal, RefusedThere) else "address"


def measure_peer_bandwidth_kbps(did: str, timeout_s: float) -> float:
    """Return the bandwidth to a known site in kbit/s; Unreachable says why it cannot be measured."""
    addresses = _list_pinned_addresses(did)
    for address in addresses:
        transport = get_transport(address)
        if isinstance(transport, BandwidthGauge):
            return transport.measure_bandwidth_kbps(address, timeout_s)
    raise Unreachable(
        "address",
        f"the bandwidth to {addresses[0]} cannot be measured: that works only over HTTPS",
        address=addresses[0],
    )


def measure_peer_rtt_ms(did: str) -> float:
    """Return the round trip to a known site in ms; Unreachable says why it cannot be measured.

    The requests go only to addresses in the site's own record, and ask for what everybody may read.
    """
    address = _list_pinned_addresses(did)[0]
    transport = get_transport(address)
    samples_ms = []
    for _ in range(NUMBERS.edge_probes):
        started = time.perf_counter()
        transport.handle(address, NUMBERS.peer_connect_timeout_s)
        samples_ms.append((time.perf_counter() - started) * 1000)
    return min(samples_ms)


def _list_pinned_addresses(did: str) -> tuple[str, ...]:
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        raise Unreachable("address", f"{did} is not known here, so the connection to it cannot be measured")
    to = build_peer_destination(peer)
    return tuple(append_certificate_pin(address, to.certificate) for address in to.addresses)


@dataclass(frozen=True, slots=True)
class ConnectionCheck:
    """Whether this site reaches `peer`, and whether that site reaches this one; None if that is not known."""

    peer: Peer
    outgoing: bool
    incoming: bool | None = None
    problem: ConnectionProblem | None = None


def call_back(did: str) -> bool:
    """Return whether this site can reach the known site that asks. Raise Refusal for other callers, or too many calls.

    Only the addresses that a hello would use are tried. The reason of a failure stays here, because it describes this
    site's network.
    """
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        raise Refusal("not_a_site", "only a site that this one knows can be called back", status=409)
    if CALLBACKS_OF_SITE.spend(did, needs=1) is None or ALL_CALLBACKS.spend(needs=1) is None:
        raise Refusal("rate_limit_exceeded", "too many callbacks", status=429, hint="ask again in a minute")
    try:
        to = build_peer_destination(peer)
        invoke_peer(to, hello.HELLO, None, timeout_s=NUMBERS.peer_check_s, rounds=ROUNDS)
    except Refusal as refusal:
        logger.info("calling %s back: %s", peer, refusal.detail)
        return isinstance(refusal, RefusedThere) and bool(refusal.members["signed"])
    return True


def list_pooled_peers() -> list[Peer]:
    """Return the sites that lend to this one or borrow from it, unless they are blocked."""
    pairs = _build_site_pairs(Peer.objects.filter(blocked_at=None))
    return [peer for peer, pair in pairs.items() if pair.lends_to_us or pair.borrows_from_us]


def check_connections(peers: Sequence[Peer]) -> list[ConnectionCheck]:
    """Try both directions to each site. The sites that do not answer cost their timeout only once together."""
    failures: dict[Peer, Refusal] = {}
    pings = {PeerRequest(peer, hello.HELLO, rounds=ROUNDS): peer for peer in peers}
    for request, response in ask_many(list(pings), timeout_s=NUMBERS.peer_check_s):
        if isinstance(response, Refusal):
            failures[pings[request]] = response
    for peer in peers:
        if peer not in failures:
            try:
                # The site must know this one's current addresses and endpoint before it calls back.
                hello.greet_peer(peer)
            except Refusal as refusal:
                failures[peer] = refusal
    callbacks = _request_callbacks(peer for peer in peers if peer not in failures)
    return [
        ConnectionCheck(peer, outgoing=False, problem=explain_outgoing_failure(pair, failures[peer]))
        if peer in failures
        else _judge_incoming(peer, pair, callbacks.get(peer))
        for peer, pair in _build_site_pairs(peers).items()
    ]


def _request_callbacks(peers: Iterable[Peer]) -> dict[Peer, bool]:
    """Return whether each site has reached this one. A site that has not tried is left out."""
    requests = {PeerRequest(peer, CALLBACK, rounds=1): peer for peer in peers}
    outcomes = {}
    for request, response in ask_many(list(requests), timeout_s=2 * NUMBERS.peer_check_s):
        if isinstance(response, Refusal):
            logger.info("%s has not called back: %s", requests[request], response.detail)
        elif isinstance(response.payload, dict) and isinstance(response.payload.get("Reached"), bool):
            outcomes[requests[request]] = response.payload["Reached"]
    return outcomes


def _judge_incoming(peer: Peer, pair: SitePair, was_called_back: bool | None) -> ConnectionCheck:
    problem = explain_incoming_failure(pair) if was_called_back is False else None
    return ConnectionCheck(peer, outgoing=True, incoming=was_called_back, problem=problem)


def _build_site_pairs(peers: Iterable[Peer]) -> dict[Peer, SitePair]:
    agreements, own_mode = load_peer_agreements(), load_endpoint_settings().mode

    def may_pool(peer: Peer, side: str) -> bool:
        return any(implies(path, POOL) for path, _ in agreements.get(peer.did, {}).get(side, ()))

    return {
        peer: SitePair(
            str(peer),
            own_mode,
            has_endpoint=bool(peer.endpoint_key),
            lends_to_us=may_pool(peer, "we"),
            borrows_from_us=may_pool(peer, "they"),
        )
        for peer in peers
    }
