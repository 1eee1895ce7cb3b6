"""The provider's reports on jobs. Each has the complete state, so only the newest one matters."""

import hashlib
import json
import time
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import F
from django.db.models.functions import Greatest

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from deployments.bids.services.bid_terms import resolve_public_hosts
from deployments.costs.services.meter import list_span_ends_to_report, list_spans_to_report
from deployments.jobs.rules.progress import load_progress_bar
from deployments.machines.selectors import find_offline_time
from deployments.models import Allocation, Deployment, Job
from deployments.networks.services import collect_router_reports
from deployments.remote.messages import JobState, Wanted
from deployments.remote.rules import COLUMNS, ObservedState, RemoteInstanceReport
from deployments.remote.services.jobs import list_reportable_instances, request_job_stop
from deployments.rules import states
from deployments.rules.pins import load_pins
from deployments.rules.ports import has_closed_port
from deployments.rules.states import Desired, Interruption
from deployments.services.timeline import PROGRESS_REPORT_S
from deployments.statements.absences import SiteAgreementEnded
from deployments.statements.requests import NoLongerWanted

Status = Allocation.Status
HASH_LENGTH = 32


@dataclass(frozen=True, slots=True)
class OutgoingJobReport:
    """The state of a job, and the job as it was then."""

    job: Job
    state: JobState

    @property
    def digest(self) -> str:
        """A digest that is equal for reports with the same content.

        A progress bar changes all the time, so it does not count, and waits for the next regular report.
        """
        return self._hash_without("progress_bar", "progress", "progress_kind") + self._hash_without(
            "progress_bar"
        )

    def has_news(self, now: datetime) -> bool:
        """Return whether it is worth sending. Right after a report, the text of a step would only hold up the next."""
        digest, last_digest = self.digest, self.job.digest
        is_recent = 0 <= now.timestamp() - self.job.sequence / 1e6 < PROGRESS_REPORT_S
        return digest[:HASH_LENGTH] != last_digest[:HASH_LENGTH] if is_recent else digest != last_digest

    def _hash_without(self, *fields: str) -> str:
        document = self.state.wire()
        document["Sequence"] = 0
        for instance in document["Allocations"]:
            for field in fields:
                instance.pop(field, None)
        content = json.dumps(document, sort_keys=True)
        return hashlib.sha256(content.encode()).hexdigest()[:HASH_LENGTH]


def _build_report(deployment: Deployment, job: Job) -> OutgoingJobReport:
    """Return the report on a job. Call it with the deployment's row locked."""
    rows = list(
        list_reportable_instances(deployment).select_related("node").defer("spec").order_by("level", "pk")
    )
    with_ports = {row.node for row in rows if row.ports}
    hosts = resolve_public_hosts(with_ports) if with_ports else {}
    ending = deployment.stopping and deployment.status not in states.TERMINAL
    metered = list_spans_to_report(deployment.pk, job.site, len(rows))
    has_ended_spans = any(end is not None for *_, end in metered)
    state = JobState(
        ensemble_id=deployment.pk,
        epoch=job.epoch,
        # The number must grow even if the clock was set back.
        sequence=max(time.time_ns() // 1000, job.sequence + 1),
        # Report the shutdown as soon as it is requested, or allocations stopped by it would look like failures.
        status=states.SHUTTING_DOWN if ending else deployment.status,
        reason=deployment.reason,
        lease_over=job.lapsed,
        generation=job.generation,
        allocations=[_build_instance_report(row, hosts.get(row.node_id, "")).document() for row in rows],
        network=collect_router_reports(deployment, job),
        metered=metered,
        span_ends=(list_span_ends_to_report(deployment.pk) or None) if has_ended_spans else None,
    )
    return OutgoingJobReport(job, state)


def _build_instance_report(row: Allocation, host: str) -> RemoteInstanceReport:
    observed = ObservedState(**{name: getattr(row, name) for name in COLUMNS})
    if row.restart_why and not row.progress:
        observed = replace(observed, progress=f"restarting: {row.restart_why}"[:120])
    return RemoteInstanceReport(
        name=row.name,
        node=row.ensemble_node,
        round=row.round,
        observed=observed,
        node_lost=find_offline_time(row.node) is not None,
        wanted=row.desired in states.WANTED,
        given_back=row.desired_reason if row.desired == Desired.RETIRE or row.paused else "",
        stop_reason=row.desired_reason_statement if row.desired in states.UNWANTED else None,
        paused=row.paused,
        interruption=Interruption(row.interruption) if row.interruption else None,
        ports=tuple(port.public for port in row.bindings),
        ports_closed=has_closed_port(row.ports),
        host=host,
        blocked_by=tuple(row.blocked_by),
        blocked_reason=row.blocked_reason,
        progress_bar=load_progress_bar(row.progress_bar),
        pins=load_pins(row.pins),
    )


def respond_with_job_report(deployment_id: str, now: datetime) -> JobState:
    """Return the report on a job as the answer to its orchestrator's request, and note that the orchestrator has it.

    If the answer is lost, the orchestrator asks again.
    """
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).get(pk=deployment_id)
        job = Job.objects.get(pk=deployment_id)
        report = _build_report(deployment, job)
        Job.objects.filter(pk=deployment_id).update(
            digest=report.digest,
            sequence=report.state.sequence,
            over=deployment.status in states.TERMINAL,
            # The first answer starts the regular reports. Later ones do not delay them: a lease may depend on them.
            next_at=F("next_at") if job.digest else now + timedelta(seconds=NUMBERS.job_report_s),
        )
    return report.state


def find_due_job_report(deployment_id: str, now: datetime) -> OutgoingJobReport | None:
    """Return a job's report that is due; None if the orchestrator already knows its content."""
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).filter(pk=deployment_id).first()
        job = Job.objects.filter(pk=deployment_id, over=False).first()
        if deployment is None or job is None:
            return None
        report = _build_report(deployment, job)
    if job.next_at > now and job.digest and (not report.has_news(now) or _is_only_provisioning(report.state)):
        return None
    return report


def _is_only_provisioning(state: JobState) -> bool:
    """Return whether the only news is that the allocations are about to start.

    That needs no report of its own: nodes are busy at that moment, and the next report includes it.
    """
    return (
        state.status == states.PROVISIONING
        and not state.network
        and all(
            instance.observed.status == Status.PENDING
            and not (instance.observed.progress or instance.observed.prepared_at)
            for instance in state.parse_instance_reports()
        )
    )


def record_report_acknowledged(
    report: OutgoingJobReport, response: Wanted, sent: datetime, now: datetime
) -> None:
    """Note the orchestrator's answer to a report: it renews the lease, or ends the job.

    The job is confirmed from the time at which the report was sent, to be safe.
    """
    job = report.job
    with transaction.atomic():
        deployment = Deployment.objects.select_for_update(no_key=True).filter(pk=job.pk).first()
        # A later message of the orchestrator may have overtaken this answer.
        current = Job.objects.filter(pk=job.pk, epoch=job.epoch, generation=job.generation).update(
            lease_s=F("lease_s") if response.lease_s is None else response.lease_s,
            budget_s=response.budget_s,
            digest=report.digest,
            sequence=Greatest("sequence", report.state.sequence),
            confirmed_at=sent,
            tries=0,
            trouble="",
            next_at=now + timedelta(seconds=NUMBERS.job_report_s),
            over=report.state.status in states.TERMINAL,
        )
        if deployment is not None and current and not response.wanted:
            request_job_stop(deployment, NoLongerWanted(response.why.replace("\x00", "")[:1000]))


def record_report_undelivered(job: Job, reason: str, now: datetime) -> None:
    """Note that the orchestrator has not answered, and send the report again after a growing pause."""
    pause_s = compute_backoff_s(job.tries, NUMBERS.job_report_s, NUMBERS.job_backoff_max_s)
    if job.lease_s and now <= job.confirmed_at + timedelta(seconds=job.lease_s):
        # Retry quickly: an orchestrator that restarts must be reached again before the lease ends.
        pause_s = min(NUMBERS.job_lease_retry_s, job.lease_s / 4)
    Job.objects.filter(pk=job.pk).update(
        tries=job.tries + 1, trouble=reason[:500], next_at=now + timedelta(seconds=pause_s)
    )


@transaction.atomic
def stop_job_of_ended_site(job: Job) -> None:
    """Stop a job whose own site has ended the agreement. That site then fetches its last results."""
    if deployment := Deployment.objects.select_for_update(no_key=True).filter(pk=job.pk).first():
        request_job_stop(deployment, SiteAgreementEnded(str(deployment.owner), by_other_site=True))
