"""Reads the anchors of a context for pages: the newest of each kind and their number."""

from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime

from django.db.models import Count, Q

from capabilities.anchor.contexts import load_context
from capabilities.models import Anchor
from capabilities.selectors import CONTEXT
from capabilities.token.rules.token_format import split_token_key
from capabilities.token.rules.tokens import Token, allows_delegation

ANCHORS_SHOWN_MAX = 50


@dataclass(frozen=True, slots=True)
class AnchorRow:
    """An anchor. The `key` of a root is its DID. `token` is None for a root, and for a revocation with only a key."""

    kind: str
    key: str
    token: Token | None = None
    expires_at: datetime | None = None

    @property
    def issuer(self) -> str:
        """The DID that issued the token; empty for a root."""
        return split_token_key(self.key)[0] if self.subject else ""

    @property
    def subject(self) -> str:
        """The DID that the token is for; empty for a root."""
        return split_token_key(self.key)[1]

    @property
    def delegable(self) -> bool:
        """Whether it is a provide anchor whose subject may delegate it."""
        token = self.token if self.kind == Anchor.Kind.PROVIDE else None
        return token is not None and allows_delegation(
            token, issuer=token.subject, audience=token.audience, topics=(), expires_ns=0, capabilities=()
        )

    @property
    def dids(self) -> set[str]:
        """The DIDs that the anchor names."""
        return {self.issuer, self.subject} if self.subject else {self.key}


def load_anchor_overview(name: str, now: datetime) -> tuple[str, dict[str, list[AnchorRow]], dict[str, int]]:
    """Return the DID of the context `name`, its newest unexpired anchors by kind, and their number by kind."""
    did = load_context(name).did
    rows = Anchor.objects.filter(Q(expires_at=None) | Q(expires_at__gt=now), context=name)
    counts = dict(rows.order_by().values_list("kind").annotate(Count("pk")))
    rows_by_kind: dict[str, list[AnchorRow]] = defaultdict(list)
    for kind in Anchor.Kind.values:
        newest = rows.filter(kind=kind).order_by("-pk")[:ANCHORS_SHOWN_MAX] if kind in counts else ()
        rows_by_kind[kind] = [_build_anchor_row(row) for row in newest]
    return did, dict(rows_by_kind), counts


def find_delegable_anchor(key: str, now: datetime) -> AnchorRow | None:
    """Return the provide anchor with this key if the node may delegate it, else None."""
    if not key:
        return None
    rows = Anchor.objects.filter(context=CONTEXT, kind=Anchor.Kind.PROVIDE, key=key, expires_at__gt=now)
    delegable = [row for row in map(_build_anchor_row, rows) if row.delegable]
    return delegable[0] if delegable else None


def _build_anchor_row(row: Anchor) -> AnchorRow:
    return AnchorRow(row.kind, row.key, Token.parse(row.token) if row.token else None, row.expires_at)
