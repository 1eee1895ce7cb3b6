"""Fetches the curves that the site reads from the metrics files of a job."""

from dmsweb.client import answers
from dmsweb.client.session import SiteSession


def fetch_metrics(session: SiteSession, allocation: str, *, wait: bool = False) -> answers.JobMetrics:
    """Return the curves of an allocation. With `wait`, ask again until long files have been read to their ends."""
    while True:
        metrics: answers.JobMetrics = session.get(f"/allocations/{allocation}/results/metrics/")
        if not (wait and metrics["is_reading"]):
            return metrics
