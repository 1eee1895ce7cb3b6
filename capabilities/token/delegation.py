"""Delegates the tokens that a context has received, by issuing new tokens chained to its provide anchors."""

import time
from collections.abc import Iterable

from capabilities import services
from capabilities.anchor.contexts import load_context, resolve_context_name
from capabilities.anchor.rules.issuance import SelfSign
from capabilities.key.rules.keys import Signer
from capabilities.rules.refusal import Reason, not_found
from capabilities.token.rules.tokens import Token


def delegate_received_tokens(
    context: str,
    key: Signer,
    *,
    subject: str,
    capabilities: Iterable[str],
    expires_ns: int = 0,
    audience: str = "",
    topics: Iterable[str] = (),
    depth: int = 0,
    self_sign: SelfSign = "no",
    anchor: str = "",
) -> tuple[Token, ...]:
    """Issue one delegation to the DID `subject` for each provide anchor of `context` that covers the whole request.

    `anchor` restricts this to the provide anchor with that key, whose audience becomes the default. If `expires_ns`
    is 0, each delegation expires with its anchor. The delegations are for use on other sites; they are stored so
    that users can list, renew and revoke them.

    Raises Refusal, with a reason for each offending field, if no anchor covers the request.
    """
    issuer_context = load_context(context)
    anchors = issuer_context.list_roots(time.time_ns()).provide
    if anchor:
        anchors = tuple(token for token in anchors if token.key == anchor)
        if not anchors:
            refusal = not_found("provide anchor", anchor)
            refusal.reasons = (Reason("not_found", refusal.detail, "Anchor"),)
            raise refusal
        audience = audience or anchors[0].audience
    issued = issuer_context.delegate(
        key,
        subject=subject,
        capabilities=capabilities,
        expires_ns=expires_ns,
        audience=audience,
        topics=topics,
        depth=depth,
        self_sign=self_sign,
        anchors=anchors,
    )
    for token in issued:
        services.store_issued_token(token, resolve_context_name(context))
    return issued
