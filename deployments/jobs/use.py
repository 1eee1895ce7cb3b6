"""Reads the use of a job from the samples and charges that this site has stored."""

from datetime import datetime

from capabilities.models import Identity
from deployments.allocations.selectors import load_current_usage
from deployments.costs.rules.spans import Span
from deployments.costs.selectors import charges_visible_to, clip_span_to_now, sum_charges
from deployments.jobs.rules.use import JobUse, build_job_use
from deployments.models import Allocation


def load_job_use(allocation: Allocation, viewer: Identity, now: datetime) -> JobUse:
    """Return what an allocation uses now, and what its deployment has cost on all machines if the viewer sees that."""
    charges = charges_visible_to(viewer).filter(subject=allocation.deployment_id, given=False)
    cost = sum_charges(charges, clip_span_to_now(Span(0), now))
    return build_job_use(load_current_usage([allocation], now)[allocation.pk], cost.exact)
