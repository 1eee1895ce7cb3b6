"""Accepted nonces, remembered until their envelopes have expired, across restarts and restores."""

import hashlib
import threading
import time

from django.db import connections, router

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import NS
from node.actors.rules.envelope import Envelope
from node.models import SeenNonce

# Key of the row that a restore writes: messages that expire before its time are refused. No hash equals this key.
FLOOR = "floor"
INSERT = """
    INSERT INTO node_seennonce (key, expires_ns) SELECT %s, %s
    WHERE NOT EXISTS (SELECT 1 FROM node_seennonce WHERE key = %s AND expires_ns >= %s) ON CONFLICT DO NOTHING
"""

_lock = threading.Lock()
_next_purge: dict[str, float] = {}


def compute_nonce_key(envelope: Envelope) -> str:
    """Return the key under which a nonce is stored: the hash of the sender's id and the nonce."""
    text = f"{envelope.sender.encode_id()}#{envelope.nonce}"
    return hashlib.sha256(text.encode()).hexdigest()


def consume_nonce(envelope: Envelope, now_ns: int) -> None:
    """Store the nonce of `envelope`. Raise Refusal `message_replayed` when it is stored already.

    A single SQL statement decides, so one of two copies is refused even when they reach two processes at once.
    """
    purge_when_due(now_ns)
    with connections[router.db_for_write(SeenNonce)].cursor() as cursor:
        # Clamp to the largest 64-bit integer, which is centuries away.
        expires_ns = min(envelope.expires_ns, 2**63 - 1)
        cursor.execute(INSERT, [compute_nonce_key(envelope), expires_ns, FLOOR, expires_ns])
        if cursor.rowcount == 1:
            return
    _refuse_below_floor(expires_ns, now_ns)
    raise Refusal(
        "message_replayed",
        f"message {envelope.nonce} of {envelope.sender.id_did} has been received before",
        status=409,
        hint="each message needs a nonce of its own",
    )


def _refuse_below_floor(expires_ns: int, now_ns: int) -> None:
    floor = SeenNonce.objects.filter(key=FLOOR, expires_ns__gte=expires_ns).first()
    if floor is None:
        return
    remaining_ns = floor.expires_ns - now_ns
    wait_s = max(1, (remaining_ns + NS - 1) // NS)  # rounded up
    raise Refusal(
        "message_before_restore",
        "this site was restored from a backup and cannot know whether it has received this message before",
        status=409,
        hint=f"send it again in {wait_s} s, or with an expiry after {floor.expires_ns} ns",
        retry_after_s=wait_s,
    )


def set_expiry_floor(until_ns: int) -> None:
    """Refuse messages that expire before `until_ns`, because a restore may have lost their nonces."""
    SeenNonce.objects.update_or_create(key=FLOOR, defaults={"expires_ns": until_ns})


def purge_expired_nonces(now_ns: int) -> int:
    """Delete the nonces whose envelopes expired at least `nonce_kept_after_s` ago, and return how many."""
    cutoff_ns = now_ns - int(NUMBERS.nonce_kept_after_s * NS)
    return SeenNonce.objects.filter(expires_ns__lt=cutoff_ns).delete()[0]


def purge_when_due(now_ns: int) -> None:
    """Purge at most once every `nonce_purge_s` in this process."""
    now = time.monotonic()
    with _lock:
        if now < _next_purge.get("at", 0.0):
            return
        _next_purge["at"] = now + NUMBERS.nonce_purge_s
    purge_expired_nonces(now_ns)
