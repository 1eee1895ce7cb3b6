"""Pauses that grow with each retry."""

from capabilities.rules.backoff import compute_backoff_s


def test_pause_doubles_up_to_its_maximum():
    assert [compute_backoff_s(retries, 0.5, 5) for retries in range(6)] == [0.5, 1, 2, 4, 5, 5]


def test_another_factor_needs_no_maximum():
    assert [compute_backoff_s(retries, 10, factor=4) for retries in range(3)] == [10, 40, 160]


def test_months_of_failures_cause_no_overflow():
    assert compute_backoff_s(10**9, 1e-9, 3_600) == 3_600
    assert compute_backoff_s(10**9, 0, 3_600) == 0
