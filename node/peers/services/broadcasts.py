"""Broadcasts: messages to every peer, and the replies to broadcasts of this site's users."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from functools import partial
from typing import Any, TypedDict, cast

from capabilities.anchor.contexts import find_context_by_did
from capabilities.config.numbers import NUMBERS
from capabilities.limits.supplies import SharedSupply
from capabilities.models import Identity
from capabilities.rules.refusal import ProblemDocument, Refusal
from capabilities.rules.times import NS
from capabilities.selectors import get_site_context
from node.actors.actor import get_local_actor
from node.actors.rules.envelope import Envelope, EnvelopeError, Payload
from node.actors.rules.handle import EMPTY
from node.models import Peer
from node.network.admission import REVOCATION, TOPICS
from node.outside import OUTSIDE
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.services.host import is_p2p_host_up
from node.peers.services.parallel import run_concurrently
from node.peers.services.peers import record_peer_seen
from node.peers.services.sending import (
    Destination,
    build_no_response_error,
    build_peer_destination,
    extract_verified_reply,
    recording_failure,
    require_not_refused,
    send_with_retries,
)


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
    data = request.to_json()
    entries: list[BroadcastReply] = []
    sent: list[tuple[BroadcastReply, Destination]] = []
    for peer in Peer.objects.filter(blocked_at=None).order_by("pk"):
        entry: BroadcastReply = {"did": peer.did, "name": peer.name}
        entries.append(entry)
        try:
            sent.append((entry, build_peer_destination(peer)))
        except Refusal as refusal:
            entry |= _build_failure_reply(refusal)
    work = [partial(send_with_retries, to, data, "broadcast", timeout_s) for _, to in sent]
    for index, future in run_concurrently(work, timeout_s):
        entry, to = sent[index]
        try:
            with recording_failure(to):
                if future is None:
                    raise build_no_response_error(to, timeout_s)
                entry |= {
                    "outcome": "delivered",
                    "payload": _parse_broadcast_response(to, request, future.result()),
                }
        except Refusal as refusal:
            entry |= _build_failure_reply(refusal)
    return entries


def _build_failure_reply(refusal: Refusal) -> BroadcastReply:
    outcome = "refused" if isinstance(refusal, RefusedThere) else "unreachable"
    return {"outcome": outcome, "problem": cast("ProblemDocument", refusal.to_problem())}


def _parse_broadcast_response(to: Destination, request: Envelope, delivery: tuple[bytes, str, float]) -> Any:
    data, address, rtt_ms = delivery
    try:
        documents = json.loads(data)
    except ValueError:
        documents = None
    if not isinstance(documents, list):
        raise Unreachable("http", "the answer is not a list of replies", address=address)
    payload = (
        extract_verified_reply(json.dumps(documents[0]).encode(), replace(request, to=to.handle))
        if documents
        else None
    )
    if to.peer is not None:
        record_peer_seen(to.peer, address=address, rtt_ms=rtt_ms)
    return require_not_refused(payload, to)


# While a broadcast waits for replies, messages to its reply path reach no other behavior. So it must be a user's own.
REPLIES = ("/public/user/", "/private/user/")
WAITING = SharedSupply(
    "broadcasts that wait for replies", "broadcasts_at_once", "busy", "try again soon", status=503
)


def gather_broadcast_replies(request: Envelope) -> list[Envelope]:
    """Publish a broadcast of a user of this site; return the replies, each signed by the site that sent it.

    This takes until all members have replied or the message expires, `envelope_expiry_s` at most. Return nothing where
    no host runs or the replies go to another site. Refusal `busy` when the user sends too many broadcasts.
    """
    is_eligible = request.sender.host == get_local_actor().handle.host and request.reply_to.startswith(
        REPLIES
    )
    # `gossip_revocations` publishes revocations, in messages of a size that peers accept.
    is_eligible = is_eligible and request.topic in TOPICS and request.topic != REVOCATION
    left_s = min((request.expires_ns - time.time_ns()) / NS, NUMBERS.envelope_expiry_s)
    if (
        not is_eligible
        or left_s <= 0
        or OUTSIDE.network is None
        or not is_p2p_host_up()
        or not _is_local_did(request.sender.did)
    ):
        return []
    try:
        with WAITING.hold_slot((request.sender.did,)):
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
