"""The provider's jobs: whose they are, their instances, and their leases."""

from datetime import datetime, timedelta

from django.db.models import Exists, OuterRef, Q, QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from capabilities.selectors import get_site_context
from deployments.models import Allocation, Deployment, Job
from deployments.rules import states
from deployments.selectors import get_allocation_by_name
from deployments.services.stop import request_deployment_stop


def list_reportable_instances(deployment: Deployment) -> QuerySet[Allocation]:
    """Return the instances that the reports on a job list: all but those that were replaced and have ended."""
    return deployment.instances.exclude(
        current=False, desired=states.Desired.RETIRE, status__in=states.ALLOCATION_TERMINAL
    )


def build_job_ending_refusal(epoch: int) -> Refusal:
    """Return the refusal of more work for a job that has yet to end."""
    detail = f"the part of round {epoch} is being stopped"
    return Refusal("previous_epoch_ending", detail, status=409, hint="ask again in a moment")


def build_stale_epoch_refusal(requested: int, epoch: int) -> Refusal:
    """Return the refusal of a message for a job that a later one has replaced."""
    return Refusal(
        "stale_epoch",
        f"round {requested} is over: this site has round {epoch}",
        status=409,
        hint="messages of an older round have no effect",
    )


def build_job_not_found_refusal(ensemble_id: str) -> Refusal:
    """Return the refusal of a message for a job that this site does not have."""
    detail = f"no part of ensemble {ensemble_id[:64]} here"
    return Refusal("not_found", detail, status=404, hint="commit it first: /dms/deployment/part")


def get_job(invoker: Identity, ensemble_id: str, epoch: int, *, lock: bool = False) -> tuple[Deployment, Job]:
    """Return an orchestrator's job of a bidding round.

    Raise Refusal `not_found` if the orchestrator has no job here, `stale_epoch` for an older round than the job's, and
    `not_committed` for a later one.
    """
    rows = Deployment.objects.select_for_update(no_key=True) if lock else Deployment.objects
    deployment = rows.filter(pk=ensemble_id).first()
    job = Job.objects.filter(pk=ensemble_id, site=invoker.did).first()
    if deployment is None or job is None:
        raise build_job_not_found_refusal(ensemble_id)
    if epoch < job.epoch:
        raise build_stale_epoch_refusal(epoch, job.epoch)
    if epoch > job.epoch:
        raise Refusal("not_committed", f"round {epoch} has not been committed here", status=409)
    return deployment, job


def get_job_instance(invoker: Identity, ensemble_id: str, epoch: int, name: str) -> Allocation:
    """Return an instance of an orchestrator's job: the current one of an allocation, or that of `NAME~ROUND`."""
    return get_allocation_by_name(get_job(invoker, ensemble_id, epoch)[0], name, replaced=True)


def record_job_confirmation(
    job: Job, now: datetime, lease_s: float | None = None, budget_s: float | None = None
) -> None:
    """Note that the orchestrator still wants the job, and the lease that its request gives.

    A request without a lease does not renew an existing one: its answer may be lost, and then the orchestrator would
    not know of the longer lease. Answers to reports do renew the lease.
    """
    if budget_s != job.budget_s:
        Job.objects.filter(pk=job.pk).update(budget_s=budget_s)
    if lease_s is None:
        Job.objects.filter(Q(lease_s=0) | ~Exists(list_leased_instances(job.pk)), pk=job.pk).update(
            confirmed_at=now
        )
    else:
        Job.objects.filter(pk=job.pk).update(confirmed_at=now, lease_s=lease_s)


def list_leased_instances(job_id: str | OuterRef) -> QuerySet[Allocation]:
    """Return the instances of a job that end with its lease."""
    rows = Allocation.objects.filter(deployment=job_id, leased=True).exclude(desired=states.Desired.HOLD)
    return rows.exclude(status__in=states.ALLOCATION_TERMINAL)


def request_job_stop(deployment: Deployment, reason: Statement) -> None:
    """Begin to end a job; do nothing if it is ending or has ended."""
    if deployment.status not in states.TERMINAL and not deployment.stopping:
        request_deployment_stop(deployment, reason)


def compute_lease_end(job: Job) -> datetime:
    """Return when the lease of a job ends, unless it is renewed."""
    return job.confirmed_at + timedelta(seconds=job.lease_s)


def compute_stop_deadline(job: Job) -> datetime:
    """Return by when no leased instance of a job may run any more, unless the lease is renewed."""
    return compute_lease_end(job) + timedelta(seconds=NUMBERS.sites_sweep_s + NUMBERS.lapse_stop_grace_s)


def compute_stop_grace_s(allocation: Allocation, now: datetime, usual_s: float) -> float:
    """Return how many seconds an allocation gets to stop by itself: usually `usual_s`.

    After the end of its lease it gets less, because the orchestrator will soon start it on another node.
    """
    leases = Job.objects.filter(pk=allocation.deployment_id, lease_s__gt=0).only("confirmed_at", "lease_s")
    job = leases.first() if allocation.leased else None
    if job is not None and compute_lease_end(job) < now:
        # Allocations are stopped one after the other, and all must have ended by the same time.
        left_s = max(0.0, (compute_stop_deadline(job) - now).total_seconds())
        return min(left_s, NUMBERS.lapse_stop_grace_s, usual_s)
    return usual_s


def list_jobs_due_to_report(now: datetime) -> list[str]:
    """Return the jobs whose reports are due."""
    due = Job.objects.filter(over=False, next_at__lte=now).order_by("next_at")
    jobs = due.values_list("pk", "site")[:1000]
    ended = get_site_context().parted if jobs else ()
    return [pk for pk, site in jobs if site not in ended]
