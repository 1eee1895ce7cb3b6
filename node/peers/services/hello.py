"""Hello between sites: they exchange addresses, clocks, revocations and renewed tokens.

A lost hello does no harm: a site that was down, or was restored from a backup, catches up at the next one.

The site that says hello fetches what is new. The greeted site notes that the other one is up, and sends the messages
that wait for it.
"""

import logging
import time
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from django.core.cache import cache
from django.utils import timezone

from capabilities.anchor.contexts import add_anchors
from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.gojson import InvalidJsonError, read_storable_int
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import get_release_version
from capabilities.selectors import CONTEXT, get_site_context
from capabilities.token.revocations import accept_revocations, list_revocations_since
from capabilities.token.rules.token_format import TokenListDocument
from capabilities.token.rules.tokens import Token, TokenError, TokenList, subsumes, verify_token
from node.models import Peer, PeerEvent
from node.peers.exclusions import is_agreement_end
from node.peers.rules.addresses import AddressRecord, RecordDocument, estimate_clock_offset_ns
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.rules.endpoint import EndpointAddress
from node.peers.selectors.agreements import list_private_partners
from node.peers.services import outgoing, pools, sending
from node.peers.services.endpoint import read_own_endpoint_address, store_peer_endpoint
from node.peers.services.peers import (
    accept_peer_release,
    issue_own_address_record,
    record_agreement_state,
    record_clock_offset,
    record_peer_event,
    record_peer_seen,
    upsert_peer,
)
from node.peers.services.sending import Destination, PeerResponse, build_peer_destination, invoke_peer
from node.statements import SiteClockDiffers
from node.wake import NETWORK_QUEUE, enqueue_on_commit

logger = logging.getLogger(__name__)
TOKENS_MAX = 8


def serialize_granted_tokens(did: str) -> TokenListDocument | None:
    """Return the delegations that another site holds from this one, as a token list; None when it holds none."""
    context = get_site_context()
    tokens = [
        token for token in context.anchors.require if (token.issuer, token.subject) == (context.did, did)
    ]
    return TokenList(tuple(tokens[-TOKENS_MAX:])).document() if tokens else None


def store_renewed_tokens(peer: Peer, document: Any) -> int:
    """Store the tokens with which a site replaces earlier ones of its own; return how many.

    Other tokens are ignored, so that no site decides how much is stored here.
    """
    context = get_site_context()
    held = [token for token in context.anchors.provide if token.issuer == peer.did]
    try:
        received = TokenList.from_document(document).tokens[:TOKENS_MAX]
        fresh = tuple(token for token in received if _is_renewal(token, held))
        for token in fresh:
            verify_token(token, now_ns=time.time_ns(), revoked=context.anchors.revoked)
    except (TokenError, InvalidJsonError) as error:
        logger.warning("the renewed tokens of %s are not used: %s", peer, error.detail)
        return 0
    for token in fresh:
        replaced = next(held_token for held_token in held if subsumes(token, held_token))
        add_anchors(CONTEXT, provide=(token,), scope=context.agreements.get_scope(replaced))
    return len(fresh)


def _is_renewal(token: Token, held: list[Token]) -> bool:
    return all(token.key != held_token.key for held_token in held) and any(
        subsumes(token, held_token) for held_token in held
    )


HELLO = sending.HELLO
GREET, GREET_BACK = "workers.tasks.peers.greet", "workers.tasks.peers.greet_back"
# A site that we greeted within the last two rounds needs no hello in return for its own.
BACK_AFTER = timedelta(seconds=NUMBERS.peer_hello_s * 2)
MS = 1_000_000
# Pages of revocations in one hello; a peer that still has more is asked again at the next one.
PAGES_MAX = 50
# How often a failed hello is repeated. After that, the periodic hello takes over.
RETRIES_MAX = 4
_synced_dids: set[str] = set()


@dataclass(frozen=True, slots=True)
class Greeting:
    """The outcome of a hello: its round trip, how far the clocks differ, and how many revocations were new."""

    did: str
    rtt_ms: float
    clock: str
    revocations: int


def greet_peer(peer: Peer, to: Destination | None = None) -> Greeting:
    """Say hello to a known site. Raise Refusal if it does not answer, refuses, or runs a release that is too old.

    A hello that does not arrive is repeated soon: until one does, the site counts as unreachable.
    """
    key = f"hello-failures:{peer.did}"
    try:
        greeting = _exchange_hellos(peer, to or build_peer_destination(peer))
    except Unreachable as error:
        failures = cache.get(key, 0)
        cache.set(key, failures + 1, 10 * NUMBERS.peer_hello_s)
        if failures < RETRIES_MAX and not error.lasting:
            pause_s = compute_backoff_s(failures, first_s=2.0)
            enqueue_on_commit(GREET_BACK, peer.pk, queue=NETWORK_QUEUE, after_s=pause_s)
        raise
    except RefusedThere as refusal:
        if is_agreement_end(refusal):
            pools.end_memberships_with(peer.did)
        # An old release refuses the fields that it does not know, and does not say which release it is.
        with suppress(RefusedThere, Unreachable):
            sending.require_supported_release(peer)
        raise
    cache.delete(key)
    record_agreement_state(peer, has_ended=False)
    return greeting


def _exchange_hellos(peer: Peer, to: Destination) -> Greeting:
    added, ahead_ns = 0, 0
    payload: dict[str, object] = {}
    Peer.objects.filter(pk=peer.pk).update(greeted_at=timezone.now())
    if peer.did not in _synced_dids:
        # Fetch all revocations once per process: a site that was restored from a backup uses old numbers again.
        peer.revocations_seen = 0
    for _ in range(PAGES_MAX):
        sent_ns = time.time_ns()
        try:
            response = _send_hello(to, peer, ahead_ns)
        except Unreachable as error:
            if error.step != "clock" or ahead_ns:
                raise
            # Say hello once more in the other site's time, so that both sides learn how far the clocks differ.
            record_clock_offset(peer, int(error.members["offset_ms"]))
            ahead_ns = int(error.members["offset_ms"]) * MS
            continue
        payload = response.payload if isinstance(response.payload, dict) else {}
        remote_ns = read_storable_int(payload.get("Time"))
        clock = ""
        if remote_ns is not None:
            offset_ns = estimate_clock_offset_ns(sent_ns, remote_ns, time.time_ns())
            clock = record_clock_offset(peer, offset_ns // MS)
            if payload.get("Record") is not None:
                _store_address_record(payload["Record"], peer, offset_ns)
        accept_peer_release(peer, payload.get("Version"))
        store_reported_endpoint(peer, payload.get("Endpoint"))
        added += store_hello_revocations(peer, payload)
        _synced_dids.add(peer.did)
        if payload.get("More") is not True:
            break
    store_renewed_tokens(peer, payload.get("Given"))
    clock_warning = SiteClockDiffers(peer.clock_offset_ms) if clock and peer.clock_offset_ms else None
    record_peer_event(peer, PeerEvent.Kind.HELLO, clock_warning, response.rtt_ms)
    return Greeting(to.handle.did, response.rtt_ms, clock, added)


def _send_hello(to: Destination, peer: Peer, ahead_ns: int) -> PeerResponse:
    payload = {
        "Time": time.time_ns(),
        "Since": peer.revocations_seen,
        "Version": get_release_version(),
        **_build_record_field("Record"),
        **_build_endpoint_field("Endpoint"),
    }
    return invoke_peer(to, HELLO, payload, timeout_s=NUMBERS.peer_hello_timeout_s, ahead_ns=ahead_ns)


def _build_record_field(name: str) -> dict[str, RecordDocument]:
    """Return this site's record under `name`; nothing while the site has just started and knows no address."""
    record = issue_own_address_record()
    return {name: record.document()} if record.addresses else {}


def _build_endpoint_field(name: str) -> dict[str, str]:
    """Return the address of this site's endpoint under `name`: empty if it is off, and nothing while it is down.

    The address stands beside the record, so the signature of the hello covers it.
    """
    address = read_own_endpoint_address()
    return {} if address is None else {name: address}


def store_reported_endpoint(peer: Peer, reported: object) -> None:
    """Store the address that the other site reports for its endpoint."""
    if not isinstance(reported, str):
        return
    try:
        store_peer_endpoint(peer, EndpointAddress.parse(reported) if reported else None)
    except Refusal as error:
        logger.warning("the endpoint of %s is not used: %s", peer, error.detail)


def _store_address_record(document: Any, peer: Peer, offset_ns: int) -> None:
    try:
        record = AddressRecord.parse(document, now_ns=time.time_ns(), clock_off_ns=offset_ns)
    except Refusal as error:
        logger.warning("the address record of %s is not used: %s", peer, error.detail)
        return
    # The site may have been removed while its response was on the way.
    if record.did == peer.did and Peer.objects.filter(pk=peer.pk).exists():
        upsert_peer(record, Peer.Via.HELLO)


def store_hello_revocations(peer: Peer, payload: dict[str, object]) -> int:
    """Store the revocations in the answer to a hello; return how many were new."""
    cursor = read_storable_int(payload.get("Cursor"))
    try:
        tokens = TokenList.from_document(payload.get("Revocations")).tokens
    except (TokenError, InvalidJsonError) as error:
        logger.warning("the revocations of %s are not used: %s", peer, error.detail)
        return 0
    added = accept_valid_revocations(tokens, peer)
    if cursor is not None:
        peer.revocations_seen = cursor
        Peer.objects.filter(pk=peer.pk).update(revocations_seen=cursor)
    return added


def accept_valid_revocations(tokens: tuple[Token, ...], peer: Peer) -> int:
    """Store the revocations that verify; return how many were new."""
    try:
        return accept_revocations(tokens, by=peer.did)
    except TokenError:
        added = 0
        for token in tokens:
            try:
                added += accept_revocations([token], by=peer.did)
            except TokenError as error:
                logger.warning("a revocation from %s is not used: %s", peer, error.detail)
        return added


def handle_incoming_hello(
    invoker: Identity,
    remote_ns: int,
    record: Any,
    since: int,
    remote_version: str = "",
    endpoint: str | None = None,
) -> dict[str, Any]:
    """Record a hello from another site and return the answer."""
    now_ns = time.time_ns()
    if record is not None:
        address_record = AddressRecord.parse(record, now_ns=now_ns, clock_off_ns=remote_ns - now_ns)
        if address_record.did != invoker.did:
            raise Refusal(
                "bad_address_record",
                f"the address record belongs to {address_record.did}, but {invoker.did} says hello",
                hint="a site sends its own record",
            )
        upsert_peer(address_record, Peer.Via.HELLO)
    peer = Peer.objects.filter(did=invoker.did).first()
    clock = ""
    if peer is not None:
        was_unreachable = peer.state != "reachable"
        record_peer_seen(peer)
        record_peer_event(peer, PeerEvent.Kind.GREETED)
        clock = record_clock_offset(peer, (remote_ns - now_ns) // MS)
        accept_peer_release(peer, remote_version)
        store_reported_endpoint(peer, endpoint)
        outgoing.flush_outgoing(peer)
        if was_unreachable or peer.greeted_at is None or timezone.now() - peer.greeted_at > BACK_AFTER:
            # The site has just come up: greet it now, so that both sides know each other before our next round.
            Peer.objects.filter(pk=peer.pk).update(greeted_at=timezone.now())
            enqueue_on_commit(GREET_BACK, peer.pk, queue=NETWORK_QUEUE)
    tokens, cursor, more = list_revocations_since(max(0, since))
    private_dids = list_private_partners() if tokens else set()
    tokens = [token for token in tokens if outgoing.may_learn_of_revocation(invoker.did, token, private_dids)]
    return {
        "time": time.time_ns(),
        "version": get_release_version(),
        **_build_record_field("record"),
        **_build_endpoint_field("endpoint"),
        "revocations": TokenList(tuple(tokens)).document(),
        "cursor": cursor,
        "more": more,
        "given": serialize_granted_tokens(invoker.did),
        "clock": clock.replace("its clock", "your clock") or None,
    }
