"""How many refusals an address may cause."""

import pytest
from django.core.cache import cache
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from node.actors.refusal_limiter import RefusalLimiter
from node.actors.rules.limits import compute_rate_limit_key


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def test_address_over_the_refusal_limit_gets_a_retry_delay():
    clock = Clock()
    patience = RefusalLimiter(0.5, 3, clock)
    for _ in range(3):
        patience.require_below_limit("192.0.2.1")
        patience.record_refusal("192.0.2.1")
    with pytest.raises(Refusal) as refused:
        patience.require_below_limit("192.0.2.1")
    assert (refused.value.status, refused.value.members["retry_after_s"]) == (429, 2)
    patience.require_below_limit("192.0.2.2")
    clock.now = 2.0
    patience.require_below_limit("192.0.2.1")


def test_ipv6_network_counts_as_one_address():
    assert (
        compute_rate_limit_key("2001:db8::1")
        == compute_rate_limit_key("2001:db8::ffff:1")
        != compute_rate_limit_key("2001:db8:0:1::1")
    )
    assert compute_rate_limit_key("unix") == "unix"


def test_refusals_at_two_processes_count_together():
    first, second = RefusalLimiter(0.5, 4, Clock()), RefusalLimiter(0.5, 4, Clock())
    for _ in range(3):
        first.record_refusal("192.0.2.1")
    second.record_refusal("192.0.2.1")
    with pytest.raises(Refusal, match="too many messages"):
        second.require_below_limit("192.0.2.1")


@given(st.lists(st.floats(0, 100), max_size=50))
def test_refusals_never_exceed_burst_plus_refill(pauses):
    cache.clear()
    clock = Clock()
    patience = RefusalLimiter(2, 5, clock)
    heard = 0
    for pause in pauses:
        clock.now += pause
        try:
            patience.require_below_limit("x")
        except Refusal:
            continue
        patience.record_refusal("x")
        heard += 1
    assert heard <= 5 + 2 * clock.now + 1
