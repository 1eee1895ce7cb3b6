"""Behaviors that start, stop and list single containers. Each container is a deployment."""

from __future__ import annotations

from deployments import gate
from deployments.behaviors import deployment_shutdown
from deployments.engine.wishes import allocation_stop_ask
from deployments.given import read_given
from deployments.lifecycle.container.messages import (
    ContainerListRequest,
    ContainerListResponse,
    ContainerStartRequest,
    ContainerStartResponse,
    ContainerStopRequest,
    ContainerStopResponse,
)
from deployments.lifecycle.container.rules import allocation_id, name_for, started_alone, tree
from deployments.lifecycle.container.selectors import external_item, external_rows, find, own_item, own_rows
from deployments.messages import ShutdownRequest
from deployments.rules.sharing import Level
from deployments.selectors import demand_on
from deployments.submit import deployment_submit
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
    name = request.name or name_for(request.image, request.cmd)
    resources = request.resources
    ensemble = tree(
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
    given = read_given(ensemble)
    gate.ask(
        gate.Work(owner=call.invoker, node=call.node, ensemble=given.parsed.required()), agreed=request.agreed
    )
    deployment = deployment_submit(
        owner=call.invoker, node=call.node, ensemble=given, now=call.now, deadline_s=request.deadline_s
    )
    return ContainerStartResponse(
        ok=True, ensemble_id=deployment.pk, allocation_id=allocation_id(deployment.pk, name), name=name
    )


@behavior(
    "/dms/node/container/stop",
    request=ContainerStopRequest,
    response=ContainerStopResponse,
    changes=True,
    audit="stop the container {ExecutionID}",
    share=Level.MANAGE,
)
def container_stop(call: Call, request: ContainerStopRequest) -> ContainerStopResponse:
    """Stop a container that this node started. The request for an external container is refused."""
    allocation = find(call, request.execution_id, request.execution_type)
    demand_on(call.invoker, allocation.deployment, call.path)
    alone = started_alone(allocation.deployment.metadata) or allocation.deployment.allocations.count() == 1
    if alone:
        deployment_shutdown(call, ShutdownRequest(id=allocation.deployment_id))
    else:
        allocation_stop_ask(allocation, actor=call.invoker.did, name=call.invoker.name)
    return ContainerStopResponse(
        ok=True, ensemble_id=allocation.deployment_id, allocation_id=allocation.public_id
    )


@behavior("/dms/node/container/list", request=ContainerListRequest, response=ContainerListResponse)
def container_list(call: Call, request: ContainerListRequest) -> ContainerListResponse:
    """List the containers and sandboxes on this node. Administrators also see those of others, and external ones."""
    own = own_rows(call, request.execution_type)
    page = own[request.offset : request.offset + request.limit]
    items = [own_item(row) for row in page]
    if not request.own and not request.offset:
        items += [external_item(row) for row in external_rows(call, request.execution_type)]
    return ContainerListResponse(ok=True, containers=items, total=own.count())
