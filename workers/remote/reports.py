"""Carries the reports on jobs to their orchestrators. An answer renews the job's lease."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import NS
from deployments.models import Job
from deployments.monitoring.tracing import trace_deployment
from deployments.remote.messages import Wanted, parse_site_response
from deployments.remote.services import reports
from deployments.remote.services.grants import grant_ensemble_access
from deployments.rules.paths import build_ensemble_path
from node.logger.rules.context import bind_log_ids
from node.models import Peer
from node.peers.exclusions import is_agreement_end
from node.peers.rules.delivery import Unreachable
from node.peers.services.sending import (
    PeerRequest,
    PeerResponse,
    ask_many,
    build_peer_destination,
    invoke_peer,
)


@dataclass(frozen=True, slots=True)
class OutgoingReport:
    """A report on its way, and the time at which it was written."""

    report: reports.OutgoingJobReport
    at: datetime

    @property
    def job(self) -> Job:
        """The job of the report."""
        return self.report.job

    @property
    def behavior(self) -> str:
        """The behavior of the orchestrator that takes it."""
        return f"{build_ensemble_path(self.job.deployment_id)}/report"

    def prepare_receiver(self) -> Peer:
        """Return the orchestrator; raise Unreachable if this site has forgotten it."""
        peer = Peer.objects.filter(did=self.job.site).first()
        if peer is None:
            raise Unreachable("address", f"this site no longer knows {self.job.site}")
        # An orchestrator that gets reports never asks for the state, but still needs the right to read logs and open
        # terminals.
        grant_ensemble_access(self.job.site, self.job.deployment_id)
        return peer

    def record_outcome(self, end: PeerResponse | Refusal) -> bool:
        """Store how the sending ended; return whether the orchestrator has answered and still wants the job."""
        if isinstance(end, Refusal):
            reports.record_report_undelivered(self.job, end.detail, timezone.now())
            if is_agreement_end(end):
                reports.stop_job_of_ended_site(self.job)
            return False
        try:
            response = parse_site_response(Wanted, end.payload)
        except Refusal:
            response = Wanted(wanted=True)  # the orchestrator is there, and has not said otherwise
        reports.record_report_acknowledged(self.report, response, self.at, timezone.now())
        return response.wanted


def _find_due_report(deployment_id: str) -> OutgoingReport | None:
    report = reports.find_due_job_report(deployment_id, timezone.now())
    return None if report is None else OutgoingReport(report, timezone.now())


def send_job_report(deployment_id: str) -> bool:
    """Send the report on a job if one is due; return whether it has arrived and the job is still wanted."""
    if (outgoing := _find_due_report(deployment_id)) is None:
        return False
    try:
        to, report = build_peer_destination(outgoing.prepare_receiver()), outgoing.report
        # A report that only renews the lease is no part of the deployment's trace.
        renewal = report.digest == report.job.digest
        with bind_log_ids(deployment=deployment_id) if renewal else trace_deployment("report", deployment_id):
            response = invoke_peer(
                to, outgoing.behavior, report.state.wire(), timeout_s=NUMBERS.part_ask_timeout_s, rounds=1
            )
    except Refusal as refusal:
        return outgoing.record_outcome(refusal)
    return outgoing.record_outcome(response)


def send_job_reports(deployment_ids: Iterable[str], *, timeout_s: float) -> None:
    """Send the due reports on these jobs at once, and wait for `timeout_s` at most."""
    # The messages expire as late as those of a task, or they would fail where clocks differ by a few seconds.
    ahead_ns = int(max(0.0, NUMBERS.part_ask_timeout_s - timeout_s) * NS)
    by_request: dict[PeerRequest, OutgoingReport] = {}
    for outgoing in filter(None, map(_find_due_report, deployment_ids)):
        try:
            by_request[
                PeerRequest(
                    outgoing.prepare_receiver(), outgoing.behavior, outgoing.report.state.wire(), ahead_ns
                )
            ] = outgoing
        except Refusal as refusal:
            outgoing.record_outcome(refusal)
    for request, outcome in ask_many(list(by_request), timeout_s=timeout_s):
        by_request[request].record_outcome(outcome)
