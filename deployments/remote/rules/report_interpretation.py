"""Decides what an orchestrator makes of a provider's report on one instance."""

from dataclasses import dataclass, replace

from deployments.remote.rules.reports import ObservedState, RemoteInstanceReport
from deployments.rules.failures import UNCONFIRMED_CAUSES, Cause
from deployments.rules.states import (
    UNWANTED,
    AllocationStatus,
    Desired,
    Interruption,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredInstance:
    """An instance as its orchestrator has it before the report."""

    desired: Desired
    desired_attempt: int
    confirmed: bool  # its site knows its wish
    status: str
    attempt: int
    reason: str
    can_pause: bool = False  # it serves without a lease, and keeps its place through this interruption
    may_run_again: bool = True  # False for a task without retries left


@dataclass(frozen=True, slots=True)
class JobReport:
    """The facts of a report about the whole job."""

    reason: str
    lease_over: bool


def interpret_instance_report(
    stored: StoredInstance, report: RemoteInstanceReport, job: JobReport
) -> ObservedState | None:
    """Return the new facts of an instance; None if the report cannot change them.

    What the provider has stopped without being asked counts as failed, unless it can pause.
    """
    if not _is_report_applicable(stored, report.observed):
        return None
    observed = replace(report.observed, status=report.observed.status or stored.status)
    stopped = observed.status in (AllocationStatus.TERMINATED, AllocationStatus.STOPPED)
    given_back = report.given_back and observed.status == AllocationStatus.FAILED
    if stored.desired in UNWANTED or not (stopped or given_back):
        return observed
    given_reason = (report.given_back or job.reason).replace("\x00", "")[:4000]
    reason = given_reason or observed.detail or "stopped by its provider"
    if report.interruption is Interruption.SITE_OFFLINE and not stored.may_run_again:
        return replace(observed, status=AllocationStatus.FAILED, reason=Cause.SITE_OFFLINE, detail=reason)
    # A provider that gives a whole job back only stops its instances, and so keeps their containers.
    kept = report.paused or (job.lease_over and not report.given_back)
    if kept and stored.can_pause:
        return replace(observed, status=AllocationStatus.TERMINATED, reason=Cause.EVICTED, detail=reason)
    if report.interruption is Interruption.EVICTED:
        return replace(observed, status=AllocationStatus.FAILED, reason=Cause.EVICTED, detail=reason)
    if report.given_back or job.lease_over:
        return replace(observed, status=AllocationStatus.FAILED, reason=Cause.LEASE_OVER, detail=reason)
    return replace(observed, status=AllocationStatus.FAILED, reason=Cause.STOPPED_THERE, detail=given_reason)


def _is_report_applicable(stored: StoredInstance, observed: ObservedState) -> bool:
    """Say whether a report counts. An earlier end does not end an attempt that has just been asked for."""
    if stored.reason in UNCONFIRMED_CAUSES:
        return observed.ended
    unseen = not stored.confirmed and stored.desired_attempt > observed.attempt
    earlier = stored.status == AllocationStatus.PENDING and observed.attempt < stored.attempt
    return not observed.ended or not (unseen or earlier)
