"""The containers of a node: those of deployments that the caller may see, and external ones."""

from django.db.models import Q, QuerySet

from capabilities.people.naming import filter_by_owned_name
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments.containers.messages import ContainerItem
from deployments.models import Allocation
from deployments.rules import states
from deployments.selectors import allocations_visible_to, build_instance_id_filter, visible_to
from deployments.worker_interfaces import WORKER_INTERFACES
from node.actors.registry import Call
from node.models import ForeignContainer
from node.selectors import external_containers_visible_to

ID_MIN = 12  # the length of the engine's short ids
SHOWN = 5


def list_managed_containers(call: Call, executor: str = "") -> QuerySet[Allocation]:
    """Return the allocations that have a container on the node now, newest first."""
    rows = allocations_visible_to(call.invoker).filter(node=call.node)
    rows = rows.exclude(status__in=states.ALLOCATION_TERMINAL).exclude(execution_id="")
    if executor:
        rows = rows.filter(executor=executor)
    return rows.select_related("deployment", "owner", "node__identity").order_by("-created_at", "pk")


def list_external_containers(call: Call, executor: str = "") -> QuerySet[ForeignContainer]:
    """Return the external containers on the node that the caller may see."""
    rows = external_containers_visible_to(call.invoker).filter(node=call.node).order_by("name", "pk")
    return rows.filter(executor=executor) if executor else rows


def serialize_managed_container(row: Allocation) -> ContainerItem:
    """Return the item of the response for a container that the node started."""
    granted = row.resources
    workload = row.workload
    return ContainerItem(
        execution_id=row.execution_id,
        container_name=resolve_container_name(row),
        name=str(row),
        running=row.status == Allocation.Status.RUNNING,
        state=row.status,
        execution_type=row.executor,
        image=workload.image,
        ensemble_id=row.deployment_id,
        deployment=row.deployment.name,
        allocation_id=row.public_id,
        owner=row.owner.did,
        ports=row.ports,
        since=row.started_at.isoformat() if row.started_at else None,
        cpu_limit=granted.cpu_centicores / 100,
        ram_limit_bytes=granted.ram_bytes,
    )


def serialize_external_container(row: ForeignContainer) -> ContainerItem:
    """Return the item of the response for an external container, marked as read-only."""
    return ContainerItem(
        execution_id=row.container_id,
        container_name=row.name,
        name=row.name,
        running=row.state == "running",
        state=row.state,
        execution_type=row.executor,
        image=row.image,
        since=row.since.isoformat() if row.since else None,
        cpu_limit=None if row.cpu_limit_centicores is None else row.cpu_limit_centicores / 100,
        ram_limit_bytes=row.ram_limit_bytes,
        ram_used_bytes=row.ram_used_bytes,
        read_only=True,
    )


def resolve_container_name(row: Allocation) -> str:
    """Return the name of the allocation's container on the engine, or its execution id without an engine."""
    name = WORKER_INTERFACES.container_name
    return name(row.executor, row.node.identity.did, row.execution_id) if name else row.execution_id


def get_running_container(call: Call, key: str, executor: str = "") -> Allocation:
    """Return the node's own running container with this id or name.

    Otherwise raises Refusal, which says whether the container is external, has ended, or does not exist.
    """
    rows = list_managed_containers(call, executor)
    matches = [row for row in rows if key in (row.public_id, row.execution_id, resolve_container_name(row))]
    if not matches:
        # A name of the caller's own means nobody else's container, also after its end.
        own = Q(name=key) | Q(allocations__in=Allocation.objects.filter(_build_name_filter(key)))
        if visible_to(call.invoker).filter(own, owner=call.invoker).exists():
            rows = rows.filter(owner=call.invoker)
        matches = list(
            filter_by_owned_name(rows, call.invoker, key, what="containers", name_filter=_build_name_filter)[
                : SHOWN + 1
            ]
        )
    if len(matches) > 1:
        ids = ", ".join(row.execution_id for row in matches[:SHOWN])
        raise Refusal(
            "ambiguous",
            f"more than one container is called {key}",
            status=409,
            hint=f"name it by its execution id: {ids}{', ...' if len(matches) > SHOWN else ''}",
        )
    if matches:
        return matches[0]
    _require_not_external(call, key)
    _require_not_ended(call, key)
    refusal = not_found("container", key)
    refusal.hint = f"{DMS} actor cmd /dms/node/container/list shows what runs here"
    raise refusal


def _build_name_filter(key: str) -> Q:
    """Return the filter for allocations with this name, as `node.allocation` too, or in a deployment with it."""
    node, _, name = key.partition(".")
    return Q(name=key) | Q(deployment__name=key) | Q(ensemble_node=node, name=name)


def _require_not_external(call: Call, key: str) -> None:
    by_id = Q(container_id__startswith=key) if len(key) >= ID_MIN else Q(pk=None)
    row = list_external_containers(call).filter(Q(name=key) | by_id).first()
    if row is not None:
        raise Refusal(
            "foreign_container",
            f"{row.name} is an external container: this machine did not start it and cannot stop it",
            status=409,
            hint=f"whoever started it can stop it on the machine itself: {row.executor} stop {row.name}",
        )


def _require_not_ended(call: Call, key: str) -> None:
    ended = allocations_visible_to(call.invoker).filter(node=call.node, status__in=states.ALLOCATION_TERMINAL)
    row = ended.filter(build_instance_id_filter(key) | Q(execution_id=key)).first()
    if row is not None:
        raise Refusal(
            "container_not_running",
            f"{row.name} does not run: it is {row.status}",
            status=409,
            hint="there is nothing to stop",
        )
