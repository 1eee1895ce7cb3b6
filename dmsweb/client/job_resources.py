"""Reads the newest results of a job, and what it uses."""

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
