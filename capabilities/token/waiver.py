"""Waivers: a holder gives up a token, and other sites learn of it in the same way as of a revocation.

A waiver is a revocation signed by the holder, with issuer and subject swapped. Releases without waiver support
store and forward it as the revocation of an unknown token.
"""

from collections.abc import Iterable

from django.utils import timezone

from capabilities import selectors
from capabilities.anchor.contexts import add_anchors
from capabilities.key.rules.keys import Signer
from capabilities.models import Identity, Token
from capabilities.rules.product import DMS
from capabilities.rules.refusal import not_found
from capabilities.services import is_root, load_identity_signer
from capabilities.token.rules import tokens


def waive_tokens(held_tokens: Iterable[tokens.Token], key: Signer) -> tuple[tokens.Token, ...]:
    """Atomically waive tokens held by the owner of `key`, and return the waivers. This cannot be undone."""
    waivers = tuple(tokens.issue_waiver(key, token) for token in held_tokens)
    add_anchors(selectors.CONTEXT, revoke=waivers)
    return waivers


def waive_own_token(identity: Identity, number: int, key: str) -> tuple[tokens.Token, ...]:
    """Waive the token of `identity` with this number or key. A root may also waive one of the node's tokens.

    Waiving a role token also waives the role's earlier tokens that are still valid.
    """
    rows = selectors.select_token_by_key(key) if key else Token.objects.filter(pk=number)
    row = rows.filter(subject=identity.did, revoked_at=None).first()
    if row is not None:
        former = Token.objects.filter(
            former_holding__token=row, revoked_at=None, expires_at__gt=timezone.now()
        )
        signed = [tokens.Token.parse(token_row.document) for token_row in (row, *former)]
        return waive_tokens(signed, load_identity_signer(identity))
    node = selectors.get_site_identity()
    received = selectors.get_site_context().anchors.provide if is_root(identity) else ()
    matches = [token for token in received if token.key == key and token.subject == node.did]
    if not matches:
        refusal = not_found("token", key or str(number))
        refusal.hint = f"`{DMS} people cap list` shows the tokens; only the holder can give one up"
        raise refusal
    return waive_tokens(matches, load_identity_signer(node))
