"""Token buckets: never more than the burst and what the time has given, whoever asks and however."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from node.network.buckets import KeyedTokenBuckets, TokenBucket


@settings(deadline=None)
@given(st.lists(st.floats(0, 3), max_size=200), st.integers(1, 10), st.floats(0.5, 5))
def test_never_more_is_taken_than_the_burst_and_the_rate(pauses, burst, per_s):
    bucket, now, given = TokenBucket(per_s, burst), 0.0, 0
    for pause in pauses:
        now += pause
        there = bucket.count_tokens(now) >= 1
        assert bucket.take(now) == there
        given += there
        assert given <= burst + per_s * now + 1e-6


@given(st.lists(st.floats(0, 0.5), max_size=60))
def test_who_waits_as_long_as_told_keeps_to_the_rate_as_well(steps):
    bucket, now, out = TokenBucket(10.0, 3.0), 100.0, []
    for step in steps:
        now += step
        out.append(now + bucket.spend(now))
    for first in range(len(out)):
        for last in range(first, len(out)):
            assert last - first + 1 <= 3 + 10 * (out[last] - out[first]) + 1e-6


def test_more_than_fits_in_may_be_spent_and_is_waited_for():
    bucket = TokenBucket(per_s=10, burst=10)
    assert bucket.spend(0.0, 25) == 1.5
    assert not bucket.take(1.5)
    assert bucket.count_tokens(100.0) == 10


def test_who_does_not_wait_for_a_turn_delays_nobody():
    bucket = TokenBucket(per_s=1.0, burst=1)
    assert bucket.spend(0.0) == 0.0
    for _ in range(100):
        assert bucket.spend(0.0) == 1.0
        bucket.refund()
    assert bucket.spend(0.0) == 1.0


def test_a_clock_that_goes_back_fills_no_bucket():
    bucket = TokenBucket(1.0, 1)
    assert bucket.take(100.0)
    assert not bucket.take(0.0)
    assert not bucket.take(100.5)
    assert bucket.take(101.5)


def test_each_key_has_its_own_and_the_idlest_is_forgotten():
    buckets = KeyedTokenBuckets(per_s=1.0, burst=1, max_keys=2)
    assert buckets.get_bucket("a").take(0.0)
    assert buckets.get_bucket("b").take(0.0)
    assert not buckets.get_bucket("a").take(0.0)
    assert buckets.get_bucket("c").take(0.0)
    assert len(buckets) == 2
    assert not buckets.get_bucket("a").take(0.0)
    assert buckets.get_bucket("b").take(0.0)
