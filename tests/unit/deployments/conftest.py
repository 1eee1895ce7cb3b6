"""A site, and a played one beside it that bids; a file that needs another kind makes its own."""

from collections.abc import Iterator
from typing import Any

import pytest
import time_machine

from capabilities.services import ensure_user_identity
from dmsweb.accounts.services import create_user
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import FakeProvider, register_provider
from tests.support.deployments.scene import Scene
from tests.support.deployments.schedules import BEGIN, ScheduleClock
from tests.support.node.fake_site import make_reachable
from tests.support.node.messaging import LocalSite, create_local_site


@pytest.fixture
def here(monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalSite]:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    with create_local_site() as made:
        yield made


@pytest.fixture
def there(here: LocalSite) -> Iterator[FakeProvider]:
    provider = FakeProvider()
    with make_reachable(provider.other):
        register_provider(here, provider)
        yield provider


@pytest.fixture
def scene(db: None, monkeypatch: pytest.MonkeyPatch) -> Scene:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    node = factories.make_node()
    people = (
        ensure_user_identity(create_user(name, admin=name == "root")) for name in ("root", "alice", "bob")
    )
    return Scene(node, *people)


@pytest.fixture
def _travelling() -> Iterator[Any]:
    with time_machine.travel(BEGIN, tick=False) as traveller:
        yield traveller


@pytest.fixture
def clock(_travelling: Any, scene: Scene) -> ScheduleClock:
    return ScheduleClock(scene, _travelling)
