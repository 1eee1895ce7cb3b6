"""Behaviors that start, stop and list single virtual machines. Each one is a deployment."""

from collections.abc import Mapping
from typing import Any

from capabilities.rules.refusal import Refusal
from deployments.containers.behaviors import container_stop
from deployments.containers.messages import ContainerStopRequest
from deployments.containers.rules import build_container_ensemble, build_single_allocation_id
from deployments.containers.selectors import list_managed_containers, serialize_managed_container
from deployments.ensemble.model import AllocationType
from deployments.images.services import VM, add_disk_image, delete_disk_image
from deployments.models import VmImage
from deployments.rules.sharing import Level
from deployments.submission import gate
from deployments.submission.services import submit_deployment
from deployments.submission.submitted_file import parse_submitted_file
from deployments.vms.messages import (
    VmImageAddRequest,
    VmImageDeleteRequest,
    VmImageDeleteResponse,
    VmImageItem,
    VmImageListRequest,
    VmImageListResponse,
    VmListRequest,
    VmListResponse,
    VmPort,
    VmStartRequest,
    VmStartResponse,
    VmStopRequest,
    VmStopResponse,
)
from node.actors.idempotency import recovers
from node.actors.registry import Call, behavior
from node.hosts.selectors import get_leader_node
from node.machines.services.ledger import IMAGES
from node.wake import enqueue_on_commit, format_node_queue


@behavior(
    "/dms/node/vm/start/custom",
    request=VmStartRequest,
    response=VmStartResponse,
    changes=True,
    audit="start a virtual machine",
)
def vm_start(call: Call, request: VmStartRequest) -> VmStartResponse:
    """Run one virtual machine: submit a deployment of one allocation, which is placed and started in the background."""
    execution = request.execution
    name = execution.job_id or VM
    ensemble = build_container_ensemble(
        name,
        executor=execution.engine.type,
        kind=AllocationType.SERVICE,
        execution=execution.engine.params,
        resources={part: _add_size_unit(fields) for part, fields in execution.resources.items()},
        ports=[_convert_port(port) for port in execution.ports],
    )
    submitted = parse_submitted_file(ensemble)
    gate.require_owner_approval(
        gate.AdmissionRequest(
            owner=call.invoker, node=call.node, ensemble=submitted.parsed.require_ensemble()
        ),
        agreed=request.agreed,
    )
    deployment = submit_deployment(owner=call.invoker, node=call.node, ensemble=submitted, now=call.now)
    return VmStartResponse(
        ensemble_id=deployment.pk, allocation_id=build_single_allocation_id(deployment.pk, name)
    )


@recovers("/dms/node/vm/start/custom")
def _recover_vm_start(request: VmStartRequest, work_id: str) -> VmStartResponse:
    name = request.execution.job_id or VM
    return VmStartResponse(ensemble_id=work_id, allocation_id=build_single_allocation_id(work_id, name))


@behavior(
    "/dms/node/vm/stop",
    request=VmStopRequest,
    response=VmStopResponse,
    changes=True,
    repeatable=True,
    audit="stop the virtual machine {ExecutionID}",
    share=Level.MANAGE,
)
def vm_stop(call: Call, request: VmStopRequest) -> VmStopResponse:
    """Press the power button of a virtual machine, and cut its power if it does not end in time."""
    container_stop(call, ContainerStopRequest(execution_id=request.execution_id, execution_type=VM))
    return VmStopResponse()


@behavior("/dms/node/vm/list", request=VmListRequest, response=VmListResponse)
def vm_list(call: Call, request: VmListRequest) -> VmListResponse:
    """List the virtual machines on this node, also those of ensembles. Administrators see those of others, too."""
    return VmListResponse(vms=[serialize_managed_container(row) for row in list_managed_containers(call, VM)])


@behavior(
    "/dms/node/vm/image/add",
    request=VmImageAddRequest,
    response=VmImageItem,
    changes=True,
    audit="add the disk image {Name}",
)
def vm_image_add(call: Call, request: VmImageAddRequest) -> VmImageItem:
    """Keep a disk image under a name of the caller. All ensembles on this site can use it."""
    if bool(request.url) == bool(request.bundle) or bool(request.url) != bool(request.checksum):
        raise Refusal("invalid_request", "give either Bundle, or URL and Checksum", status=422)
    row = add_disk_image(
        owner=call.invoker,
        name=request.name,
        url=request.url,
        checksum=request.checksum,
        bundle=request.bundle,
    )
    if request.url:
        enqueue_on_commit(IMAGES, queue=format_node_queue(get_leader_node().pk))
    return _serialize_image(row)


@behavior("/dms/node/vm/image/list", request=VmImageListRequest, response=VmImageListResponse)
def vm_image_list(call: Call, request: VmImageListRequest) -> VmImageListResponse:
    """List the disk images that the site keeps for virtual machines."""
    return VmImageListResponse(
        images=[_serialize_image(row) for row in VmImage.objects.select_related("owner")]
    )


@behavior(
    "/dms/node/vm/image/delete",
    request=VmImageDeleteRequest,
    response=VmImageDeleteResponse,
    changes=True,
    audit="delete the disk image {Name}",
)
def vm_image_delete(call: Call, request: VmImageDeleteRequest) -> VmImageDeleteResponse:
    """Delete a disk image that the caller has added. Virtual machines that use it stay."""
    return VmImageDeleteResponse(name=delete_disk_image(call.invoker, request.name).name)


def _serialize_image(row: VmImage) -> VmImageItem:
    return VmImageItem(
        name=row.name,
        owner=row.owner.did if row.owner else "",
        owner_name=str(row.owner or ""),
        url=row.url,
        checksum=row.checksum,
        bundle=row.bundle,
        size_bytes=row.size_bytes,
        state=row.state,
        progress=row.progress,
        created_at=row.created_at.isoformat(),
    )


def _add_size_unit(fields: object) -> object:
    """Return the members of a resource, with a size in bytes as a text with its unit."""
    if not isinstance(fields, Mapping):
        return fields
    converted: dict[str, Any] = dict(fields)
    if isinstance(converted.get("size"), int | float):
        converted["size"] = f"{int(converted['size'])}B"
    return converted


def _convert_port(port: VmPort) -> dict[str, Any]:
    public: int | str = f"{port.ip}:{port.host_port}" if port.ip else port.host_port
    return {"public": public, "private": port.executor_port}
