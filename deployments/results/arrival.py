"""Holds back a start that would lose results: a machine serves, and holds in a container, only the last attempt's."""

import shlex
from collections.abc import Iterable

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import WAKING
from deployments.ensemble.fields.allocations import AllocationType
from deployments.models import Allocation, Deployment
from deployments.results.retention import (
    list_instances_with_held_results,
    list_instances_with_results_elsewhere,
)
from deployments.results.rules.continuation import starts_empty
from deployments.results.versions import (
    describe_awaited_results,
    describe_results_obstacle,
    load_recorded_results,
)
from deployments.rules.states import Desired
from deployments.versions.selectors import load_version_allocations
from node.actors.rules.impact import DELETES_DATA
from node.models import Peer


def require_no_held_results(deployment: Deployment, instances: Iterable[Allocation]) -> None:
    """Raise Refusal if a start would replace a container that has the only copy of results."""
    keys = [
        instance.pk
        for instance in instances
        if instance.type == AllocationType.TASK and instance.desired != Desired.RETIRE
    ]
    if deployment.site or not keys:
        return  # the job's own site asks
    for job in list_instances_with_held_results().filter(pk__in=keys).select_related("node"):
        wanted = load_version_allocations(deployment.version_id).get(job.name)
        # A changed job gets a new instance, and the container of the old one stays.
        is_changed = wanted is None or wanted.hash != load_version_allocations(job.version_id)[job.name].hash
        if is_changed or job.workload.keep_container:
            continue
        key, paths = deployment.pk[:8], load_recorded_results(job).retained_paths or ["/work"]
        raise Refusal(
            DELETES_DATA,
            f"a start deletes the results of {job.name} that {job.node.name} could not store; "
            f"{DMS} deployments cp {shlex.quote(f'{key}/{job.name}:{paths[0]}')} . saves them",
            status=409,
            hint=f"afterwards, {DMS} start {key} asks before it deletes them",
        )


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
