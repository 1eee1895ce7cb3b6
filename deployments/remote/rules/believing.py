"""Decides what an orchestrator makes of a provider's report on one instance."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime

from deployments.remote.rules.reports import InstanceReport, Observed
from deployments.rules.failures import Cause
from deployments.rules.states import (
    SHUTTING_DOWN,
    UNWANTED,
    AllocationStatus,
    Desired,
    HealthState,
    Interruption,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Known:
    """An instance as its orchestrator has it before the report."""

    desired: Desired
    desired_attempt: int
    confirmed: bool  # its site knows its wish
    status: str
    attempt: int
    reason: str
    up_at: datetime | None = None
    can_pause: bool = False  # it serves without a lease, and is bound to its machine
    may_run_again: bool = True  # False for a task without retries left


@dataclass(frozen=True, slots=True)
class JobReport:
    """The facts of a report about the whole job."""

    status: str
    reason: str
    lease_over: bool


def believed(known: Known, one: InstanceReport, job: JobReport, now: datetime) -> Observed | None:
    """Return the new facts of an instance; None if the report cannot change them.

    What the provider has stopped without being asked counts as failed, unless it can pause.
    """
    if not _may_tell(known, one.observed):
        return None
    observed = replace(one.observed, status=one.observed.status or known.status)
    if (
        not one.tells_up
        and observed.status == AllocationStatus.RUNNING
        and observed.health in (HealthState.NONE, HealthState.HEALTHY)
    ):
        return replace(observed, up_at=known.up_at or now)
    stopped = observed.status in (AllocationStatus.TERMINATED, AllocationStatus.STOPPED)
    given_back = one.given_back and observed.status == AllocationStatus.FAILED
    if known.desired in UNWANTED or not (stopped or given_back):
        return observed
    if one.round is None and job.status == SHUTTING_DOWN:
        # A part that ends as a whole is lost only when all of it has ended.
        return replace(observed, status=known.status, reason=known.reason, ended_at=None)
    why = one.given_back or job.reason or observed.detail or "stopped by its provider"
    why = why.replace("\x00", "")[:4000]
    if one.interruption is Interruption.SITE_OFFLINE and not known.may_run_again:
        return replace(observed, status=AllocationStatus.FAILED, reason=Cause.SITE_OFFLINE, detail=why)
    # A provider that gives a whole job back only stops its instances, and so keeps their containers.
    kept = one.paused or (job.lease_over and not one.given_back and one.round is not None)
    if kept and known.can_pause:
        return replace(observed, status=AllocationStatus.TERMINATED, reason=Cause.EVICTED, detail=why)
    if one.interruption is Interruption.EVICTED:
        return replace(observed, status=AllocationStatus.FAILED, reason=Cause.EVICTED, detail=why)
    cause = Cause.LEASE_OVER if one.given_back or job.lease_over else Cause.STOPPED_THERE
    return replace(observed, status=AllocationStatus.FAILED, reason=cause, detail=why)


def _may_tell(known: Known, observed: Observed) -> bool:
    """Say whether a report counts. An earlier end does not end an attempt that has just been asked for."""
    if known.reason == Cause.UNCONFIRMED:
        return observed.ended
    unseen = not known.confirmed and known.desired_attempt > observed.attempt
    earlier = known.status == AllocationStatus.PENDING and observed.attempt < known.attempt
    return not observed.ended or not (unseen or earlier)
