"""Sampling for bids: the orchestrator hears of about as many providers as it wants, not of all."""

import statistics

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from deployments.bids.rules.sampling import (
    BidTally,
    Wave,
    compute_lot,
    count_response,
    entitled,
    plan_next_wave,
    start_tally,
)

pytestmark = pytest.mark.ci

TEN_THOUSAND = [f"provider-{number}" for number in range(10_000)]


def asked(request: str, providers: list[str], able: frozenset[str] | None, wanted: int, known: int):
    """Return the tally at the end, and who answered; those who are not able say nothing."""
    tally: BidTally | None = start_tally(wanted, known)
    last, heard = tally, list[str]()
    while tally is not None:
        for name in providers:
            if tally.wave.includes_provider(request, name) and (able is None or name in able):
                heard.append(name)
                tally = count_response(tally, good=True)
        last, tally = tally, plan_next_wave(tally)
    return last, heard


@settings(deadline=None)
@given(st.text(max_size=20), st.text(max_size=20))
def test_sampling_lot_is_deterministic_and_between_zero_and_one(request, node):
    assert compute_lot(request, node) == compute_lot(request, node)
    assert 0.0 <= compute_lot(request, node) < 1.0


def test_lots_are_spread_evenly_and_differ_by_request():
    one = [compute_lot("one", name) for name in TEN_THOUSAND]
    two = [compute_lot("two", name) for name in TEN_THOUSAND]
    for drawn in (one, two):
        assert abs(statistics.mean(drawn) - 0.5) < 0.01
        counts = [sum(part / 10 <= value < (part + 1) / 10 for value in drawn) for part in range(10)]
        assert max(counts) < 1_120
    assert abs(statistics.correlation(one, two)) < 0.05


@settings(deadline=None)
@given(st.integers(1, 20), st.integers(1, 100_000), st.lists(st.integers(0, 30), max_size=30))
def test_waves_widen_without_gaps_until_enough_bids_or_all_were_asked(wanted, known, came):
    tally: BidTally | None = start_tally(wanted, known)
    assert tally is not None
    assert tally.wave.above == 0.0
    for count in [*came, *[0] * 40]:
        before = tally
        for _ in range(count):
            before = count_response(before, good=True)
        tally = plan_next_wave(before)
        if tally is None:
            assert before.good >= wanted or before.wave.rate == 1.0
            return
        assert before.good < wanted
        assert tally.wave.above == before.wave.rate < tally.wave.rate <= 1.0
        assert tally.wave.number == before.wave.number + 1
        assert (tally.good, tally.answers) == (before.good, before.answers)
    raise AssertionError("it never ended")


@given(st.integers(0, 2**64), st.integers(1, 10))
@settings(max_examples=20, deadline=None)
def test_ten_thousand_capable_providers_send_few_answers(number, wanted):
    tally, heard = asked(f"request-{number}", TEN_THOUSAND, None, wanted, 10_000)
    assert tally.good >= wanted
    assert len(heard) <= 10 * max(wanted, 5)
    assert tally.wave.number <= 8


@pytest.mark.parametrize("known", [2_000, 10_000, 50_000])
@pytest.mark.parametrize("share", [1.0, 0.1, 0.01])
def test_sampling_finds_enough_bids_with_a_rough_size_estimate_and_few_capable_providers(known, share):
    able = frozenset(name for name in TEN_THOUSAND if compute_lot("able", name) < share)
    for number in range(4):
        tally, heard = asked(f"request-{number}", TEN_THOUSAND, able, 5, known)
        assert tally.good >= 5
        assert len(heard) <= 75
        assert tally.wave.number <= 8


def test_all_capable_providers_are_found_when_fewer_than_wanted_exist():
    able = frozenset(TEN_THOUSAND[:3])
    tally, heard = asked("request", TEN_THOUSAND, able, 5, 10_000)
    assert set(heard) == able
    assert tally.wave.rate == 1.0
    assert tally.has_enough


def test_no_provider_answers_twice():
    _, heard = asked("request", TEN_THOUSAND, frozenset(TEN_THOUSAND[:50]), 20, 10_000)
    assert len(heard) == len(set(heard))


def test_bid_from_an_unsampled_or_newly_joined_provider_does_not_count():
    wave = Wave(0, 0.0, 0.5)
    low = next(name for name in TEN_THOUSAND if compute_lot("r", name) < 0.5)
    high = next(name for name in TEN_THOUSAND if compute_lot("r", name) >= 0.5)
    assert entitled("r", low, wave, known_since=1.0, asked_at=2.0) == ""
    assert "not asked" in entitled("r", high, wave, known_since=1.0, asked_at=2.0)
    assert "after the request" in entitled("r", low, wave, known_since=3.0, asked_at=2.0)
    assert "after the request" in entitled("r", low, wave, known_since=None, asked_at=2.0)


@settings(deadline=None)
@given(st.floats(0, 1), st.floats(0, 1), st.integers(0, 100))
def test_wave_survives_a_json_round_trip(one, other, number):
    above, rate = sorted((one, other))
    if above < rate:
        wave = Wave(number, above, rate)
        assert Wave.parse(wave.document()) == wave
    else:
        with pytest.raises(ValueError, match="Above"):
            Wave.parse({"Wave": number, "Above": above, "Rate": rate})


@pytest.mark.parametrize(
    "body", [None, {}, {"Wave": -1, "Above": 0, "Rate": 1}, {"Wave": 1, "Above": "0", "Rate": 1}]
)
def test_malformed_wave_is_refused(body):
    with pytest.raises(ValueError, match=r"."):
        Wave.parse(body)
