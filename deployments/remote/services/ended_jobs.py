"""The end of jobs that were not started in time, were reverted, or lost their orchestrator."""

from __future__ import annotations

from datetime import datetime, timedelta

from django.db.models import Q, QuerySet

from capabilities.rules.numbers import NUMBERS
from capabilities.selectors import site_context
from deployments.models import Deployment, Job
from deployments.rules import states
from deployments.services.stop import stop_ask


def job_unallocated(deployment: Deployment, now: datetime) -> bool:
    """End a committed job that its orchestrator did not start in time; return False while there is time left."""
    until = Job.objects.filter(deployment=deployment).values_list("committed_until", flat=True).first()
    if until is not None and now <= until:
        return False
    text = "its orchestrator did not start it before the commit expired"
    Deployment.objects.filter(pk=deployment.pk).update(stop_wanted=True, fail_wanted=True, reason=text)
    deployment.stop_wanted = deployment.fail_wanted = True
    deployment.reason = text
    return True


def job_end(deployment: Deployment, text: str, *, failed: bool = False) -> None:
    """Begin to end a job; do nothing if it is ending or has ended."""
    if deployment.status in states.TERMINAL:
        return
    if failed:
        Deployment.objects.filter(pk=deployment.pk, stop_wanted=False).update(fail_wanted=True, reason=text)
    stop_ask(deployment, text)


def jobs_left_alone(now: datetime) -> QuerySet[Deployment]:
    """Return the running jobs whose orchestrator has been silent for longer than the lease, or for hours."""
    keys = []
    alive = Job.objects.filter(over=False).exclude(deployment__status__in=states.TERMINAL)
    orphaned = Q(confirmed_at__lt=now - timedelta(seconds=NUMBERS.job_orphaned_s))
    for pk, heard, lease_s in alive.filter(orphaned | Q(lease_s__gt=0)).values_list(
        "pk", "confirmed_at", "lease_s"
    ):
        silent_s = (now - heard).total_seconds()
        if silent_s > NUMBERS.job_orphaned_s or 0 < lease_s < silent_s:
            keys.append(pk)
    return Deployment.objects.filter(pk__in=keys, stop_wanted=False) if keys else Deployment.objects.none()


def jobs_of_ended_sites() -> QuerySet[Deployment]:
    """Return the jobs of sites whose agreement with this site has ended: those can neither stop nor see them."""
    ended = site_context().ended
    if not ended:
        return Deployment.objects.none()
    rows = Deployment.objects.filter(site__in=ended, stop_wanted=False).exclude(status__in=states.TERMINAL)
    return rows.select_related("owner")


def jobs_let_go(now: datetime) -> int:
    """End the jobs whose orchestrator is silent or has no agreement any more; return their number."""
    count = 0
    if not Deployment.objects.exclude(site="").exclude(status__in=states.TERMINAL).exists():
        return count
    for deployment in jobs_of_ended_sites():
        job_end(deployment, f"this site has ended its agreement with {deployment.owner}", failed=True)
        count += 1
    return count + jobs_lapse(now)


def jobs_lapse(now: datetime) -> int:
    """End the jobs whose orchestrator is silent; return their number."""
    count = 0
    for deployment in jobs_left_alone(now):
        job = Job.objects.get(pk=deployment.pk)
        seconds = (now - job.confirmed_at).total_seconds()
        if job.lease_s and seconds <= NUMBERS.job_orphaned_s:
            Job.objects.filter(pk=job.pk).update(lapsed=True)
        job_end(deployment, f"its orchestrator was silent for {seconds:.0f} s", failed=True)
        count += 1
    return count


def lease_end(job: Job) -> datetime:
    """Return when the lease of a job ends, unless it is renewed."""
    return job.confirmed_at + timedelta(seconds=job.lease_s)


def must_end_at(job: Job) -> datetime:
    """Return by when nothing of a job may run any more, unless its lease is renewed."""
    return lease_end(job) + timedelta(seconds=NUMBERS.sites_sweep_s + NUMBERS.lapse_stop_grace_s)


def stop_grace_s(deployment_id: str, now: datetime, usual_s: float) -> float:
    """Return how many seconds an allocation of the deployment gets to stop by itself: usually `usual_s`.

    After the end of a lease it gets less, because the orchestrator will soon start it on another node.
    """
    job = Job.objects.filter(pk=deployment_id, lease_s__gt=0).only("confirmed_at", "lease_s").first()
    if job is not None and lease_end(job) < now:
        # Allocations are stopped one after the other, and all must have ended by the same time.
        left_s = max(0.0, (must_end_at(job) - now).total_seconds())
        return min(left_s, NUMBERS.lapse_stop_grace_s, usual_s)
    return usual_s


def jobs_due(now: datetime) -> list[str]:
    """Return the jobs whose reports are due."""
    due = Job.objects.filter(over=False, next_at__lte=now).order_by("next_at")
    found = due.values_list("pk", "site")[:1000]
    ended = site_context().ended if found else ()
    return [pk for pk, site in found if site not in ended]
