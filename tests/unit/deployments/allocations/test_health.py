"""The state machine of health checks, and what counts as a good answer."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deployments.allocations.rules import health
from deployments.ensemble.model import ExpectedResponse, HealthcheckSpec
from deployments.rules.states import HealthState

PLANS = st.builds(
    health.HealthCheckPolicy,
    interval_s=st.floats(0.5, 60),
    timeout_s=st.floats(0.1, 60),
    retries=st.integers(1, 5),
    start_period_s=st.floats(0, 120),
    starting_s=st.just(1.0),
)
ANSWERS = st.lists(st.tuples(st.booleans(), st.floats(0, 30)), max_size=60)


def played(plan, answers):
    """Yield the moment, the answer, and where it stood before and after, as the runner asks in time."""
    now, stands = 0.0, health.build_initial_health(plan, 0.0)
    for good, took in answers:
        at = now + took
        before, stands = stands, health.apply_check_result(stands, plan, good=good, at=at)
        yield at, good, before, stands
        now = health.compute_next_check_at(stands, plan, started_at=now, finished_at=at)
        assert now >= at


@given(PLANS, ANSWERS)
def test_health_state_follows_the_check_results(plan, answers):
    bad_in_a_row, ever_good = 0, False
    for at, good, before, stands in played(plan, answers):
        bad_in_a_row = 0 if good else bad_in_a_row + 1
        ever_good = ever_good or good
        if good:
            assert (stands.state, stands.failures) == (HealthState.HEALTHY, 0)
        assert stands.failures <= bad_in_a_row
        assert (stands.state == HealthState.UNHEALTHY) == (stands.failures >= plan.retries)
        if not ever_good:
            assert stands.state != HealthState.HEALTHY
            if at < plan.start_period_s + plan.interval_s:
                assert (stands.state, stands.failures) == (HealthState.STARTING, 0)
        if before.state == HealthState.HEALTHY and not good:
            assert stands.failures == before.failures + 1


@given(PLANS)
def test_frequent_checks_in_the_start_period_use_no_retries(plan):
    counted = [
        at
        for at, _, before, stands in played(plan, [(False, 0.0)] * 2000)
        if stands.failures > before.failures and before.state == HealthState.STARTING
    ]
    assert len(counted) <= plan.retries
    gaps = [later - earlier for earlier, later in zip(counted, counted[1:], strict=False)]
    assert all(gap >= plan.interval_s * 0.999 for gap in gaps)
    if counted:
        assert counted[0] >= plan.start_period_s + plan.interval_s * 0.999


@given(
    PLANS,
    st.integers(0, 9),
    st.sampled_from([HealthState.HEALTHY, HealthState.UNHEALTHY, HealthState.STARTING, ""]),
)
def test_restarted_worker_resumes_from_the_stored_health_state(plan, failures, state):
    begun = health.build_initial_health(plan, -1000.0, state=state, failures=failures)
    assert begun.state == (state or HealthState.STARTING)
    after = health.apply_check_result(begun, plan, good=False, at=0.0)
    assert after.failures == failures + 1
    assert (after.state == HealthState.UNHEALTHY) == (
        failures + 1 >= plan.retries or state == HealthState.UNHEALTHY
    )


@given(
    PLANS, st.floats(0, 100), st.floats(0, 30), st.sampled_from([HealthState.STARTING, HealthState.HEALTHY])
)
def test_starting_allocation_is_checked_sooner_but_not_continuously(plan, asked, took, state):
    stands = health.HealthProgress(state, 0, 0.0)
    again = health.compute_next_check_at(stands, plan, started_at=asked, finished_at=asked + took)
    assert asked + took <= again <= max(asked + plan.interval_s, asked + took)
    if state == HealthState.STARTING and took * 10 < plan.interval_s:
        assert again - asked >= took * 9.99


@given(PLANS, st.text(max_size=20))
def test_new_worker_spreads_the_first_checks_of_healthy_allocations(plan, name):
    healthy = health.build_initial_health(plan, 0.0, state=HealthState.HEALTHY)
    assert 50.0 <= health.compute_first_check_at(healthy, plan, now=50.0, name=name) < 50.0 + plan.interval_s
    assert (
        health.compute_first_check_at(health.build_initial_health(plan, 0.0), plan, now=50.0, name=name)
        == 50.0
    )


@pytest.mark.parametrize(
    ("status", "state", "expected"),
    [
        ("pending", "", False),
        ("running", "", True),
        ("running", "starting", False),
        ("running", "unhealthy", False),
        ("running", "healthy", True),
        ("completed", "starting", True),
        ("completed", "healthy", True),
    ],
)
def test_readiness_for_dependents_follows_status_and_health(status, state, expected):
    assert health.is_ready_for_dependents(status, state, False) is expected
    assert health.is_ready_for_dependents(status, state, True) is (status == "completed")


@pytest.mark.parametrize(
    ("kind", "how", "value", "text", "fine"),
    [
        ("command", "", "", b"whatever", True),
        ("command", "string", "ok", b"it is ok here", True),
        ("command", "", "ok", b"no", False),
        ("http", "string", "ok", b" ok\n", True),
        ("http", "", "ok", b"it is ok", False),
        ("http", "contains", "ok", b"it is ok", True),
        ("http", "equals", "", b"x", False),
        ("tcp", "", "SSH", b"SSH-2.0", True),
        ("tcp", "starts_with", "SSH", b"xSSH", False),
        ("http", "contains", "gr\u00fcn", "gr\u00fcn".encode(), True),
    ],
)
def test_response_is_compared_with_the_expected_text(kind, how, value, text, fine):
    spec = HealthcheckSpec(kind, response=ExpectedResponse(how, value))
    assert (health.describe_response_mismatch(spec, text, cut=False) == "") is fine
    if health.has_read_enough(spec, text):
        assert (health.describe_response_mismatch(spec, text, cut=True) == "") is fine


def test_truncated_response_never_equals_the_expected_text():
    spec = HealthcheckSpec("http", response=ExpectedResponse(value="ok"))
    assert "is not" in health.describe_response_mismatch(spec, b"ok", cut=True)


@given(st.binary(max_size=2000))
def test_response_excerpt_is_short_and_printable(text):
    shown = health.format_response_excerpt(text)
    assert len(shown) <= health.EXCERPT_LENGTH + 3
    assert shown.isprintable()


@given(st.integers(100, 599))
def test_expected_status_matches_default_2xx_classes_and_exact_codes(status):
    assert health.is_expected_status("", status) is (200 <= status < 300)
    assert health.is_expected_status(f"{status // 100}xx", status)
    assert health.is_expected_status(str(status), status)
    assert not health.is_expected_status("204" if status != 204 else "200", status)
