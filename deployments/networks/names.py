"""Reads from the rows where the names of a deployment should lead on one node."""

from collections.abc import Collection
from uuid import UUID

from django.db.models import Q, QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.rules.health import UNREADY
from deployments.ensemble.workload.model import KEEP
from deployments.models import STOPPING, Allocation
from deployments.networks.rules.names import (
    LayoutInstance,
    NameLayout,
    build_instance_names,
    compute_name_layout,
    list_port_redirects,
)
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.versions.selectors import (
    find_readable_ensemble,
    load_version_allocations,
    load_version_ensemble,
)
from node.machines.rules.executors import list_executor_names
from node.profile.rules.preferences import GUEST_HOURS, is_bound_to_hours, is_within_hours
from node.wake import enqueue_on_commit, format_node_queue

ARRANGE_TASK = "workers.tasks.execute.arrange"
Status = Allocation.Status
# Only the deployments of such instances have load balancers, redirected ports, or names that have changed hands.
NEEDS_LAYOUT = (
    Q(prepared_at__isnull=False)
    | Q(replaces__isnull=False)
    | Q(spec__has_key="copy_of")
    | Q(spec__has_key="update")
    | (Q(ports__0__has_key="public") & ~Q(spec__execution__params__has_key=KEEP))
)


def _match_named_instances() -> Q:
    return Q(executor__in=list_executor_names(lambda abilities: abilities.joins_networks))


def load_name_layout(node_id: UUID, deployment_id: str, ready: Collection[str] = ()) -> NameLayout:
    """Return the layout of a deployment on a node. The instances `ready` are about to count as up."""
    rows = Allocation.objects.filter(_match_named_instances(), deployment=deployment_id, node=node_id)
    members, alone = [], True
    for row in rows.exclude(status__in=ALLOCATION_TERMINAL).exclude(execution_id="").order_by("round", "pk"):
        spec, ensemble = row.parsed_spec, load_version_ensemble(row.version_id)
        alone &= len(ensemble.allocations) == 1
        if naming := build_instance_names(spec, row.dns_name):
            up = row.up_at is not None or row.pk in ready
            members.append(
                LayoutInstance(
                    id=row.pk,
                    service=spec.service,
                    naming=naming,
                    ports=row.bindings,
                    redirects=list_port_redirects(ensemble, row.name)
                    if row.abilities.hands_over_names
                    else (),
                    current=row.current,
                    in_group=spec.group,
                    leaving=row.stopping,
                    running=row.status == Status.RUNNING,
                    ready=up and row.health not in UNREADY,
                )
            )
    return compute_name_layout(members, alone=alone)


def find_layout_executor(deployment_id: str, node_id: UUID) -> str | None:
    """Return the executor that has the names of a deployment on a node; None if there is nothing to arrange."""
    rows = Allocation.objects.filter(
        _match_named_instances(), NEEDS_LAYOUT, deployment=deployment_id, node=node_id
    )
    return rows.order_by("executor").values_list("executor", flat=True).first()


def list_deployments_with_layout(node_id: UUID) -> list[str]:
    """Return the deployments that run on a node, and may have something to arrange there."""
    rows = Allocation.objects.filter(node=node_id)
    unfinished = rows.exclude(status__in=ALLOCATION_TERMINAL).values("deployment")
    instances = rows.filter(_match_named_instances(), NEEDS_LAYOUT, deployment__in=unfinished).order_by()
    return list(instances.values_list("deployment", flat=True).distinct())


def schedule_layout_update(deployment_id: str, node_id: UUID) -> None:
    """Wake the node's worker, because one of the instances has become current, healthy or unhealthy."""
    if find_layout_executor(deployment_id, node_id):
        enqueue_on_commit(ARRANGE_TASK, deployment_id, queue=format_node_queue(node_id))


def has_running_substitute(allocation: Allocation) -> bool:
    """Say whether another instance goes on with the work of one that is to stop: its successor, or a copy."""
    if allocation.status != Status.RUNNING or allocation.deployment.desired != Desired.RUN:
        return False
    if not allocation.current and allocation.up_at is None:
        return False  # it has served nobody
    others = Allocation.objects.filter(
        build_replicas_filter(allocation), ~STOPPING, deployment=allocation.deployment_id
    )
    return others.filter(status=Status.RUNNING).exists()


def resolve_drain_period_s(allocation: Allocation) -> float:
    """Return the `drain_period` of an instance that an update or a shrink ends, and otherwise 0.

    Only a shrink has a default.
    """
    chosen_s = allocation.parsed_spec.drain_s
    if (chosen_s or allocation.deployment.on_demand) and filter_drainable_instances([allocation.pk]):
        return chosen_s or NUMBERS.shrink_drain_s
    return 0.0


def filter_drainable_instances(keys: Collection[str]) -> set[str]:
    """Return those of some instances that may take a `drain_period` of their own now.

    It does not outlast a stop of the deployment, or the notice of the machine's owners. A job stops with its last copy.
    """
    rows = Allocation.objects.filter(pk__in=keys, desired=Desired.RETIRE, status=Status.RUNNING)
    rows = rows.filter(Q(spec__execution__params__has_key="drain_period") | Q(pk__in=_find_scaled_down(rows)))
    wanted = Q(deployment__desired=Desired.RUN) | Q(deployment__site__gt="", deployment__failure="")
    now = timezone.now()
    rows = rows.filter(wanted, interruption=None).exclude(
        Q(node__drain_deadline__lte=now) | Q(contract__ends_at__lte=now)
    )
    return {
        key
        for key, preferences, did in rows.values_list("pk", "node__preferences", "deployment__owner__did")
        if not (hours := preferences.get(GUEST_HOURS))
        or is_within_hours(hours, now)
        or not is_bound_to_hours(hours, did)
    }


def _find_scaled_down(retired: QuerySet[Allocation]) -> list[str]:
    """Return the retired instances that autoscaling has removed, as opposed to those that a new version replaces."""
    candidates = retired.filter(deployment__on_demand=True, deployment__update=None)
    keys = []
    for key, name, own_version, wanted_version in candidates.values_list(
        "pk", "name", "version", "deployment__version"
    ):
        if not (find_readable_ensemble(own_version) and find_readable_ensemble(wanted_version)):
            continue
        wanted = load_version_allocations(wanted_version).get(name)
        if (
            wanted
            and wanted.spec.autoscale
            and wanted.hash == load_version_allocations(own_version)[name].hash
        ):
            keys.append(key)
    return keys


def build_replicas_filter(allocation: Allocation) -> Q:
    """Return the filter for the instances of its deployment that belong to the same service."""
    service = allocation.parsed_spec.service
    return Q(name__in=(allocation.name, service)) | Q(spec__copy_of=service)
