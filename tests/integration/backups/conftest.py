"""The people of the unit tests, with a real restic."""

from __future__ import annotations

import pytest

from tests.support.require import require
from tests.support.web.people import people as people  # noqa: PLC0414


@pytest.fixture(autouse=True, scope="module")
def _restic():
    require("restic")
