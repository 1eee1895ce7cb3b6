"""Sites that are refused: blocked ones, outdated ones, and ones with which this site has ended its agreement.

The end of an agreement is an anchor of the kind `ended` in the site's own context, which every decision about a token
or a DID reads. It survives restarts, updates and restored backups, until one of the two sites joins the other again.
"""

import threading
import time
from datetime import datetime
from typing import NamedTuple

from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import CONTEXT, get_site_context
from node.actors.registry import REGISTRY
from node.actors.rules.envelope import Envelope
from node.models import Peer
from node.peers.rules.delivery import RefusedThere
from node.peers.rules.releases import find_release_refusal


class _ExcludedSites(NamedTuple):
    block_reasons: dict[str, str]
    outdated: frozenset[str]


_lock = threading.Lock()
_blocked_cache: list[tuple[float, _ExcludedSites]] = []


def refuse_blocked_sender(envelope: Envelope) -> None:
    """Refuse a message from a blocked site, or in its name.

    The list of nodes in a site's record plays no part: it is the site's own claim and may name nodes of others.
    """
    for did in (envelope.sender.did, envelope.sender.id_did):
        if detail := describe_block(did):
            raise Refusal(
                "peer_blocked",
                detail,
                status=403,
                hint=f"an administrator of that site can unblock yours: {DMS} machines peers unblock DID there",
            )


def describe_block(did: str) -> str:
    """Return a sentence that says that a DID is blocked, and why; empty when it is not."""
    reason = _load_excluded_sites().block_reasons.get(did)
    if reason is None:
        return ""
    return f"this site has blocked {did}: {reason}" if reason else f"this site has blocked {did}"


def require_not_blocked(peer: Peer | None) -> None:
    """Refuse to send messages to a site that is blocked here."""
    if peer is not None and peer.blocked_at:
        raise Refusal(
            "peer_blocked",
            f"{peer} has been blocked here since {peer.blocked_at:%Y-%m-%d %H:%M} UTC and gets no messages",
            status=409,
            hint=f"{DMS} machines peers unblock {peer.did}",
        )


def find_outdated_peer(did: str) -> Peer | None:
    """Return the site with this DID if its last hello has named a release that is too old."""
    return Peer.objects.filter(did=did).first() if did in _load_excluded_sites().outdated else None


def clear_blocked_cache() -> None:
    """Clear the cached lists of blocked and outdated sites after this process has changed one."""
    with _lock:
        _blocked_cache.clear()


def _load_excluded_sites() -> _ExcludedSites:
    # Cached for `blocked_kept_s` seconds, because every message asks for it.
    now = time.monotonic()
    with _lock:
        if _blocked_cache and now - _blocked_cache[0][0] < NUMBERS.blocked_kept_s:
            return _blocked_cache[0][1]
    rows = list(Peer.objects.values_list("did", "version", "blocked_at", "blocked_reason"))
    sites = _ExcludedSites(
        {did: reason for did, _, blocked_at, reason in rows if blocked_at},
        frozenset(did for did, release, *_ in rows if find_release_refusal(did, release)),
    )
    with _lock:
        _blocked_cache[:] = [(now, sites)]
    return sites


PEER_ENDED_CODE = "peer_ended"


def find_agreement_end(did: str) -> datetime | None:
    """Return when this site ended its agreement with another; None when it has not."""
    rows = Anchor.objects.filter(context=CONTEXT, kind=Anchor.Kind.ENDED, key=did)
    return rows.values_list("created_at", flat=True).first()


def record_agreement_end(did: str) -> None:
    """Refuse a site from its next message on. Its root anchor is deleted: a new invitation does not restore it."""
    Anchor.objects.filter(context=CONTEXT, kind=Anchor.Kind.ROOT, key=did).delete()
    Anchor.objects.filter(context=CONTEXT, kind=Anchor.Kind.ADMITTED, key__contains=did).delete()
    Anchor.objects.get_or_create(context=CONTEXT, kind=Anchor.Kind.ENDED, key=did)


def is_agreement_end(refusal: Refusal) -> bool:
    """Say whether another site has refused a message, over its signature, because it has ended the agreement."""
    return (
        isinstance(refusal, RefusedThere)
        and refusal.code == PEER_ENDED_CODE
        and refusal.members["signed"] is True
    )


def clear_pool_removal(did: str) -> None:
    """Allow work with a former member of a shared pool again, which has new rights here."""
    Anchor.objects.filter(context=CONTEXT, kind=Anchor.Kind.REMOVED, key=did).delete()


def clear_agreement_end(did: str) -> None:
    """Stop refusing a site, after both sides have made a new agreement."""
    Anchor.objects.filter(
        context=CONTEXT, kind__in=(Anchor.Kind.ENDED, Anchor.Kind.REMOVED), key=did
    ).delete()


def refuse_ended_sender(envelope: Envelope, ended: frozenset[str]) -> None:
    """Refuse a message from a site in `ended`, or in its name, whatever tokens it carries."""
    for did in (envelope.sender.did, envelope.sender.id_did):
        if did in ended:
            hint = f"ask its people for a new invitation: {DMS} machines invite there"
            raise Refusal(PEER_ENDED_CODE, describe_agreement_end(did), status=403, hint=hint)


def is_allowed_without_agreement(envelope: Envelope) -> bool:
    """Say whether a present or former peer itself invokes a behavior that outlasts the agreement."""
    entry, did = REGISTRY.get(envelope.behavior), envelope.sender.id_did
    return (
        entry is not None
        and entry.outlasts_agreement
        and not envelope.broadcast
        and envelope.sender.did in ("", did)
        and (did in get_site_context().parted or Peer.objects.filter(did=did).exists())
    )


def require_agreement_not_ended(did: str) -> None:
    """Refuse to send messages to a site with which this one has ended its agreement."""
    if did in get_site_context().ended:
        hint = f"invite it again ({DMS} machines invite), or join it by a link of its own"
        raise Refusal(
            PEER_ENDED_CODE, f"{describe_agreement_end(did)}: it gets no messages", status=409, hint=hint
        )


def describe_agreement_end(did: str) -> str:
    """Return a sentence that says when this site ended its agreement with a DID."""
    at = find_agreement_end(did)
    return f"this site has ended its agreement with {did}" + (f" on {at:%Y-%m-%d %H:%M} UTC" if at else "")
