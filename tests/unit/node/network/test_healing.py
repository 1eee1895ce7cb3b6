"""A simulated network that was cut in two, and one in which members die and come back."""

from __future__ import annotations

import pytest

from bench.sim.healing import churn, heal

pytestmark = pytest.mark.slow


def test_partitioned_network_heals_within_fifteen_seconds():
    found = heal(8, 1, cut_s=60.0)
    assert (found.lost, found.wrongly) == (1.0, 0)
    assert found.healed_s is not None
    assert found.healed_s < 15.0


def test_deaths_are_detected_with_few_false_positives():
    found = churn(60, 1, dying=0.05, seconds=60.0)
    assert found.deaths > 1
    assert found.stale < 0.02
    assert found.wrongly < 0.02
