"""Outgoing messages as rows, sent by a task and retried with growing pauses until they arrive."""

import logging
import random
from collections.abc import Container, Mapping, Sequence
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import F
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import ns_to_datetime
from capabilities.token.rules.token_format import TokenListDocument
from capabilities.token.rules.tokens import Token, TokenList
from node.models import Outgoing, Peer
from node.peers.rules.delivery import RefusedThere
from node.peers.selectors.agreements import list_private_partners
from node.peers.services.sending import build_peer_destination, invoke_peer
from node.wake import NETWORK_QUEUE, enqueue_on_commit

logger = logging.getLogger(__name__)
REVOKE = "/dms/cap/revoke/broadcast"
DELIVER = "workers.tasks.peers.deliver"
WAITING = Outgoing.State.WAITING


def enqueue_revocations(tokens: Sequence[Token]) -> None:
    """Queue revocations for every known site that may learn of them, in the transaction that stores them."""
    peers = list(Peer.objects.values_list("pk", "did"))
    if not peers:
        return
    private_dids = list_private_partners()
    latest = timezone.now() + timedelta(seconds=NUMBERS.outgoing_kept_s)
    Outgoing.objects.bulk_create(
        [
            Outgoing(
                peer_id=pk,
                key=token.key,
                behavior=REVOKE,
                payload=token.document(),
                expires_at=min(ns_to_datetime(token.expires_ns), latest),
            )
            for token in tokens
            for pk, did in peers
            if did != token.issuer and may_learn_of_revocation(did, token, private_dids)
        ],
        ignore_conflicts=True,
    )
    enqueue_on_commit(DELIVER, queue=NETWORK_QUEUE)


def enqueue_messages(messages: Sequence[tuple[str, str, Mapping[str, object]]]) -> None:
    """Queue messages, each a site's DID, a behavior and a payload. A known site gets one for each behavior."""
    if not messages:
        return
    peers = dict(Peer.objects.values_list("did", "pk"))
    expires_at = timezone.now() + timedelta(seconds=NUMBERS.outgoing_kept_s)
    Outgoing.objects.bulk_create(
        [
            Outgoing(
                peer_id=peers[did], key=behavior, behavior=behavior, payload=payload, expires_at=expires_at
            )
            for did, behavior, payload in messages
            if did in peers
        ],
        ignore_conflicts=True,
    )
    enqueue_on_commit(DELIVER, queue=NETWORK_QUEUE)


def may_learn_of_revocation(site_did: str, revocation: Token, private_dids: Container[str]) -> bool:
    """Say whether a site gets a revocation. A private partner tells its own peers, and stays unknown to ours."""
    return revocation.issuer not in private_dids or site_did in (revocation.issuer, revocation.subject)


def flush_outgoing(peer: Peer) -> None:
    """Send the messages that wait for a site now, because it has just shown that it is up."""
    if Outgoing.objects.filter(peer=peer, state=WAITING).update(next_try_at=timezone.now()):
        enqueue_on_commit(DELIVER, queue=NETWORK_QUEUE)


def list_peers_with_due_messages(now: datetime) -> list[Peer]:
    """Return the sites with messages to send now. Expired messages become undelivered and stay listed."""
    if not Outgoing.objects.exists():
        return []
    Outgoing.objects.filter(state=WAITING, expires_at__lte=now).update(
        state=Outgoing.State.UNDELIVERED, ended_at=now
    )
    waiting = Outgoing.objects.filter(state=WAITING, next_try_at__lte=now).values("peer")
    return list(Peer.objects.filter(pk__in=waiting, blocked_at=None).order_by("pk"))


def deliver_outgoing(peer: Peer) -> int:
    """Send the messages that wait for one site, revocations together; return how many it has accepted."""
    sent = 0
    while True:
        ready = Outgoing.objects.filter(peer=peer, state=WAITING, next_try_at__lte=timezone.now())
        rows = list(ready.order_by("pk")[: NUMBERS.outgoing_at_once])
        if not rows:
            return sent
        if rows[0].behavior == REVOKE:
            rows = [row for row in rows if row.behavior == REVOKE]
            payload = {"Token": _merge_revocations(rows)}
        else:
            rows = rows[:1]
            payload = rows[0].payload
        try:
            invoke_peer(build_peer_destination(peer), rows[0].behavior, payload, timeout_s=10.0, rounds=1)
        except Refusal as refusal:
            retry_later(rows, refusal)
            return sent
        Outgoing.objects.filter(pk__in=[row.pk for row in rows]).delete()
        sent += len(rows)


def _merge_revocations(rows: list[Outgoing]) -> TokenListDocument:
    return TokenList(tuple(Token.parse(row.payload) for row in rows)).document()


def retry_later(rows: list[Outgoing], refusal: Refusal) -> None:
    """Schedule the next try after an uneven pause that doubles each time; a refusal gets the longest pause."""
    tries = rows[0].attempts
    max_s = NUMBERS.outgoing_backoff_max_s
    pause_s = (
        max_s
        if isinstance(refusal, RefusedThere)
        else compute_backoff_s(tries, NUMBERS.outgoing_backoff_s, max_s)
    )
    pause_s *= random.uniform(0.75, 1.25)  # noqa: S311 - spreads load, guards nothing
    with transaction.atomic():
        Outgoing.objects.filter(pk__in=[row.pk for row in rows]).update(
            attempts=F("attempts") + 1,
            next_try_at=timezone.now() + timedelta(seconds=pause_s),
            last_error=refusal.detail[:500],
        )


def resend_outgoing(row: Outgoing) -> Outgoing:
    """Send a waiting or undelivered message again now; Refusal when the token that it revokes has expired."""
    ends_at = timezone.now() + timedelta(seconds=NUMBERS.outgoing_kept_s)
    if row.behavior == REVOKE:
        ends_at = min(ends_at, ns_to_datetime(Token.parse(row.payload).expires_ns))
    if ends_at <= timezone.now():
        raise Refusal(
            "expired",
            f"the revoked token expired on {ends_at:%Y-%m-%d %H:%M} UTC: nobody needs this message any more",
            status=409,
            hint="discard it",
        )
    values: dict[str, object] = {"next_try_at": timezone.now(), "expires_at": ends_at, "ended_at": None}
    Outgoing.objects.filter(pk=row.pk).update(state=WAITING, **values)
    enqueue_on_commit(DELIVER, queue=NETWORK_QUEUE)
    row.refresh_from_db()
    return row


def discard_outgoing(row: Outgoing) -> None:
    """Delete a message: it is neither sent nor shown any more."""
    row.delete()
