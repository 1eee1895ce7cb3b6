"""A site, and a played one beside it that bids; a file that needs another kind makes its own."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from node.models import Peer
from node.outside import OUTSIDE
from tests.support.deployments.fake_provider import FakeProvider, register_provider
from tests.support.node.fake_site import make_reachable
from tests.support.node.messaging import LocalSite, create_local_site


@pytest.fixture
def here(monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalSite]:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    with create_local_site() as made:
        yield made


@pytest.fixture
def release() -> str:
    """The release that the played site has told; empty as long as it has told none."""
    return ""


@pytest.fixture
def there(here: LocalSite, release: str) -> Iterator[FakeProvider]:
    provider = FakeProvider()
    with make_reachable(provider.other):
        register_provider(here, provider)
        Peer.objects.update(version=release)
        yield provider
