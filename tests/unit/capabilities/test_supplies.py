"""Each may hold half of what the others leave of a supply."""

import random

import pytest

from capabilities.rules.supplies import Holder, Holdings


def fill(holdings: Holdings, holder: Holder, total: int) -> int:
    while holdings.has_capacity(holder, total):
        holdings.add(holder)
    return holdings.count_held(holder)


def test_each_user_can_hold_half_of_what_the_others_leave() -> None:
    holdings = Holdings()
    assert [fill(holdings, (person,), 64) for person in range(8)] == [32, 16, 8, 4, 2, 1, 1, 0]


def test_group_members_together_cannot_exceed_the_group_share() -> None:
    holdings = Holdings()
    assert [fill(holdings, ("site", person), 64) for person in range(8)] == [16, 8, 4, 2, 1, 1, 0, 0]
    assert fill(holdings, ("alice",), 64) == 16


@pytest.mark.parametrize("seed", range(10))
def test_total_holdings_never_exceed_the_supply(seed: int) -> None:
    chance, holdings = random.Random(seed), Holdings()
    total, held = chance.randint(1, 40), list[Holder]()
    for _ in range(1_000):
        holder = tuple(chance.randrange(3) for _ in range(chance.randint(0, 3)))
        if held and chance.random() < 0.3:
            holdings.add(held.pop(chance.randrange(len(held))), -1)
        elif holdings.has_capacity(holder, total):
            holdings.add(holder)
            held.append(holder)
        assert holdings.count_held(()) == len(held) <= total
