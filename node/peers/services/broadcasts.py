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
from node.actors.actor import local_actor
from node.actors.rules.envelope import Envelope, EnvelopeFault, Payload
from node.actors.rules.handle import EMPTY
from node.models import Peer
from node.network.admission import REVOCATION, TOPICS
from node.outside import OUTSIDE
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.services.host import host_up
from node.peers.services.parallel import at_once
from node.peers.services.peers import peer_seen
from node.peers.services.sending import (
    Destination,
    accepted,
    answered,
    carry,
    no_answer,
    of_peer,
    recording_failure,
)


class BroadcastReply(TypedDict, total=False):
    """The `outcome` at one site: delivered, with its `payload`; or refused or unreachable, with the `problem`."""

    did: str
    name: str
    outcome: str
    payload: object
    problem: ProblemDocument


def broadcast(behavior: str, topic: str, payload: Payload, *, timeout_s: float) -> list[BroadcastReply]:
    """Send a broadcast to all known sites in parallel; return the outcome at each, in the order of the list of sites.

    `outcome` is `delivered` (with the answer in `payload`), `refused` or `unreachable` (with the reason in `problem`).
    This takes little more than `timeout_s` seconds.
    """
    question = local_actor().compose(EMPTY, behavior, payload, reply=True, topic=topic, timeout_s=timeout_s)
    data = question.to_json()
    entries: list[BroadcastReply] = []
    sent: list[tuple[BroadcastReply, Destination]] = []
    for peer in Peer.objects.filter(blocked_at=None).order_by("pk"):
        entry: BroadcastReply = {"did": peer.did, "name": peer.name}
        entries.append(entry)
        try:
            sent.append((entry, of_peer(peer)))
        except Refusal as refusal:
            entry |= _ended(refusal)
    work = [partial(carry, to, data, "broadcast", timeout_s) for _, to in sent]
    for index, future in at_once(work, timeout_s):
        entry, to = sent[index]
        try:
            with recording_failure(to):
                if future is None:
                    raise no_answer(to, timeout_s)
                entry |= {"outcome": "delivered", "payload": _heard(to, question, future.result())}
        except Refusal as refusal:
            entry |= _ended(refusal)
    return entries


def _ended(refusal: Refusal) -> BroadcastReply:
    outcome = "refused" if isinstance(refusal, RefusedThere) else "unreachable"
    return {"outcome": outcome, "problem": cast("ProblemDocument", refusal.to_problem())}


def _heard(to: Destination, question: Envelope, carried: tuple[bytes, str, float]) -> Any:
    data, address, rtt_ms = carried
    try:
        listed = json.loads(data)
    except ValueError:
        listed = None
    if not isinstance(listed, list):
        raise Unreachable("http", "the answer is not a list of replies", address=address)
    said = answered(json.dumps(listed[0]).encode(), replace(question, to=to.handle)) if listed else None
    if to.peer is not None:
        peer_seen(to.peer, address=address, rtt_ms=rtt_ms)
    return accepted(said, to)


# While a broadcast waits for replies, messages to its reply path reach no other behavior. So it must be a user's own.
REPLIES = ("/public/user/", "/private/user/")
WAITING = SharedSupply(
    "broadcasts that wait for replies", "broadcasts_at_once", "busy", "try again soon", status=503
)


def gathered(question: Envelope) -> list[Envelope]:
    """Publish a broadcast of a user of this site; return the replies, each signed by the site that sent it.

    This takes until all members have replied or the message expires, `envelope_expiry_s` at most. Return nothing where
    no host runs or the replies go to another site. Refusal `busy` when the user sends too many broadcasts.
    """
    here = question.sender.host == local_actor().handle.host and question.reply_to.startswith(REPLIES)
    # `revocations_tell` publishes revocations, in messages of a size that peers accept.
    here = here and question.topic in TOPICS and question.topic != REVOCATION
    left_s = min((question.expires_ns - time.time_ns()) / NS, NUMBERS.envelope_expiry_s)
    if (
        not here
        or left_s <= 0
        or OUTSIDE.network is None
        or not host_up()
        or not _of_here(question.sender.did)
    ):
        return []
    try:
        with WAITING.hold_slot((question.sender.did,)):
            listed = json.loads(OUTSIDE.network.gather(question.to_json(), left_s))
    except Unreachable:
        return []
    return [reply for one in listed if (reply := _answer(one, question)) is not None]


def _of_here(did: str) -> bool:
    """Say whether a DID belongs to this site: a root, an account, or a key of its keystore.

    The host that a message names as its sender is only a claim.
    """
    if (
        did in get_site_context().anchors.roots
        or Identity.objects.filter(did=did).exclude(user=None).exists()
    ):
        return True
    return find_context_by_did(did) is not None


def _answer(document: object, question: Envelope) -> Envelope | None:
    """Return the reply in a document if its host has signed it for the sender of the question; else None."""
    try:
        reply = Envelope.from_document(document)
        reply.verify()
    except EnvelopeFault:
        return None
    key = reply.sender.public_key
    meant = (reply.to, reply.behavior) == (question.sender, question.reply_to)
    return reply if meant and key is not None and key.peer_id() == reply.sender.host else None
