"""Keeps the leases of other sites' jobs when the tasks do not: while the broker or beat is away, or the pool is full.

The tasks come first (`workers.tasks.sites`), and this thread does only what they are late with. On the host node it
sends the reports that renew the leases, and ends the jobs whose lease is over. On every node it kills what still runs
of such a job when the time to stop is over, because the orchestrator then starts it elsewhere.
"""

import threading
from collections.abc import Collection
from datetime import datetime, timedelta
from typing import Final

from django.db import close_old_connections, connection
from django.db.models import Exists, OuterRef
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance, list_expired_jobs
from deployments.models import Allocation, Job
from deployments.remote.services.jobs import (
    compute_lease_end,
    compute_stop_deadline,
    list_jobs_due_to_report,
    list_leased_instances,
)
from deployments.rules import states
from deployments.rules.states import UNWANTED
from node.hosts.rules import read_boot_clock_s
from node.models import Node
from node.wake import suppress_wakeups
from node.workers.rules import is_on_worker_node
from workers.executors.base import Cause
from workers.executors.registry import get_executors
from workers.remote.reports import send_job_reports
from workers.runner.reconciliation import log_and_suppress
from workers.runner.sync import NodeRunner
from workers.runtime.fencing import FENCE

POLL_S: Final = 1.0
# A report is late when this part of the lease has passed without an answer.
LATE: Final = 0.4
KILLED: Final = "killed, because its lease was over"


class JobLeaseKeeper:
    """The leases of the site's jobs, as one node keeps them."""

    def __init__(self, node: Node, runner: NodeRunner) -> None:
        self._node, self._runner = node, runner
        # When each job whose lease is over must have ended. A late answer of its orchestrator does not move that.
        self._ends: dict[str, datetime] = {}

    def run(self, stop: threading.Event) -> None:
        """Take turns until the worker stops."""
        pause_s = 0.0
        while not stop.wait(pause_s):
            pause_s = NUMBERS.job_report_s
            # A broker that is silent would hold each wake-up for seconds.
            with log_and_suppress("keeping the leases of jobs on", self._node.name), suppress_wakeups():
                close_old_connections()
                pause_s = self.enforce_leases()

    def enforce_leases(self) -> float:
        """Do what is late, and return the seconds until the next turn."""
        leased = list_leased_instances(OuterRef("pk"))
        rows = Job.objects.filter(deployment__status__in=states.UNFINISHED).only(
            "lease_s", "confirmed_at", "next_at"
        )
        jobs = list(rows)
        now = timezone.now()
        if connection.vendor == "postgresql":  # a file is never away
            FENCE.set_deadlines(self._node.identity.did, self._compute_deadlines_s(jobs))
        ending = (
            set(rows.filter(Exists(leased.filter(desired__in=UNWANTED))).values_list("pk", flat=True))
            if jobs
            else ()
        )
        self._ends = {
            job.pk: self._ends.get(job.pk) or compute_stop_deadline(job)
            for job in jobs
            if job.pk in ending and (job.pk in self._ends or (job.lease_s and compute_lease_end(job) < now))
        }
        if expired := [pk for pk, at in self._ends.items() if at <= now]:
            self._kill_instances(expired)
        moments = list(self._ends.values())
        if jobs and not is_on_worker_node():
            moments += self._expire_jobs(jobs)
            self._renew(jobs, timeout_s=max(POLL_S, _compute_wait_s(moments, NUMBERS.job_lease_s / 4)))
        return (
            _compute_wait_s(moments, POLL_S)
            if jobs
            else min(NUMBERS.job_report_s, NUMBERS.job_lease_s * LATE)
        )

    def _compute_deadlines_s(self, jobs: Collection[Job]) -> dict[str, float]:
        """Return by when the leased instances on this node must have ended, on the clock of the fence."""
        ends = {job.pk: compute_stop_deadline(job) for job in jobs if job.lease_s}
        rows = Allocation.objects.filter(deployment__in=ends, node=self._node, leased=True)
        running = rows.filter(status=Allocation.Status.RUNNING).values_list("pk", "deployment")
        boot = timezone.now() - timedelta(seconds=read_boot_clock_s())
        # The second more lets the engine, which knows the cause, come first.
        return {key: round((ends[job] - boot).total_seconds() + POLL_S) for key, job in running}

    def _expire_jobs(self, jobs: Collection[Job]) -> list[datetime]:
        """End the jobs whose lease was over before the last sweep should have run; return when the others follow."""
        sweep = timedelta(seconds=NUMBERS.sites_sweep_s + POLL_S / 2)
        leased = [job for job in jobs if job.lease_s]
        moments = [compute_lease_end(job) + sweep for job in leased]
        if any(at < timezone.now() for at in moments):
            # They do not wait for a batch of others.
            for pk in list_expired_jobs(timezone.now() - sweep):
                with log_and_suppress("advancing", pk):
                    deployment_advance(pk)
        return moments + [compute_stop_deadline(job) for job in leased]

    def _renew(self, jobs: Collection[Job], *, timeout_s: float) -> None:
        """Send the late reports. A job without a lease needs them too, or its orchestrator counts it as lost."""
        now, usual_s = timezone.now(), NUMBERS.job_lease_s
        late = {
            job.pk
            for job in jobs
            if job.next_at <= now
            and (now - job.confirmed_at).total_seconds() > LATE * min(job.lease_s or usual_s, usual_s)
        }
        if late:
            send_job_reports([pk for pk in list_jobs_due_to_report(now) if pk in late], timeout_s=timeout_s)

    def _kill_instances(self, jobs: Collection[str]) -> None:
        """Kill the leased instances of these jobs on this node. The runner then stores their ends."""
        rows = Allocation.objects.filter(
            deployment__in=jobs, node=self._node, leased=True, desired__in=UNWANTED
        )
        left = list(rows.exclude(status__in=states.ALLOCATION_TERMINAL))
        node_executors = get_executors(self._node.identity.did)
        for row in left:
            if row.status == Allocation.Status.RUNNING:
                with log_and_suppress("killing", row.execution_id):
                    node_executors[row.executor].kill(row.execution_id, Cause.KILLED, KILLED)
        if left:
            self._runner.wake_without_broker()


def _compute_wait_s(moments: Collection[datetime], max_s: float) -> float:
    """Return the seconds until the next of these moments that has not passed, or `max_s` if that is less."""
    now = timezone.now()
    return min([max_s, *((at - now).total_seconds() for at in moments if at > now)])
