"""Reports on jobs: the provider writes them, and the orchestrator copies them into its rows.

Each report has the complete state, so only the newest one matters; others may be lost or arrive out of order.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Mapping
from datetime import datetime, timedelta
from types import MappingProxyType
from typing import Any

from django.db import transaction
from django.utils import timezone

from capabilities.rules import gojson
from capabilities.rules.numbers import NUMBERS
from deployments.allocation.rules.failures import failed
from deployments.allocation.rules.health import HEALTHY, NONE
from deployments.models import Allocation, Deployment, Job, Share
from deployments.nodes.services.loss import note_node_back, note_node_lost
from deployments.remote.messages import LEASE_MAX_S
from deployments.remote.services.leases import asked_next
from deployments.remote.volume.services import volumes_mounted_there
from deployments.rules import states
from deployments.rules.outcomes import UNCONFIRMED
from deployments.services.timeline import announce, record
from node.models import Node
from node.volume.people import COMPARE
from node.wake import NETWORK, wake

Status = Allocation.Status
# The task that copies the log of an allocation that has ended on another site; a sweep finds those that it missed.
KEEP_LOG = "workers.tasks.streams.keep_log"
TEXTS = (
    "status",
    "reason",
    "detail",
    "progress",
    "health",
    "health_detail",
    "execution_id",
    "priv_addr",
    "exposed",
    "notes",
)
COUNTS = ("attempt", "health_failures", "early_ends")
TIMES = ("started_at", "ended_at", "health_checked_at", "up_at")
LONGEST = {
    "reason": 40,
    "progress": 120,
    "execution_id": 80,
    "priv_addr": 64,
    "exposed": 200,
    "health": 9,
    "status": 10,
}
TEXT_MAX = 4_000
# The cause if the provider ended an allocation although the orchestrator did not ask for that.
STOPPED_THERE = "stopped_there"
# The cause if the provider ended an allocation because its lease ran out.
LEASE_OVER = "lease_over"
ENDED_THERE = (STOPPED_THERE, LEASE_OVER)
# The states of shares that the site was told to start, whether it has answered or not.
BEGUN = (Share.State.ALLOCATING, Share.State.ALLOCATED)


def report_of(deployment: Deployment, job: Job) -> dict[str, Any]:
    """Return the report on a job. Call it with the deployment's row locked."""
    rows = deployment.allocations.select_related("node").defer("spec").order_by("level", "pk")
    ending = deployment.stop_wanted and deployment.status not in states.TERMINAL
    return {
        "EnsembleID": deployment.pk,
        "Epoch": job.epoch,
        # The number must grow even if the clock was set back.
        "Sequence": max(time.time_ns() // 1000, job.sequence + 1),
        # Report the shutdown as soon as it is requested, or allocations stopped by it would look like failures.
        "Status": states.SHUTTING_DOWN if ending else deployment.status,
        "Reason": deployment.reason,
        "LeaseOver": job.lapsed,
        "Allocations": [_told(row) for row in rows],
    }


def _told(row: Allocation) -> dict[str, Any]:
    found: dict[str, Any] = {"name": row.name, "node": row.ensemble_node, "exit_code": row.exit_code}
    found["node_lost"] = row.node.lost_at is not None
    found |= {name: getattr(row, name) for name in (*TEXTS, *COUNTS)}
    found |= {name: value.isoformat() if (value := getattr(row, name)) else "" for name in TIMES}
    if row.restart_why and not row.progress:
        found["progress"] = f"restarting: {row.restart_why}"[:120]
    return found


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
        one["status"] == Status.PENDING and not one["progress"] for one in report["Allocations"]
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
    if isinstance(lease_s, int | float) and 0 <= lease_s <= LEASE_MAX_S:
        Job.objects.filter(pk=job.pk, epoch=job.epoch).update(lease_s=lease_s)
    Job.objects.filter(pk=job.pk, epoch=job.epoch).update(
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


def report_take(share: Share, report: Mapping[str, Any], now: datetime) -> bool:
    """Copy a provider's report into the rows of this site; return False if a newer one is known.

    Call it in a transaction, with the deployment's row locked.
    """
    sequence = int(report.get("Sequence") or 0)
    heard: dict[str, Any] = {"heard_at": now, "tries": 0, "trouble": ""}
    if share.state == Share.State.ALLOCATED:
        heard["next_at"] = asked_next(share, now)
    Share.objects.filter(pk=share.pk).update(**heard)
    if not newest(share):
        return False
    if sequence <= Share.objects.values_list("sequence", flat=True).get(pk=share.pk):
        return False
    Share.objects.filter(pk=share.pk).update(sequence=sequence)
    deployment = share.deployment
    rows = {
        (row.ensemble_node, row.name): row
        for row in deployment.allocations.filter(node__site=share.site).select_related("node").defer("spec")
    }
    changed = False
    times = {row.pk: (row.started_at, row.ended_at) for row in rows.values()}
    for told in list(report.get("Allocations") or ())[: len(rows)]:
        row = rows.get((str(told.get("node")), str(told.get("name"))))
        if row is not None and _may_tell(row, told):
            _node_reported(row.node, told.get("node_lost") is True, now)
            changed |= _taken(deployment, row, _unasked(share, row, told, report))
    if moved := [row for row in rows.values() if (row.started_at, row.ended_at) != times[row.pk]]:
        volumes_mounted_there([row for row in moved if row.started_at not in (None, times[row.pk][0])], now)
        wake(COMPARE, share.site, queue=NETWORK)
    if changed:
        announce(deployment)
    return True


def _may_tell(row: Allocation, told: Mapping[str, Any]) -> bool:
    """Return whether a report can change the row: a known end is final, and an unconfirmed one can be confirmed.

    The end of an earlier attempt does not end one that has just been requested.
    """
    over = told.get("status") in states.ALLOCATION_TERMINAL
    if row.reason == UNCONFIRMED:
        return over
    if over and row.status == Status.PENDING and _count(told.get("attempt")) < row.attempt:
        return False
    return row.status not in states.ALLOCATION_TERMINAL


def _node_reported(node: Node, lost: bool, now: datetime) -> None:
    """Note that the provider has lost one of its nodes or has it back; in between, the state of its part is unknown."""
    known = Node.known.filter(pk=node.pk, lost_at__isnull=lost).exclude(site="")
    if known.update(lost_at=now if lost else None):
        (note_node_lost if lost else note_node_back)(node)


def newest(share: Share) -> bool:
    """Return whether the site has no share of a later round, which would make reports on this one obsolete."""
    rows = Share.objects.filter(deployment_id=share.deployment_id, site=share.site)
    return not rows.filter(epoch__gt=share.epoch).exists()


def _unasked(
    share: Share, row: Allocation, told: Mapping[str, Any], report: Mapping[str, Any]
) -> Mapping[str, Any]:
    """Return the reported allocation; if the provider stopped it without being asked, it counts as failed.

    It counts as failed only when the whole job has ended: then all of it is known to be lost and can be redeployed.
    """
    stopped = told.get("status") in (Status.TERMINATED, Status.STOPPED)
    if not stopped or row.stop_wanted or share.state not in BEGUN:
        return told
    if report.get("Status") == states.SHUTTING_DOWN:
        return {**told, "status": row.status, "reason": row.reason, "ended_at": ""}
    why = str(report.get("Reason") or told.get("detail") or "stopped by its provider")
    cause = LEASE_OVER if report.get("LeaseOver") is True else STOPPED_THERE
    return {**told, "status": Status.FAILED, "reason": cause, "detail": why}


def _taken(deployment: Deployment, row: Allocation, told: Mapping[str, Any]) -> bool:
    values: dict[str, Any] = {
        name: str(told.get(name) or "").replace("\x00", "")[: LONGEST.get(name, TEXT_MAX)] for name in TEXTS
    }
    values |= {name: _count(told.get(name)) for name in COUNTS}
    values |= {name: _moment(told.get(name)) for name in TIMES}
    code = told.get("exit_code")
    values["exit_code"] = int(code) if isinstance(code, int) and abs(code) < 2**31 else None
    if values["status"] not in Status.values:
        values["status"] = row.status
    if "up_at" not in told and values["status"] == Status.RUNNING and values["health"] in (NONE, HEALTHY):
        # Release 0.1 does not report `up_at`: an allocation that runs there counts as up.
        values["up_at"] = row.up_at or timezone.now()
    if all(getattr(row, name) == value for name, value in values.items()):
        return False
    before, attempt = row.status, row.attempt
    Allocation.objects.filter(pk=row.pk).update(**values)
    for name, value in values.items():
        setattr(row, name, value)
    if row.status != before and row.status in states.ALLOCATION_TERMINAL:
        wake(KEEP_LOG, row.pk, queue=NETWORK)
    if (row.status, row.attempt) != (before, attempt):
        record(
            deployment,
            "allocation",
            _sentence(row),
            allocation=row,
            status=row.status,
            cause=row.reason,
            exit_code=row.exit_code,
        )
    return True


def _sentence(row: Allocation) -> str:
    where = f" on {row.node.name}"
    if row.status == Status.RUNNING:
        return f"{row} started{where}" + (f" (attempt {row.attempt})" if row.attempt > 1 else "")
    if row.status == Status.FAILED:
        return failed(f"{row}{where}", row.reason, row.detail)
    if row.status == Status.PENDING:
        return f"{row}{where}: {row.progress or 'waits'}"
    return f"{row} {row.status}{where}"


def _count(value: Any) -> int:
    return min(max(0, value), 2**31 - 1) if isinstance(value, int) else 0


def _moment(text: Any) -> datetime | None:
    try:
        found = datetime.fromisoformat(str(text)) if text else None
    except ValueError:
        return None
    return found if found is None or found.tzinfo is not None else None
