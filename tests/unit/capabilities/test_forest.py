"""What was granted, as trees: any shape, what each token is worth, and the parents of tokens made earlier."""

import importlib
from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.db import connection
from django.utils import timezone

from capabilities.models import Identity, Token
from capabilities.services import (
    delegate_capabilities,
    ensure_user_identity,
    grant_capabilities,
    revoke_issued_token,
)
from capabilities.token import selectors as forest
from capabilities.token.rules.tokens import TokenList
from dmsweb.accounts.models import User
from tests.support.deployments.factories import make_node

pytestmark = [pytest.mark.django_db, pytest.mark.postgresql]
DAY = timedelta(days=1)


@pytest.fixture
def line() -> list[Token]:
    """A token of the node and three that were handed on from it, one by the holder of the one before."""
    node = make_node().identity
    people = [
        ensure_user_identity(User.objects.create(username=name)) for name in ("ann", "ben", "cleo", "dan")
    ]
    grant_capabilities(node, people[0].did, ["/a"], 100 * DAY)
    for giver, taker in zip(people, people[1:], strict=False):
        delegate_capabilities(giver, taker.did, ["/a"], 50 * DAY)
    return list(Token.objects.order_by("pk"))


def words(branches: list[forest.TokenTreeNode], depth: int = 0) -> list[tuple[int, str, str]]:
    found = []
    for branch in branches:
        found += [(depth, branch.row.owner.name, branch.state), *words(branch.children, depth + 1)]
    return found


def seen(*, past: bool = False) -> list[tuple[int, str, str]]:
    now, visible = timezone.now(), Token.objects.select_related("owner")
    return words(
        forest.build_token_trees(
            list(forest.list_top_level_tokens(visible, now, past=past)), visible, now, past=past
        )
    )


def test_token_is_listed_under_its_parent(line: list[Token]) -> None:
    assert seen() == [(depth, name, "in force") for depth, name in enumerate(("ann", "ben", "cleo", "dan"))]


def test_descendants_of_revoked_token_are_void(line: list[Token]) -> None:
    revoke_issued_token(line[1])
    assert [state for _, _, state in seen(past=True)] == ["in force", "revoked", "void", "void"]
    assert seen() == [(0, "ann", "in force")]


def test_tree_marks_expiring_and_expired_tokens(line: list[Token]) -> None:
    now = timezone.now()
    Token.objects.filter(pk=line[3].pk).update(created_at=now - 100 * DAY, expires_at=now + DAY)
    assert seen()[-1] == (3, "dan", "ends soon")
    Token.objects.filter(pk=line[3].pk).update(expires_at=now - DAY)
    assert seen(past=True)[-1] == (3, "dan", "expired")
    assert len(seen()) == 3


def test_large_tree_is_truncated(line: list[Token], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forest, "BRANCHES_MAX", 2)
    assert len(seen()) == 3


def test_migration_links_tokens_to_their_parents(line: list[Token]) -> None:
    Token.objects.update(parent=None)
    migration = importlib.import_module("capabilities.migrations.0006_token_parents")
    migration.find_parents(apps, SimpleNamespace(connection=connection))
    assert [row.parent_id for row in Token.objects.order_by("pk")] == [None, *(row.pk for row in line[:-1])]


def test_tree_has_all_dids_and_stored_token_has_full_chain(line: list[Token]) -> None:
    now, visible = timezone.now(), Token.objects.all()
    trees = forest.build_token_trees(list(forest.list_top_level_tokens(visible, now)), visible, now)
    assert forest.collect_tree_dids(trees) == set(
        Identity.objects.filter(name__in=["ann", "ben", "cleo", "dan"]).values_list("did", flat=True)
    ) | {line[0].issuer}
    assert len(list(TokenList.from_token_or_list(line[3].document).tokens[0].iter_chain())) == 4
