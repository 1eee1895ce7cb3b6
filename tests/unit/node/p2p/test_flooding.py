"""Floods in a simulated mesh: flooders are banned by their neighbours, honest messages and revocations get through."""

import pytest

from bench.sim.flooding import KINDS, Flooded

pytestmark = pytest.mark.ci


@pytest.mark.parametrize("kind", KINDS)
def test_flood_does_not_block_honest_messages_or_revocations(kind):
    found = Flooded(24, 2, kind, 1, per_s=800.0).run(2.5)
    assert found.honest == 1.0
    assert found.revoked_s < 2.0
    assert found.banned == 1.0
    assert found.seen_most < 1_000


def test_flood_of_forged_messages_causes_few_verifications():
    assert Flooded(24, 2, "forged", 1, per_s=800.0).run(2.5).verified_each_s < 10
