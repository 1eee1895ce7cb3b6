"""A site, and a played one beside it that bids; a file that needs another kind makes its own."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from node.models import Peer
from node.outside import OUTSIDE
from tests.unit.deployments.played_site import Provider, known
from tests.unit.node.doorway import House, house
from tests.unit.node.other_site import reachable


@pytest.fixture
def here(monkeypatch: pytest.MonkeyPatch) -> Iterator[House]:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    with house() as made:
        yield made


@pytest.fixture
def release() -> str:
    """The release that the played site has told; empty as long as it has told none."""
    return ""


@pytest.fixture
def there(here: House, release: str) -> Iterator[Provider]:
    provider = Provider()
    with reachable(provider.other):
        known(here, provider)
        Peer.objects.update(version=release)
        yield provider
