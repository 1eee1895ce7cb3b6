"""Fixtures of the tests with real libp2p hosts."""

from dataclasses import replace

import pytest

from capabilities.config.numbers import NUMBERS


@pytest.fixture
def short_intervals(monkeypatch):
    """Let hosts dial, greet and build their meshes without pauses of whole seconds. No timeout changes."""
    monkeypatch.setattr("workers.p2p.loop.host.HEARTBEAT_S", 0.2)
    # A peer that is greeted before it has named its addresses enters the DHT only with the next ping.
    numbers = replace(NUMBERS, p2p_redial_s=0.05, p2p_wanted_look_s=0.5, p2p_ping_s=1.0, p2p_lookup_s=1.0)
    monkeypatch.setattr("workers.p2p.loop.links.NUMBERS", numbers)
