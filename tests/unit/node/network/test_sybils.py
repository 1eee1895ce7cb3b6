"""Many ids of one owner: they are drawn as often as they are many, and not at all when they were made for a request."""

import pytest

from bench.sim.sybils import sybils

pytestmark = pytest.mark.slow


def test_ids_from_before_get_their_part_and_no_more():
    found = sybils(honest=700, old=300, made=0, seed=1)
    assert found.old == pytest.approx(0.3, abs=0.1)


def test_ids_made_for_a_request_are_drawn_and_do_not_count():
    found = sybils(honest=500, old=0, made=2_000, seed=1)
    assert found.drawn > 20
    assert (found.old, found.counted) == (0.0, 0)
