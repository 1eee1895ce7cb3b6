"""The entry point of every invocation: `invoke` from inside the site, `receive` for signed messages.

`invoke` is for callers that the site has already authenticated: pages, REST, the command line. `receive` is for
messages from outside, which therefore carry a signature and a nonce.
"""

import uuid
from collections.abc import Mapping
from datetime import datetime

from django.utils import timezone

from capabilities.models import AuditEntry, Identity
from capabilities.people.guest_scope import limit_lookups_for
from capabilities.people.refusal_names import use_names_in_refusals
from capabilities.services import authorize, clear_rights_cache, is_root
from node.actors.actor import get_local_actor
from node.actors.dispatch import (
    audit_invocation,
    build_unauthorized_refusal,
    dispatch_invocation,
    get_behavior,
)
from node.actors.impact import Impact
from node.actors.refusal_limiter import RefusalLimiter
from node.actors.registry import Call
from node.actors.rules.envelope import Envelope
from node.actors.rules.headers import IdempotencyKey
from node.actors.rules.message import Message
from node.guests.agreement_selectors import find_agreement_refusal
from node.logger.rules import context
from node.models import Node
from node.peers.services.sending import refuse_outdated_sender
from node.selectors import get_site_node


def can_invoke(identity: Identity, path: str) -> bool:
    """Return whether `identity` holds the capability for `path`: pages hide what is not allowed."""
    return authorize(identity, path).allowed


@use_names_in_refusals()
def invoke(
    *,
    identity: Identity,
    path: str,
    payload: Mapping[str, object],
    source: str,
    remote_addr: str = "",
    request_id: str = "",
    node: Node | None = None,
    expires_at: datetime | None = None,
    impact: Impact | None = None,
    idempotency_key: IdempotencyKey | None = None,
) -> Message:
    """Invoke the behavior `path` as `identity` and return its response. Raise Refusal when a check fails."""
    behavior = get_behavior(path)
    # Cached rights are only for rendering pages. Reload them, so that a revocation applies immediately.
    clear_rights_cache(identity)
    decision = authorize(identity, path)
    if not decision.allowed:
        refusal = find_agreement_refusal(identity, path) or build_unauthorized_refusal(
            identity.name or identity.did, path, decision.why
        )
        audit_invocation(
            identity.did,
            path,
            AuditEntry.Outcome.REFUSED,
            None,
            source=source,
            remote_addr=remote_addr,
            reason=f"{refusal.code}: {refusal.detail}",
            payload=payload,
        )
        raise refusal
    call = Call(
        invoker=identity,
        node=node or get_site_node(),
        now=timezone.now(),
        source=source,
        remote_addr=remote_addr,
        request_id=request_id or context.get_request_id() or uuid.uuid4().hex,
        expires_at=expires_at,
        is_root=is_root(identity),
        impact=impact,
        idempotency_key=idempotency_key,
    )
    with limit_lookups_for(identity):
        return dispatch_invocation(behavior, call, payload, decision)


def receive(
    data: bytes | Envelope, *, remote_addr: str = "", patience: RefusalLimiter | None = None
) -> Envelope | None:
    """Handle one signed envelope, as bytes or parsed. Return the signed reply, or None when the sender wants none.

    Raise Refusal when no reply is possible: the bytes are no envelope, it is for another node, its sender has not
    signed it, or the sender wants no reply. Any other refusal becomes the signed reply.

    `patience` counts every refusal before authorization against `remote_addr`, whether it is raised or sent
    as a reply. Raise Refusal `too_many_refusals` above the limit.
    """
    return get_local_actor().receive(
        data, remote_addr=remote_addr, refusal_limiter=patience, check_sender=refuse_outdated_sender
    )
