"""Fixtures that the test modules of this folder share."""

import pytest

from capabilities.services import ensure_user_identity
from dmsweb.accounts.services import create_user
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.secrets import SecretSite


@pytest.fixture
def place(db: None, monkeypatch: pytest.MonkeyPatch) -> SecretSite:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node = factories.make_node()
    people = [
        ensure_user_identity(create_user(name, admin=admin))
        for name, admin in (("root", True), ("alice", False), ("bob", False))
    ]
    return SecretSite(node, *people)
