"""Simulated rounds of gossip: how fast a change spreads, and how large a round is."""

import math
from random import Random

import pytest

from capabilities.config.numbers import NUMBERS
from node.gossip.rules import choose_newer_records, choose_partners

pytestmark = pytest.mark.ci
SEEDS = range(5)


def count_rounds(tables: list[dict[str, int]], is_done, random: Random, loss: float = 0.0) -> int:
    """Run rounds until `is_done`. Nobody passes on in a round what it has learned in it, which is the slowest case."""
    sites = range(len(tables))
    for rounds in range(100):
        if is_done():
            return rounds
        before = [dict(table) for table in tables]
        for site in sites:
            for partner in choose_partners([*sites[:site], *sites[site + 1 :]], [], random):
                if random.random() < loss:
                    continue
                if str(site) in before[site]:
                    tables[partner][str(site)] = before[site][str(site)]
                for did in choose_newer_records(before[partner], before[site], random):
                    tables[site][did] = before[partner][did]
    raise AssertionError("the gossip does not end")


def count_rounds_for_change(size: int, seed: int, loss: float = 0.0) -> int:
    tables: list[dict[str, int]] = [{"0": 1}, *({} for _ in range(size - 1))]
    return count_rounds(tables, lambda: all(tables), Random(seed), loss)


@pytest.mark.parametrize("size", [12, 50, 200, 800])
def test_change_reaches_all_sites_in_a_logarithmic_number_of_rounds(size):
    slowest = max(count_rounds_for_change(size, seed) for seed in SEEDS)
    assert slowest <= math.log2(size)


def test_change_reaches_200_sites_although_half_of_the_messages_are_lost():
    assert max(count_rounds_for_change(200, seed, loss=0.5) for seed in SEEDS) <= 2 * math.log2(200)


def test_new_member_learns_of_200_sites_within_a_minute():
    everybody = dict.fromkeys(map(str, range(1, 200)), 1)
    tables = [{}, *(dict(everybody) for _ in range(199))]
    rounds = count_rounds(tables, lambda: tables[0] == everybody, Random(0))
    assert rounds * NUMBERS.gossip_round_s <= 60


def test_round_asks_a_few_sites_that_answer_and_one_that_does_not():
    partners = choose_partners(range(100), range(100, 200), Random(0))
    assert len(set(partners)) == NUMBERS.gossip_partners + 1
    assert sum(partner >= 100 for partner in partners) == 1
    assert choose_partners([], [], Random(0)) == []


def test_response_has_only_newer_records_and_not_too_many():
    held = {"same": 2, "older": 1, "newer": 3, "unknown": 1}
    assert set(choose_newer_records(held, {"same": 2, "older": 2, "newer": 2}, Random(0))) == {
        "newer",
        "unknown",
    }
    many = dict.fromkeys(map(str, range(1_000)), 1)
    assert len(choose_newer_records(many, {}, Random(0))) == NUMBERS.gossip_records_max
