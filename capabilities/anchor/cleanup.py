"""Removal of anchors that give rights which the person who added them no longer has."""

import time

from capabilities.anchor.rules.context import decide_access
from capabilities.models import Anchor
from capabilities.selectors import CONTEXT, get_site_context, list_held_tokens
from capabilities.token.rules.tokens import Token


def prune_anchors() -> int:
    """Delete the anchors that give rights which the person who added them no longer has; return their number.

    Call this once after a change that takes rights away, not for each row: every call reads the context again.
    """
    rows = Anchor.objects.filter(context=CONTEXT, kind=Anchor.Kind.REQUIRE, given_by__isnull=False)
    count = 0
    # A person's rights can rest on another anchor that is deleted here, so repeat until none is left.
    while stale_ids := _list_unbacked_anchor_ids(list(rows.select_related("given_by"))):
        count += Anchor.objects.filter(pk__in=stale_ids).delete()[0]
    return count


def _list_unbacked_anchor_ids(rows: list[Anchor]) -> list[int]:
    if not rows:
        return []
    context, now_ns = get_site_context(), time.time_ns()
    tokens_by_did = {did: list_held_tokens(did) for did in {row.given_by.did for row in rows if row.given_by}}
    stale_ids = []
    for row in rows:
        did = row.given_by.did if row.given_by else ""
        paths = Token.parse(row.token).capabilities
        if not all(decide_access(context, did, path, tokens_by_did[did], now_ns).allowed for path in paths):
            stale_ids.append(row.pk)
    return stale_ids
