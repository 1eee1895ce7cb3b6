"""The provider's reports on jobs. Each has the complete state, so only the newest one matters."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from types import MappingProxyType
from typing import Any

from django.db import transaction
from django.db.models import Q

from capabilities.rules import gojson
from capabilities.rules.numbers import NUMBERS
from deployments.bids.services.bid_terms import hosts_of
from deployments.models import Allocation, Deployment, Job
from deployments.remote.messages import LEASE_MAX_S
from deployments.remote.rules.reports import COLUMNS, InstanceReport, Observed
from deployments.rules import states
from deployments.rules.states import ALLOCATION_TERMINAL, Desired

Status = Allocation.Status


def report_of(deployment: Deployment, job: Job) -> dict[str, Any]:
    """Return the report on a job. Call it with the deployment's row locked."""
    instances = deployment.instances.select_related("node").defer("spec").order_by("level", "pk")
    replaced = Q(current=False, desired=Desired.RETIRE, status__in=ALLOCATION_TERMINAL)
    rows = list(instances.filter(round=job.epoch) if job.whole else instances.exclude(replaced))
    with_ports = {row.node for row in rows if row.ports and not job.whole}
    hosts = hosts_of(with_ports) if with_ports else {}
    ending = deployment.stopping and deployment.status not in states.TERMINAL
    return {
        "EnsembleID": deployment.pk,
        "Epoch": job.epoch,
        # The number must grow even if the clock was set back.
        "Sequence": max(time.time_ns() // 1000, job.sequence + 1),
        # Report the shutdown as soon as it is requested, or allocations stopped by it would look like failures.
        "Status": states.SHUTTING_DOWN if ending else deployment.status,
        "Reason": deployment.reason,
        "LeaseOver": job.lapsed,
        "Allocations": [_report(row, job, hosts.get(row.node_id, "")).document() for row in rows],
    } | ({} if job.whole else {"Generation": job.generation})


def _report(row: Allocation, job: Job, host: str) -> InstanceReport:
    observed = Observed(**{name: getattr(row, name) for name in COLUMNS})
    if row.restart_why and not row.progress:
        observed = replace(observed, progress=f"restarting: {row.restart_why}"[:120])
    return InstanceReport(
        name=row.name,
        node=row.ensemble_node,
        round=None if job.whole else row.round,
        observed=observed,
        node_lost=row.node.lost_at is not None,
        given_back=row.desired_why if row.desired == Desired.RETIRE else "",
        ports=tuple(port["public"] for port in row.ports),
        host=host,
    )


def digest_of(report: Mapping[str, Any]) -> str:
    """Return a digest that is equal for reports with the same content."""
    kept = {key: value for key, value in report.items() if key != "Sequence"}
    return hashlib.sha256(gojson.dumpb(kept)).hexdigest()


def report_answered(deployment_id: str, now: datetime) -> dict[str, Any]:
    """Return the report on a job as the answer to its orchestrator's request, and note that the orchestrator has it.

    If the answer is lost, the orchestrator asks again.
    """
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=deployment_id)
        job = Job.objects.get(pk=deployment_id)
        report = report_of(deployment, job)
        values: dict[str, Any] = {"told": digest_of(report), "sequence": report["Sequence"]}
        if not job.told:
            # This starts the regular reports. Later requests do not delay them, because a lease may depend on them.
            values["next_at"] = now + timedelta(seconds=NUMBERS.job_report_s)
        Job.objects.filter(pk=deployment_id).update(over=deployment.status in states.TERMINAL, **values)
    return report


def report_due(deployment_id: str, now: datetime) -> tuple[Job, dict[str, Any], str] | None:
    """Return a job's report that is due, with its digest; None if the orchestrator already knows its content."""
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).filter(pk=deployment_id).first()
        job = Job.objects.filter(pk=deployment_id, over=False).first()
        if deployment is None or job is None:
            return None
        report = report_of(deployment, job)
    digest = digest_of(report)
    if job.next_at > now and (digest == job.told or (job.told and _being_made(report))):
        return None
    return job, report, digest


def _being_made(report: Mapping[str, Any]) -> bool:
    """Return whether the only news is that the allocations are about to start.

    That needs no report of its own: nodes are busy at that moment, and the next report includes it.
    """
    return report["Status"] == states.PROVISIONING and all(
        one["status"] == Status.PENDING and not (one["progress"] or one["prepared_at"])
        for one in report["Allocations"]
    )


def report_heard(
    job: Job,
    report: Mapping[str, Any],
    digest: str,
    sent: datetime,
    now: datetime,
    answer: Mapping[str, Any] = MappingProxyType({}),
) -> None:
    """Note that the orchestrator has received the report and still wants the job.

    The job is confirmed from the time at which the report was sent, to be safe. The answer may contain a new lease.
    """
    lease_s = answer.get("LeaseSeconds")
    # A later message of the orchestrator may have overtaken this answer.
    row = Job.objects.filter(pk=job.pk, epoch=job.epoch, generation=job.generation)
    if isinstance(lease_s, int | float) and 0 <= lease_s <= LEASE_MAX_S:
        row.update(lease_s=lease_s)
    row.update(
        told=digest,
        sequence=report["Sequence"],
        confirmed_at=sent,
        tries=0,
        trouble="",
        next_at=now + timedelta(seconds=NUMBERS.job_report_s),
        over=report["Status"] in states.TERMINAL,
    )


def report_lost(job: Job, why: str, now: datetime) -> None:
    """Note that the orchestrator has not answered, and send the report again after a growing pause."""
    pause_s = min(NUMBERS.job_report_s * 2 ** min(job.tries, 20), NUMBERS.job_backoff_max_s)
    if job.lease_s and now <= job.confirmed_at + timedelta(seconds=job.lease_s):
        # Retry quickly: an orchestrator that restarts must be reached again before the lease ends.
        pause_s = min(NUMBERS.job_lease_retry_s, job.lease_s / 4)
    Job.objects.filter(pk=job.pk).update(
        tries=job.tries + 1, trouble=why[:500], next_at=now + timedelta(seconds=pause_s)
    )
