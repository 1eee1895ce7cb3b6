"""The names of `token_format` and `chains` that other packages import."""

from capabilities.token.rules.chains import (
    ChainCache,
    allows_broadcast,
    allows_delegation,
    allows_invocation,
    anchor_accepts_token,
    covered,
    describe_withdrawal,
    has_issuer_in_chain,
    implies,
    is_root_issuer,
    subsumes,
    verify_token,
)
from capabilities.token.rules.token_format import (
    ACTIONS,
    NONCE_BYTES,
    Token,
    TokenError,
    TokenList,
    issue_revocation,
    issue_token,
    issue_waiver,
)

__all__ = [
    "ACTIONS",
    "NONCE_BYTES",
    "ChainCache",
    "Token",
    "TokenError",
    "TokenList",
    "anchor_accepts_token",
    "allows_broadcast",
    "allows_delegation",
    "allows_invocation",
    "has_issuer_in_chain",
    "covered",
    "implies",
    "issue_token",
    "issue_revocation",
    "is_root_issuer",
    "subsumes",
    "verify_token",
    "issue_waiver",
    "describe_withdrawal",
]
