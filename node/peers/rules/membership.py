"""Membership in a shared pool: a chain of tokens from the pool's key, through its founder, to each member.

The pool's key signs one token, for the founder, and is then discarded. Each member delegates its own token to the
sites that it invites, and trusts every chain that begins at the pool's key. So a revocation removes a member together
with those that it has invited.
"""

from dataclasses import dataclass
from typing import Final, Self

from capabilities.rules.refusal import Refusal
from capabilities.token.rules.tokens import Token, covered, verify_token
from node.peers.rules.invitations import BASE_CAPABILITIES, POOL, TOPICS

MEMBER_CAPABILITIES: Final = (*BASE_CAPABILITIES, POOL)
# Every message of a member carries its chain, and must leave space for other tokens.
CHAIN_MAX: Final = 12


@dataclass(frozen=True, slots=True)
class Membership:
    """The token that makes a site a member of a shared pool."""

    token: Token

    @property
    def site_did(self) -> str:
        """The member."""
        return self.token.subject

    @property
    def pool_did(self) -> str:
        """The pool's key, which identifies the pool."""
        return self._links[-1].issuer

    @property
    def founder_did(self) -> str:
        """The site that has made the pool."""
        return self._links[-1].subject

    @property
    def inviter_did(self) -> str:
        """The site that has invited the member; empty for the founder."""
        return self.token.issuer if self.token.chain else ""

    @property
    def can_invite(self) -> bool:
        """Whether the chain has space for another member."""
        return len(self._links) < CHAIN_MAX

    @property
    def _links(self) -> tuple[Token, ...]:
        return tuple(self.token.iter_chain())

    @classmethod
    def parse(cls, document: object, *, site_did: str, now_ns: int) -> Self:
        """Return the membership of a site after verifying its chain; Refusal says what is wrong with it."""
        token = Token.parse(document)
        membership = cls(token)
        if (
            (token.action, token.subject, token.audience) != ("delegate", site_did, "")
            or not (covered(token.capabilities, MEMBER_CAPABILITIES) and covered(token.topics, TOPICS))
            or len(membership._links) > CHAIN_MAX
        ):
            raise Refusal(
                "bad_token", f"the token of {token.issuer} does not make {site_did} a member of a pool"
            )
        verify_token(token, now_ns=now_ns)
        return membership
