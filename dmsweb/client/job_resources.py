"""Reads the newest results of a job, its resource use, and the curves of its metrics."""

from dmsweb.client import answers
from dmsweb.client.session import SiteSession


def fetch_newest_results(session: SiteSession, allocation_id: str, **query: int) -> answers.ResultsSummary:
    """Return the newest files of an allocation's results, and the age of the site's copy. Raises Refusal."""
    results: answers.ResultsSummary = session.get(f"/allocations/{allocation_id}/results/newest/", **query)
    return results


def fetch_job_use(session: SiteSession, allocation_id: str) -> answers.JobUse:
    """Return what an allocation uses, and what its deployment has cost. Raises Refusal."""
    use: answers.JobUse = session.get(f"/allocations/{allocation_id}/use/")
    return use


def fetch_metrics(session: SiteSession, allocation: str, *, wait: bool = False) -> answers.JobMetrics:
    """Return the curves of an allocation. With `wait`, ask again until long files have been read to their ends."""
    while True:
        metrics: answers.JobMetrics = session.get(f"/allocations/{allocation}/results/metrics/")
        if not (wait and metrics["is_reading"]):
            return metrics
