"""What strangers send in parts and never end takes its own room in memory, and none of that of known sites."""

from dataclasses import replace

import pytest

pytest.importorskip("libp2p")

import trio

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from workers.p2p.loop import limits


def test_unknown_peers_share_a_separate_buffer_budget_that_is_released(monkeypatch):
    few = replace(NUMBERS, p2p_held_max_bytes=100, p2p_held_of_strangers_max_bytes=10)
    monkeypatch.setattr(limits, "NUMBERS", few)
    room = limits.MessageMemory()

    async def sent(most):
        return bytes(most)

    async def within():
        with room.limit_reads(sent, is_known=False) as one, room.limit_reads(sent, is_known=False) as other:
            assert len(await one(6)) == 6
            assert len(await other(4)) == 4
            with pytest.raises(Refusal, match="too many"):
                await other(1)
            with room.limit_reads(sent, is_known=True) as known:
                assert len(await known(100)) == 100
        with room.limit_reads(sent, is_known=False) as again:
            assert len(await again(10)) == 10

    trio.run(within)
