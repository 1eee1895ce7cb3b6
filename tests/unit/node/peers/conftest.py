"""Fixtures that the test modules of this folder share."""

import pytest

from tests.support.node.fake_site import FakeSite, make_reachable


@pytest.fixture
def there(here):
    with make_reachable(FakeSite()) as other:
        yield other
