"""Behaviors that start, stop and list single containers. Each container is a deployment."""

from deployments.behaviors import deployment_shutdown
from deployments.containers.messages import (
    ContainerListRequest,
    ContainerListResponse,
    ContainerStartRequest,
    ContainerStartResponse,
    ContainerStopRequest,
    ContainerStopResponse,
)
from deployments.containers.rules import (
    build_container_ensemble,
    build_single_allocation_id,
    derive_container_name,
    is_standalone_container,
)
from deployments.containers.selectors import (
    get_running_container,
    list_external_containers,
    list_managed_containers,
    serialize_external_container,
    serialize_managed_container,
)
from deployments.engine.desired_state import request_allocation_stop
from deployments.messages import ShutdownRequest
from deployments.rules.sharing import Level
from deployments.selectors import require_deployment_access
from deployments.submission import gate
from deployments.submission.services import submit_deployment
from deployments.submission.submitted_file import parse_submitted_file
from deployments.vms.lost_disks import require_disks_kept
from node.actors.idempotency import recovers
from node.actors.registry import Call, behavior


@behavior(
    "/dms/node/container/start",
    request=ContainerStartRequest,
    response=ContainerStartResponse,
    changes=True,
    audit="start the container [{Name:deployment}|{Image}]",
)
def container_start(call: Call, request: ContainerStartRequest) -> ContainerStartResponse:
    """Run one container: submit a deployment of one allocation, which is placed and started in the background."""
    name = request.name or derive_container_name(request.image, request.cmd)
    resources = request.resources
    ensemble = build_container_ensemble(
        name,
        executor=request.execution_type,
        kind=request.type,
        execution={
            "image": request.image,
            "entrypoint": request.entrypoint,
            "cmd": request.cmd,
            "environment": [f"{key}={value}" for key, value in request.env.items()],
        },
        resources={
            "cpu": {"cores": resources.cpu},
            "ram": {"size": resources.ram},
            "disk": {"size": resources.disk},
            **({"gpus": resources.gpus} if resources.gpus else {}),
        },
        ports=[port.model_dump() for port in request.ports],
    )
    submitted = parse_submitted_file(ensemble)
    gate.require_owner_approval(
        gate.AdmissionRequest(
            owner=call.invoker, node=call.node, ensemble=submitted.parsed.require_ensemble()
        ),
        agreed=request.agreed,
    )
    deployment = submit_deployment(
        owner=call.invoker, node=call.node, ensemble=submitted, now=call.now, deadline_s=request.deadline_s
    )
    return ContainerStartResponse(
        ok=True,
        ensemble_id=deployment.pk,
        allocation_id=build_single_allocation_id(deployment.pk, name),
        name=name,
    )


@recovers("/dms/node/container/start")
def _recover_container_start(request: ContainerStartRequest, work_id: str) -> ContainerStartResponse:
    name = request.name or derive_container_name(request.image, request.cmd)
    return ContainerStartResponse(
        ok=True, ensemble_id=work_id, allocation_id=build_single_allocation_id(work_id, name), name=name
    )


@behavior(
    "/dms/node/container/stop",
    request=ContainerStopRequest,
    response=ContainerStopResponse,
    changes=True,
    repeatable=True,
    audit="stop the container {ExecutionID}",
    share=Level.MANAGE,
)
def container_stop(call: Call, request: ContainerStopRequest) -> ContainerStopResponse:
    """Stop a container that this node started. The request for an external container is refused."""
    allocation = get_running_container(call, request.execution_id, request.execution_type)
    require_deployment_access(call.invoker, allocation.deployment, call.path)
    require_disks_kept(call, request.execution_id, [allocation])
    alone = (
        is_standalone_container(allocation.deployment.metadata)
        or allocation.deployment.allocations.count() == 1
    )
    if alone:
        deployment_shutdown(call, ShutdownRequest(id=allocation.deployment_id))
    else:
        request_allocation_stop(allocation, actor=call.invoker.did, name=call.invoker.name)
    return ContainerStopResponse(
        ok=True, ensemble_id=allocation.deployment_id, allocation_id=allocation.public_id
    )


@behavior("/dms/node/container/list", request=ContainerListRequest, response=ContainerListResponse)
def container_list(call: Call, request: ContainerListRequest) -> ContainerListResponse:
    """List the containers and sandboxes on this node. Administrators also see those of others, and external ones."""
    own = list_managed_containers(call, request.execution_type)
    page = own[request.offset : request.offset + request.limit]
    items = [serialize_managed_container(row) for row in page]
    if not request.own and not request.offset:
        items += [
            serialize_external_container(row)
            for row in list_external_containers(call, request.execution_type)
        ]
    return ContainerListResponse(ok=True, containers=items, total=own.count())
