"""Holds back a start that would leave results behind on another site, which serves only those of the last attempt."""

from collections.abc import Iterable

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.access.open.rules import WAKING
from deployments.lifecycle.allocation.rules.results import starts_empty
from deployments.models import Allocation
from deployments.rules.states import Desired
from deployments.spec.ensemble.fields.allocations import AllocationType
from deployments.storage.results.retention import list_instances_with_results_elsewhere
from deployments.storage.results.versions import describe_awaited_results, describe_results_obstacle
from node.models import Peer


def require_arrived_results(instances: Iterable[Allocation], resume: bool | None = None) -> None:
    """Raise Refusal if a job would start empty before its last results are here. A client waits if they can come."""
    keys = [
        instance.pk
        for instance in instances
        if instance.type == AllocationType.TASK
        and instance.node.site
        and instance.started_at
        and instance.desired != Desired.RETIRE
        and (not instance.resume or starts_empty(instance.status, resume))
    ]
    if (job := list_instances_with_results_elsewhere().filter(pk__in=keys).first()) is None:
        return
    detail = describe_awaited_results(job)
    if Peer.objects.filter(did=job.node.site).exists() and not describe_results_obstacle(job):
        raise Refusal(WAKING, detail, status=409, hint="ask again in a moment")
    hint = f"start it when they have come, or run it as a new job; {DMS} delete gives them up"
    raise Refusal("results_awaited", detail, status=409, hint=hint)
