"""Token buckets: never more than the burst and what the time has given, whoever asks and however."""

from hypothesis import given, settings
from hypothesis import strategies as st

from node.p2p.buckets import KeyedTokenBuckets, TokenBucket


@settings(deadline=None)
@given(st.lists(st.floats(0, 3), max_size=200), st.integers(1, 10), st.floats(0.5, 5))
def test_bucket_never_gives_more_than_burst_plus_refill(pauses, burst, per_s):
    bucket, now, given = TokenBucket(per_s, burst), 0.0, 0
    for pause in pauses:
        now += pause
        there = bucket.count_tokens(now) >= 1
        assert bucket.take(now) == there
        given += there
        assert given <= burst + per_s * now + 1e-6


@given(st.lists(st.floats(0, 0.5), max_size=60))
def test_callers_that_wait_the_returned_delay_stay_within_the_rate(steps):
    bucket, now, out = TokenBucket(10.0, 3.0), 100.0, []
    for step in steps:
        now += step
        out.append(now + bucket.spend(now))
    for first in range(len(out)):
        for last in range(first, len(out)):
            assert last - first + 1 <= 3 + 10 * (out[last] - out[first]) + 1e-6


def test_spending_more_than_the_burst_returns_a_delay():
    bucket = TokenBucket(per_s=10, burst=10)
    assert bucket.spend(0.0, 25) == 1.5
    assert not bucket.take(1.5)
    assert bucket.count_tokens(100.0) == 10


def test_caller_that_declines_to_wait_does_not_delay_others():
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


def test_each_key_has_its_own_bucket_and_the_idlest_is_evicted():
    buckets = KeyedTokenBuckets(per_s=1.0, burst=1, max_keys=2)
    assert buckets.get_bucket("a").take(0.0)
    assert buckets.get_bucket("b").take(0.0)
    assert not buckets.get_bucket("a").take(0.0)
    assert buckets.get_bucket("c").take(0.0)
    assert len(buckets) == 2
    assert not buckets.get_bucket("a").take(0.0)
    assert buckets.get_bucket("b").take(0.0)
