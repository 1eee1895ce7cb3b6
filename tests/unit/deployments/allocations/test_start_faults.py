"""Every cause of a failed start is classified as transient or permanent."""

import re
from itertools import count
from pathlib import Path

import pytest

import workers
from deployments.allocations.rules.start_faults import (
    START_FAULTS,
    StartFault,
    choose_retry_pause_s,
    is_waited_out,
)
from deployments.rules.failures import Cause

pytestmark = pytest.mark.ci

# These end a program that runs, or are decided by the engine. A new cause belongs here or in START_FAULTS.
OTHER_CAUSES = {
    Cause.ABANDONED,
    Cause.AGREEMENT_ENDED,
    Cause.COMPLETED,
    Cause.CUT_OFF,
    Cause.DEPENDENCY_FAILED,
    Cause.ENGINE_RESTARTED,
    Cause.EVICTED,
    Cause.EXITED,
    Cause.IDLE_GPUS,
    Cause.KILLED,
    Cause.LEASE_OVER,
    Cause.MAX_RUNTIME,
    Cause.NODE_LOST,
    Cause.PIDS_LIMIT,
    Cause.REFUSED,
    Cause.SITE_OFFLINE,
    Cause.STOPPED_THERE,
    Cause.UNCONFIRMED,
    Cause.UNHEALTHY,
}


def test_every_cause_is_classified():
    assert set(Cause) - OTHER_CAUSES == set(START_FAULTS)


def test_workers_raise_only_classified_causes():
    sources = (path.read_text() for path in Path(workers.__file__).parent.rglob("*.py"))
    raised = {Cause[name] for source in sources for name in re.findall(r"Error\(\s*Cause\.(\w+)", source)}
    assert Cause.START_FAILED in raised
    assert raised <= set(START_FAULTS)


@pytest.mark.parametrize(
    ("cause", "is_flagged_transient", "at_first_start", "at_restart"),
    [
        (Cause.ENGINE_UNREACHABLE, True, True, True),
        (Cause.ENGINE_UNREACHABLE, False, False, False),
        (Cause.REGISTRY_UNREACHABLE, False, False, True),
        (Cause.START_FAILED, True, False, True),
        (Cause.START_FAILED, False, False, False),
        (Cause.BUILD_FAILED, True, False, False),
    ],
)
def test_only_transient_faults_are_waited_out(cause, is_flagged_transient, at_first_start, at_restart):
    fault = StartFault(cause, is_flagged_transient)
    assert is_waited_out(fault, has_run=False) is at_first_start
    assert is_waited_out(fault, has_run=True) is at_restart


@pytest.mark.parametrize(
    ("fault", "has_run", "total_s"),
    [
        (StartFault(Cause.START_FAILED, is_flagged_transient=True, is_engine_fault=True), False, 7.5),
        (StartFault(Cause.START_FAILED, is_flagged_transient=True, is_engine_fault=True), True, 607.5),
        (StartFault(Cause.BUILD_FAILED, is_engine_fault=True), False, 7.5),
        (StartFault(Cause.IMAGE_MISSING, is_flagged_transient=True), False, 7.5),
        (StartFault(Cause.REGISTRY_UNREACHABLE, is_flagged_transient=True), False, 0),
        (StartFault(Cause.START_FAILED), True, 0),
    ],
)
def test_faults_of_the_machine_get_a_limited_number_of_tries(fault, has_run, total_s):
    assert not is_waited_out(fault, has_run=has_run)
    failing_s = 0.0
    for tries in count(1):
        pause_s = choose_retry_pause_s(fault, has_run=has_run, failed_tries=tries, failing_s=failing_s)
        if pause_s is None:
            break
        failing_s += pause_s
    assert failing_s == total_s
