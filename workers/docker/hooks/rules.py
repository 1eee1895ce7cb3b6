"""Makes the request for the container of a `pre_start` hook from that of its allocation."""

from dataclasses import replace

from docker.auth import resolve_repository_name

from deployments.ensemble.workload.hooks import PreStartHook
from deployments.ensemble.workload.model import Workload
from deployments.rules.images import PinnedImage
from workers.docker.rules.container import HELPER_EXECUTOR
from workers.executors.order import ExecutionRequest


def format_hook_execution_id(execution_id: str, hook: str) -> str:
    """Return the id from which the container of a hook has its name."""
    return f"{execution_id}-{hook}"


def build_hook_request(request: ExecutionRequest, hook: PreStartHook) -> ExecutionRequest:
    """Return the request with the allocation's limits, volumes, networks and variables, but none of its names."""
    service = request.workload
    variables = {entry.partition("=")[0]: entry for entry in (*service.environment, *hook.environment)}
    # The password must not go to another registry.
    elsewhere = hook.image and (
        service.build or _parse_registry(hook.image) != _parse_registry(service.image)
    )
    # As in Compose, a hook gets neither the user, the entrypoint and the directory of its service, nor its rights.
    workload = Workload(
        image=hook.image or service.image,
        platform=service.platform,
        pull_policy=service.pull_policy,
        registry_login=None if elsewhere else service.registry_login,
        files=service.files,
        network_mode=service.network_mode,
        in_networks=tuple(entry.without_aliases_and_address for entry in service.in_networks),
        links=service.links,
        pids_limit=service.pids_limit,
        cmd=hook.cmd,
        environment=tuple(variables.values()),
        user=hook.user,
        working_directory=hook.working_directory,
        privileged=hook.privileged,
        init=False,
    )
    if hook.image:
        request = replace(request, image=PinnedImage(), image_id="")
    mounted = {mount.destination for mount in request.mounts}
    return replace(
        request,
        execution_id=format_hook_execution_id(request.execution_id, hook.name),
        allocation_id=format_hook_execution_id(request.allocation_id, hook.name),
        executor=HELPER_EXECUTOR,
        workload=workload,
        stop_timeout_s=None,
        gpus=(),
        ports=(),
        # The launch of the allocation's own container has filled the volumes.
        mounts=tuple(replace(mount, new=False) for mount in request.mounts),
        merges=(),
        copies=tuple(copy for copy in request.copies if copy[0] not in mounted),
        scripts=(),
        dns_name="",
        naming=None,
    )


def _parse_registry(image: str) -> str:
    return str(resolve_repository_name(image)[0])
