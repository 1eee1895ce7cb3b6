"""Fixtures of simulations. docs/development/testbed.md explains the harness."""

from collections.abc import Iterator

import pytest

from tests.support.examples import get_search_seed
from tests.support.simulation.world import World, simulate_world


@pytest.fixture
def world(django_db_blocker) -> Iterator[World]:
    """An empty world. The test fails if the product logs an error in it."""
    with django_db_blocker.unblock(), simulate_world(get_search_seed()) as world:
        yield world
