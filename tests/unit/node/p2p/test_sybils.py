"""Many ids of one owner: they are drawn as often as they are many, and not at all when they were made for a request."""

import pytest

from bench.sim.sybils import sybils

pytestmark = pytest.mark.ci


def test_existing_sybil_ids_get_only_their_proportional_share():
    found = sybils(honest=700, old=300, made=0, seed=1)
    assert found.old == pytest.approx(0.3, abs=0.1)


def test_ids_created_after_a_request_are_sampled_but_not_counted():
    found = sybils(honest=500, old=0, made=2_000, seed=1)
    assert found.drawn > 20
    assert (found.old, found.counted) == (0.0, 0)
