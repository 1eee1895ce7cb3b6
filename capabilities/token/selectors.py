"""Arranges the tokens that this site issued into delegation trees, with the state of each token."""

from collections import defaultdict
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum

from django.db.models import Q, QuerySet

from capabilities import selectors
from capabilities.models import Token
from capabilities.rules.times import ns_to_datetime
from capabilities.token import services as grants
from capabilities.token.rules.tokens import Token as SignedToken
from capabilities.token.rules.tokens import describe_withdrawal

# The maximum number of descendant tokens on a page. The REST API and the command line list all.
BRANCHES_MAX = 500


class TokenState(StrEnum):
    """The state of an issued token. It is void if an earlier token of its chain is no longer valid."""

    IN_FORCE = "in force"
    ENDS_SOON = "ends soon"
    EXPIRED = "expired"
    REVOKED = "revoked"
    VOID = "void"


@dataclass(slots=True)
class TokenTreeNode:
    """A token in a tree. `why` says why it is void."""

    row: Token
    state: TokenState
    why: str = ""
    children: list[TokenTreeNode] = field(default_factory=list)

    @property
    def is_valid(self) -> bool:
        """Whether the token currently grants its capabilities."""
        return self.state in (TokenState.IN_FORCE, TokenState.ENDS_SOON)


def list_top_level_tokens(
    visible: QuerySet[Token], now: datetime, *, search: str = "", past: bool = False
) -> QuerySet[Token]:
    """Return the tokens that have no `visible` parent, newest first.

    With `past`, include expired and revoked ones. `search` filters by the holder's name or DID, or by a path.
    """
    rows = visible.filter(Q(parent=None) | ~Q(parent__in=visible.values("pk")))
    if not past:
        rows = rows.filter(revoked_at=None, expires_at__gt=now)
    if search:
        rows = rows.filter(
            Q(owner__name__icontains=search)
            | Q(subject__icontains=search)
            | Q(capabilities__icontains=search)
        )
    return rows.order_by("-pk")


def build_token_trees(
    roots: Sequence[Token], visible: QuerySet[Token], now: datetime, *, past: bool = False
) -> list[TokenTreeNode]:
    """Return a tree of descendants for each of `roots`, using one query per level."""
    by_parent: dict[int, list[Token]] = defaultdict(list)
    count = 0
    parent_ids = [row.pk for row in roots]
    while parent_ids and count < BRANCHES_MAX:
        rows = visible.filter(parent__in=parent_ids).order_by("pk")
        if not past:
            rows = rows.filter(revoked_at=None, expires_at__gt=now)
        children = list(rows[: BRANCHES_MAX - count])
        for row in children:
            by_parent[row.parent_id or 0].append(row)
        count += len(children)
        parent_ids = [row.pk for row in children]
    expiring_ids = {row.pk for row in grants.list_expiring_grants(now)}
    revoked = selectors.get_site_context().anchors.revoked
    return [_build_tree_node(row, by_parent, now, expiring_ids, revoked) for row in roots]


def compute_token_state(
    row: Token, now: datetime, expiring_ids: Container[int], revoked: Container[str]
) -> tuple[TokenState, str]:
    """Return the state of a token, and the reason if an ancestor makes it void."""
    if row.revoked_at is not None:
        return TokenState.REVOKED, ""
    if row.expires_at <= now:
        return TokenState.EXPIRED, ""
    for link in list(SignedToken.parse(row.document).iter_chain())[1:]:
        if withdrawal := describe_withdrawal(link, revoked):
            return TokenState.VOID, f"a token on which it rests is {withdrawal}"
        if ns_to_datetime(link.expires_ns) <= now:
            return TokenState.VOID, "a token on which it rests has expired"
    if row.pk in expiring_ids:
        return TokenState.ENDS_SOON, ""
    return TokenState.IN_FORCE, ""


def collect_tree_dids(branches: Iterable[TokenTreeNode]) -> set[str]:
    """Return the DIDs of all issuers and subjects in the trees."""
    collected: set[str] = set()
    for branch in branches:
        collected |= {branch.row.issuer, branch.row.subject} | collect_tree_dids(branch.children)
    return collected


def _build_tree_node(
    row: Token,
    by_parent: dict[int, list[Token]],
    now: datetime,
    expiring_ids: Container[int],
    revoked: Container[str],
) -> TokenTreeNode:
    state, reason = compute_token_state(row, now, expiring_ids, revoked)
    children = [_build_tree_node(child, by_parent, now, expiring_ids, revoked) for child in by_parent[row.pk]]
    return TokenTreeNode(row, state, reason, children)
