"""Broadcasts: messages to every peer, and the replies to broadcasts of this site's users."""

import json
import time
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import TypedDict, cast

from capabilities.anchor.contexts import find_context_by_did
from capabilities.config.numbers import NUMBERS
from capabilities.limits.supplies import SharedSupply
from capabilities.models import Identity
from capabilities.rules.refusal import ProblemDocument, Refusal
from capabilities.rules.times import NS
from capabilities.selectors import get_site_context
from node.actors.actor import get_local_actor
from node.actors.rules.envelope import Envelope, EnvelopeError, Payload
from node.actors.rules.handle import EMPTY, Handle
from node.actors.rules.inboxes import extract_verified_reply
from node.models import Peer
from node.outside import OUTSIDE
from node.p2p.admission import REVOCATION, TOPICS
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.services.host import fetch_connected_peers, is_p2p_host_up
from node.peers.services.peers import record_peer_seen
from node.peers.services.sending import (
    Destination,
    build_no_response_error,
    build_peer_destination,
    recording_failure,
    require_not_refused,
    run_concurrently,
    send_with_retries,
)

# A site that is off must not hold up the replies of the others until the message expires.
ROUNDS = 2


class BroadcastReply(TypedDict, total=False):
    """The `outcome` at one site: delivered, with its `payload`; or refused or unreachable, with the `problem`."""

    did: str
    name: str
    outcome: str
    payload: object
    problem: ProblemDocument


def broadcast_to_peers(
    behavior: str, topic: str, payload: Payload, *, timeout_s: float
) -> list[BroadcastReply]:
    """Send a broadcast to all known sites in parallel; return the outcome at each, in the order of the list of sites.

    `outcome` is `delivered` (with the answer in `payload`), `refused` or `unreachable` (with the reason in `problem`).
    This takes little more than `timeout_s` seconds.
    """
    request = get_local_actor().compose(
        EMPTY, behavior, payload, reply=True, topic=topic, timeout_s=timeout_s
    )
    peers = list(Peer.objects.filter(blocked_at=None).order_by("pk"))
    outcomes = dict(_send_to_each(request, peers, timeout_s))
    return [_build_broadcast_reply(peer, outcomes[peer]) for peer in peers]


def _build_broadcast_reply(peer: Peer, outcome: Envelope | Refusal | None) -> BroadcastReply:
    if not isinstance(outcome, Refusal):
        payload = outcome.payload() if outcome else None
        return BroadcastReply(did=peer.did, name=peer.name, outcome="delivered", payload=payload)
    return BroadcastReply(
        did=peer.did,
        name=peer.name,
        outcome="refused" if isinstance(outcome, RefusedThere) else "unreachable",
        problem=cast("ProblemDocument", outcome.to_problem()),
    )


def _send_to_each(
    request: Envelope, peers: Iterable[Peer], timeout_s: float
) -> Iterator[tuple[Peer, Envelope | Refusal | None]]:
    """Send a broadcast to each site directly. Yield its verified reply if it has one, or why it has failed."""
    actor = get_local_actor()
    is_own_key = request.sender.public_key == actor.handle.public_key
    destinations: list[tuple[Peer, Destination]] = []
    work = []
    for peer in peers:
        try:
            to = build_peer_destination(peer)
        except Refusal as refusal:
            yield peer, refusal
            continue
        copy = actor.sign_broadcast(request, peer.did) if is_own_key else request
        destinations.append((peer, to))
        work.append(partial(send_with_retries, to, copy.to_json(), "broadcast", timeout_s, ROUNDS))
    for index, future in run_concurrently(work, timeout_s):
        peer, to = destinations[index]
        try:
            with recording_failure(to):
                if future is None:
                    raise build_no_response_error(to, timeout_s)
                outcome: Envelope | Refusal | None = _parse_broadcast_response(to, request, future.result())
        except Refusal as refusal:
            outcome = refusal
        yield peer, outcome


def _parse_broadcast_response(
    to: Destination, request: Envelope, delivery: tuple[bytes, str, float]
) -> Envelope | None:
    data, address, rtt_ms = delivery
    try:
        documents = json.loads(data)
    except ValueError:
        documents = None
    if not isinstance(documents, list):
        raise Unreachable("http", "the answer is not a list of replies", address=address)
    reply = json.dumps(documents[0]).encode() if documents else None
    payload = extract_verified_reply(reply, replace(request, to=to.handle)) if reply else None
    if to.peer is not None:
        record_peer_seen(to.peer, address=address, rtt_ms=rtt_ms)
    require_not_refused(payload, to)
    return Envelope.parse(reply) if reply else None


# While a broadcast waits for replies, messages to its reply path reach no other behavior. So it must be a user's own.
REPLIES = ("/public/user/", "/private/user/")
WAITING = SharedSupply(
    "broadcasts that wait for replies", "broadcasts_at_once", "busy", "try again soon", status=503
)


def gather_broadcast_replies(request: Envelope) -> list[Envelope]:
    """Pass a broadcast of a user of this site on; return the replies, each signed by the site that sent it.

    The known sites get it directly, and the libp2p network gets it on its topic. This takes until all have replied or
    the message expires, `envelope_expiry_s` at most. Return nothing if the replies go to another site. Refusal `busy`
    when the user sends too many broadcasts.
    """
    is_eligible = request.sender.host == get_local_actor().handle.host and request.reply_to.startswith(
        REPLIES
    )
    # `gossip_revocations` publishes revocations, in messages of a size that peers accept.
    is_eligible = is_eligible and request.topic in TOPICS and request.topic != REVOCATION
    if not is_eligible or _compute_time_left_s(request) <= 0 or not _is_local_did(request.sender.did):
        return []
    with WAITING.hold_slot((request.sender.did,)):
        # A site answers a message once, so those that hear it on the topic get no second copy.
        listeners = fetch_connected_peers()
        peers = [
            peer
            for peer in Peer.objects.filter(blocked_at=None)
            if Handle.from_did(peer.did).host not in listeners
        ]
        outcomes = _send_to_each(request, peers, _compute_time_left_s(request))
        replies = [outcome for _, outcome in outcomes if isinstance(outcome, Envelope)]
        return replies + _gather_on_topic(request)


def _compute_time_left_s(request: Envelope) -> float:
    return min((request.expires_ns - time.time_ns()) / NS, NUMBERS.envelope_expiry_s)


def _gather_on_topic(request: Envelope) -> list[Envelope]:
    left_s = _compute_time_left_s(request)
    if OUTSIDE.network is None or not is_p2p_host_up() or left_s <= 0:
        return []
    try:
        documents = json.loads(OUTSIDE.network.gather(request.to_json(), left_s))
    except Unreachable:
        return []
    return [
        reply for document in documents if (reply := _parse_verified_reply(document, request)) is not None
    ]


def _is_local_did(did: str) -> bool:
    """Say whether a DID belongs to this site: a root, an account, or a key of its keystore.

    The host that a message names as its sender is only a claim.
    """
    if (
        did in get_site_context().anchors.roots
        or Identity.objects.filter(did=did).exclude(user=None).exists()
    ):
        return True
    return find_context_by_did(did) is not None


def _parse_verified_reply(document: object, request: Envelope) -> Envelope | None:
    """Return the reply in a document if its host has signed it for the sender of the question; else None."""
    try:
        reply = Envelope.from_document(document)
        reply.verify()
    except EnvelopeError:
        return None
    key = reply.sender.public_key
    is_addressed = (reply.to, reply.behavior) == (request.sender, request.reply_to)
    return reply if is_addressed and key is not None and key.peer_id() == reply.sender.host else None
