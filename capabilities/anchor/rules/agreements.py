"""How agreements between sites limit a context's anchors: whose tokens count, and who is shown a token.

An ordinary anchor reaches everybody to whom its subject delegates. The anchor of an agreement must not, or a friend
could lend this machine to strangers.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from capabilities.token.rules.chains import anchor_accepts_token
from capabilities.token.rules.token_format import Token


class AnchorScope(StrEnum):
    """The sites that a require or provide anchor concerns."""

    # Its subject, and everybody to whom the subject delegates.
    ANY = ""
    # Only the two sites of an agreement.
    PAIR = "pair"
    # The members of a shared pool.
    POOL = "pool"


@dataclass(frozen=True, slots=True)
class Agreements:
    """The scopes of a site's anchors by token key, and the exceptions to them.

    `admitted` holds the pairs (guest, partner) in which a guest may use what its partner's agreement with this site
    grants. `removed` holds the DIDs of the sites that shared a pool with this one, and no longer do.
    """

    scopes: Mapping[str, AnchorScope] = field(default_factory=dict)
    admitted: frozenset[tuple[str, str]] = frozenset()
    removed: frozenset[str] = frozenset()

    def get_scope(self, anchor: Token) -> AnchorScope:
        """Return the scope of a require or provide anchor."""
        return self.scopes.get(anchor.key, AnchorScope.ANY)

    def accepts_token(self, anchor: Token, token: Token) -> bool:
        """Return whether a require anchor accepts `token`, within the anchor's scope."""
        if not anchor_accepts_token(anchor, token):
            return False
        is_partner_or_guest = (
            token.issuer == anchor.subject or (token.issuer, anchor.subject) in self.admitted
        )
        return is_partner_or_guest or self.get_scope(anchor) is not AnchorScope.PAIR

    def select_shown_anchors(
        self, provide: Iterable[Token], target_did: str, target_pools: Container[str]
    ) -> list[Token]:
        """Return the provide anchors that a message may show to a site, which is a member of `target_pools`.

        A token names its issuers, so it would tell any other receiver with whom this site pools. Without a target, the
        message goes to a topic of libp2p, where members of each pool may listen.
        """

        def is_shown(anchor: Token) -> bool:
            match self.get_scope(anchor):
                case AnchorScope.PAIR:
                    return anchor.issuer == target_did
                case AnchorScope.POOL:
                    *_, root = anchor.iter_chain()
                    return not target_did or root.issuer in target_pools
            return True

        return [anchor for anchor in provide if is_shown(anchor)]


NO_AGREEMENTS = Agreements()
