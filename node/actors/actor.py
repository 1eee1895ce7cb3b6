"""The node's actor: it checks signed envelopes, runs their behaviors and signs the replies.

What happens to one envelope, in order:

    1. The actor parses it within size limits and checks its receiver and its signature by the key in `from.id`.
       A failure here gets no reply, since the sender is not certain.
    2. The behavior must exist, and the expiry must be neither in the past nor too far ahead.
    3. The limiter must have capacity, and the tokens in the envelope must allow the behavior.
    4. The envelope waits in the mailbox. Then its nonce must be new, and is used up from here on.
    5. The handler runs, and the actor signs the response or refusal for the sender.
"""

import itertools
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import CancelledError
from concurrent.futures import TimeoutError as FutureTimeout
from dataclasses import dataclass, replace
from functools import partial

from django.db import close_old_connections, connections
from django.utils import timezone

from capabilities import selectors
from capabilities.anchor.rules.context import AccessDecision, CapabilityContext, decide_access
from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from capabilities.key import custody
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import AuditEntry, Identity
from capabilities.rules.cache import LruCache
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import NS, ns_to_datetime
from capabilities.services import ensure_peer_identity
from node.actors import nonces
from node.actors.dispatch import (
    LIMITER,
    audit_invocation,
    build_unauthorized_refusal,
    build_unknown_behavior_refusal,
    dispatch_invocation,
)
from node.actors.refusal_limiter import RefusalLimiter, RemoteCaller
from node.actors.registry import REGISTRY, Behavior, Call
from node.actors.rules.envelope import Envelope, Payload, compose_envelope
from node.actors.rules.handle import EMPTY, Handle
from node.actors.rules.inboxes import REPLY_TO, PendingReplies, route_inbox_message
from node.actors.rules.limits import PUBLIC, Mailbox, build_rate_limit_refusal, compute_rate_limit_key
from node.logger.rules import context
from node.logger.rules.spans import carried
from node.models import Node
from node.peers.exclusions import is_allowed_without_agreement, refuse_blocked_sender, refuse_ended_sender
from node.peers.selectors.agreements import list_common_pools
from node.peers.selectors.names import derive_peer_identity_name
from node.permissions.site_access import PresentedTokenRecorder
from node.selectors import get_site_node
from node.status.counters import INVOCATIONS

IDENTITY_CACHE_SIZE = 4096
# Gets the DID of an authorized sender and the behavior, and may raise Refusal. It runs in the mailbox, so it may wait.
SenderCheck = Callable[[str, str], None]


@dataclass(frozen=True, slots=True)
class AuthorizedInvocation:
    """An invocation that is allowed: the invoker, the decision with its tokens, and whether the invoker is a root."""

    invoker: Identity
    decision: AccessDecision
    root: bool


class Actor:
    """The root actor of one node; `clock` returns nanoseconds since 1970."""

    def __init__(self, key: PrivateKey, mailbox: Mailbox, clock: Callable[[], int] = time.time_ns) -> None:
        self._key = key
        self._clock = clock
        self._nonces = itertools.count(clock())
        self.handle = Handle.from_key(key.public)
        self.did = encode_did_key(key.public)
        self.mailbox = mailbox
        self.replies = PendingReplies()
        self._identities: LruCache[str, Identity] = LruCache(IDENTITY_CACHE_SIZE)
        self._presented_tokens = PresentedTokenRecorder()
        self._node: tuple[float, Node] | None = None

    def compose(
        self,
        to: Handle,
        behavior: str,
        payload: Payload,
        *,
        reply: bool = False,
        topic: str = "",
        timeout_s: float = NUMBERS.envelope_expiry_s,
        ahead_ns: int = 0,
    ) -> Envelope:
        """Return a signed message from this node, with the tokens that its receiver requires.

        `ahead_ns`: how far the receiver's clock is ahead. The message expires later by as much, or the receiver would
        find it expired too early.
        """
        nonce = next(self._nonces)
        now_ns = self._clock() + ahead_ns
        draft = compose_envelope(
            to=to,
            behavior=behavior,
            sender=self.handle,
            payload=payload,
            nonce=nonce,
            now_ns=now_ns,
            timeout_s=timeout_s,
            reply_to=f"{REPLY_TO}{nonce}" if reply else "",
            topic=topic,
        )
        draft = replace(draft, traceparent=carried())
        if topic and to == EMPTY:
            return self.sign_broadcast(draft)
        tokens = selectors.get_site_context().provide(
            self._key,
            target_did=to.did,
            own_id=self.did,
            target_id=to.id_did,
            expires_ns=draft.expires_ns,
            invoke=[behavior],
            delegate=[draft.reply_to] if reply else [],
            target_pools=list_common_pools(to.did),
        )
        return replace(draft, capabilities=tokens).sign(self._key)

    def sign_broadcast(self, draft: Envelope, target_did: str = "") -> Envelope:
        """Return a broadcast of this node's key with the tokens for one site, or for every site without one."""
        tokens = selectors.get_site_context().provide_broadcast(
            self._key,
            own_id=self.did,
            topic=draft.topic,
            expires_ns=draft.expires_ns,
            capabilities=[draft.behavior],
            target_did=target_did,
            target_pools=list_common_pools(target_did),
        )
        return replace(draft, capabilities=tokens).sign(self._key)

    def receive(
        self,
        data: bytes | Envelope,
        *,
        check_sender: SenderCheck,
        remote_addr: str = "",
        refusal_limiter: RefusalLimiter | None = None,
    ) -> Envelope | None:
        """Handle one envelope; see `node.actors.invocation.receive`."""
        caller = RemoteCaller(remote_addr, refusal_limiter)
        caller.require_below_limit()
        with caller:
            envelope = data if isinstance(data, Envelope) else Envelope.parse(data)
            self._check_receiver(envelope)
            envelope.verify()
        try:
            with caller:
                run_behavior = self._admit(envelope, caller, check_sender)
            # Outside `with caller`: a handler's refusal must not count against an authorized sender's address.
            response = run_behavior()
        except Refusal as refusal:
            if not envelope.reply_to:
                raise
            return self._build_signed_reply(envelope, refusal.to_problem())
        return self._build_signed_reply(envelope, response) if envelope.reply_to else None

    def _check_receiver(self, envelope: Envelope) -> None:
        # The inbox is checked later, once the sender is known.
        if envelope.broadcast or (envelope.to.public_key == self._key.public and envelope.to.inbox):
            return
        raise Refusal(
            "unknown_receiver",
            f"the message is for {str(envelope.to)[:300]}, this is {self.handle}",
            status=404,
            hint="GET /api/v1/actor/handle says how this node is addressed",
        )

    def _admit(
        self, envelope: Envelope, caller: RemoteCaller, check_sender: SenderCheck
    ) -> Callable[[], Payload]:
        """Check that the sender may invoke the behavior, and return a callable that runs it."""
        now_ns = self._clock()
        context = selectors.get_site_context()
        # Another inbox may turn the message into one for another behavior.
        needs_token = envelope.to.inbox != self.handle.inbox or not is_allowed_without_agreement(envelope)
        if needs_token:
            refuse_ended_sender(envelope, context.ended)
        refuse_blocked_sender(envelope)
        if envelope.behavior.startswith(REPLY_TO):
            envelope.check_expiry(now_ns)
            nonces.consume_nonce(envelope, now_ns)
            self.replies.deliver(envelope, now_ns)
            return dict  # a reply has no handler; calling this gives an empty payload
        behavior = envelope.behavior
        payload = envelope.payload()
        if not envelope.broadcast and envelope.to.inbox != self.handle.inbox:
            behavior, payload = route_inbox_message(envelope.to.inbox, behavior, payload)
        # An unknown behavior is refused as unknown even when the message has expired.
        entry = REGISTRY.get(behavior)
        if entry is None:
            # Only roots get suggestions: fuzzy matching is too expensive to offer to any sender.
            raise build_unknown_behavior_refusal(behavior, suggest=_is_root(envelope.sender.id_did, context))
        ahead_s = NUMBERS.envelope_max_ahead_s if entry.max_ahead_s is None else entry.max_ahead_s
        envelope.check_expiry(now_ns, max_ahead_s=ahead_s)
        topic = self._validate_topic(envelope, entry)
        if not LIMITER.allow(entry.declared_path, topic):
            raise build_rate_limit_refusal(
                "public behaviors and broadcasts",
                sum(LIMITER.count_active().values()),
                NUMBERS.public_limit_allow,
            )
        if needs_token:
            admitted = self._authorize(envelope, entry, payload, caller, now_ns, context)
        else:
            decision = AccessDecision(True, "a site needs no token for the results of its own work")
            admitted = AuthorizedInvocation(
                self._get_cached_identity(envelope.sender.id_did), decision, False
            )
        return partial(self._run_in_mailbox, envelope, entry, payload, admitted, caller, topic, check_sender)

    def _validate_topic(self, envelope: Envelope, entry: Behavior) -> str:
        if not envelope.broadcast:
            return ""
        if not entry.topic or entry.topic != envelope.topic:
            expectation = f"listens on {entry.topic}" if entry.topic else "is not for broadcasts"
            raise Refusal(
                "invalid_message",
                f"invalid message: {entry.path} {expectation}, the message came on {envelope.topic}",
                hint="send it to one node, or on the topic of the behavior",
            )
        if envelope.sender == self.handle:
            raise Refusal("own_broadcast", "a node does not answer its own broadcasts", status=409)
        return envelope.topic

    def _authorize(
        self,
        envelope: Envelope,
        entry: Behavior,
        payload: Payload,
        caller: RemoteCaller,
        now_ns: int,
        context: CapabilityContext,
    ) -> AuthorizedInvocation:
        subject = envelope.sender.id_did
        claimed_did = envelope.sender.did or subject
        capability = entry.granted_with or entry.path
        paths = (capability,)
        if envelope.broadcast:
            decision = context.admit_broadcast(
                claimed_did, subject, envelope.topic, paths, envelope.capabilities, now_ns
            )
        else:
            decision = context.admit(claimed_did, subject, self.did, paths, envelope.capabilities, now_ns)
        if decision.allowed or not envelope.broadcast:
            self._presented_tokens.record(context, claimed_did, decision)
        if decision.allowed and claimed_did != subject:
            decision = self._verify_claimed_did(envelope, decision, claimed_did)
        elif not decision.allowed and claimed_did == subject:
            # A root's key, and a key that holds tokens of this site, need no tokens in the envelope.
            held_tokens = selectors.list_held_tokens(subject)
            topic = envelope.topic if envelope.broadcast else ""
            stored_token_decision = decide_access(
                context, subject, capability, held_tokens, now_ns, topic=topic
            )
            decision = stored_token_decision if stored_token_decision.allowed else decision
        if not decision.allowed:
            revocation_text = selectors.describe_revocation(claimed_did, entry.path)
            refusal = build_unauthorized_refusal(
                subject, entry.path, "; ".join(filter(None, (decision.why, revocation_text)))
            )
            if envelope.broadcast:
                # Anybody can broadcast to every site, each time with a new key. A row for each would push the rest
                # out of the audit log.
                INVOCATIONS.labels(entry.declared_path, AuditEntry.Outcome.REFUSED).inc()
                raise refusal
            audit_invocation(
                subject,
                entry.path,
                AuditEntry.Outcome.REFUSED,
                None,
                source="peer",
                remote_addr=caller.address,
                reason=f"{refusal.code}: {refusal.detail}",
                payload=payload,
            )
            raise refusal
        invoker = self._get_cached_identity(claimed_did)
        if invoker.user_id is not None and (name := selectors.find_disabled_username(claimed_did)):
            raise build_unauthorized_refusal(subject, entry.path, f"the account {name} is disabled")
        return AuthorizedInvocation(invoker, decision, _is_root(claimed_did, context))

    def _get_cached_identity(self, did: str) -> Identity:
        # Rows of identities are never deleted and their DIDs never change.
        identity = self._identities.get(did)
        if identity is None:
            identity = ensure_peer_identity(did, derive_peer_identity_name)
            self._identities.put(did, identity)
        return identity

    def _get_cached_site_node(self) -> Node:
        # The measured facts in the row are seconds old anyway, and reading it for each message is half of a message's
        # cost.
        now = time.monotonic()
        cached = self._node
        if cached is None or now - cached[0] > NUMBERS.node_row_kept_s:
            cached = self._node = (now, get_site_node())
        return cached[1]

    def _verify_claimed_did(
        self, envelope: Envelope, decision: AccessDecision, claimed_did: str
    ) -> AccessDecision:
        """Return `decision` if its token shows that the sender's id acts for the DID that it names.

        That DID itself must have issued the token, for a message to this node. A token that it merely granted to
        another party has no audience: if it counted, that party could pose as the issuer.
        """
        # Use the token that decided, not one that the message names: anybody can add a token that nobody signed.
        token = decision.token
        if (
            token is not None
            and token.issuer == claimed_did
            and (token.audience == self.did or envelope.broadcast)
        ):
            return decision
        return AccessDecision(
            False,
            f"the token does not show that {envelope.sender.id_did} acts for {claimed_did} at this node",
        )

    def _run_in_mailbox(
        self,
        envelope: Envelope,
        entry: Behavior,
        payload: Payload,
        admitted: AuthorizedInvocation,
        caller: RemoteCaller,
        topic: str,
        check_sender: SenderCheck,
    ) -> Payload:
        request_id = context.get_request_id() or uuid.uuid4().hex

        def run_with_log_ids() -> Payload:
            with context.bind_log_ids(request=request_id):
                return run_handler()

        def run_handler() -> Payload:
            now_ns = self._clock()
            envelope.check_expiry(now_ns, max_ahead_s=float("inf"))
            # The nonce is used up only now: a message that a full mailbox refused may be sent again unchanged.
            with caller:  # a replay counts as a refusal: anybody can repeat a signed message
                nonces.consume_nonce(envelope, now_ns)
            check_sender(admitted.invoker.did, entry.path)
            call = Call(
                invoker=admitted.invoker,
                node=self._get_cached_site_node(),
                now=timezone.now(),
                source="peer",
                remote_addr=caller.address,
                request_id=request_id,
                expires_at=ns_to_datetime(envelope.expires_ns),
                is_root=admitted.root,
                no_reply=not envelope.reply_to,
            )
            request_payload = {} if payload is None else payload
            # Ignore the trace context of public behaviors, which anybody can invoke.
            traceparent = "" if entry.path.startswith(PUBLIC) else envelope.traceparent
            return dispatch_invocation(
                entry, call, request_payload, admitted.decision, topic, traceparent=traceparent
            ).wire()

        holder: tuple[str, ...] = (admitted.invoker.did,)
        if topic or entry.path.startswith(PUBLIC):
            # Anybody can generate keys, so all public messages get one share of the mailbox, divided by address.
            holder = (PUBLIC, compute_rate_limit_key(caller.address))
        future = self.mailbox.put(run_with_log_ids, holder)
        # Some messages expire only after hours. No connection waits that long for a handler that is stuck.
        timeout_s = min((envelope.expires_ns - self._clock()) / NS, NUMBERS.envelope_max_ahead_s)
        if self.mailbox.waiting > NUMBERS.mailbox_workers:
            # The wait may be long, and the handlers need database connections of their own.
            close_database_connection()
        try:
            return future.result(timeout=max(timeout_s, 0.0))
        except FutureTimeout, CancelledError:
            future.cancel()
            raise Refusal(
                "request_timeout",
                f"{entry.path} gave no answer before the message expired",
                status=408,
                hint="give the message a later expiry; the behavior may still finish",
            ) from None

    def _build_signed_reply(self, envelope: Envelope, payload: Payload) -> Envelope:
        reply = envelope.reply(payload, nonce=next(self._nonces), source=self.handle)
        if reply.is_expired(self._clock()):
            # The reply inherits the request's expiry. Extend it, or the receiver would refuse the reply.
            expires_ns = self._clock() + int(NUMBERS.envelope_expiry_s * NS)
            reply = Envelope(
                reply.to, reply.behavior, reply.sender, reply.nonce, expires_ns, message=reply.message
            )
        return reply.sign(self._key)


def _is_root(did: str, context: CapabilityContext) -> bool:
    """Return whether a DID is the site's own or one of its roots."""
    return did == context.did or did in context.roots


_lock = threading.Lock()
_actors: list[Actor] = []


def get_local_actor() -> Actor:
    """Return the actor of this process' node, made on first use."""
    with _lock:
        if not _actors:
            mailbox = Mailbox(
                NUMBERS.mailbox_depth,
                NUMBERS.mailbox_workers,
                name="mailbox",
                after=close_old_connections,
                closing=connections.close_all,
            )
            _actors.append(Actor(custody.node_key(), mailbox))
        return _actors[0]


def stop_local_actor() -> None:
    """Stop the actor of this process. The next use makes another one."""
    with _lock:
        actors = _actors[:]
        _actors.clear()
    for actor in actors:
        actor.mailbox.stop()
