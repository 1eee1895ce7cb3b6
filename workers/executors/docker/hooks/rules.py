"""Makes the request for the container of a `pre_start` hook from that of its allocation."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from docker.auth import resolve_repository_name

from deployments.ensemble.members.container import BUILD, FILES
from deployments.ensemble.members.networks import IN_NETWORKS, OWN
from deployments.ensemble.members.starting import Hook
from deployments.ensemble.secrets import LOGIN
from deployments.image.rules import Ran
from workers.executors.base import ExecutionRequest
from workers.executors.docker.rules.container import PASSING

# As in Compose, a hook gets neither the user, the entrypoint and the directory of its service, nor its further rights.
SHARED: Final = ("image", "platform", "pull_policy", LOGIN, FILES, "network_mode", "links", "pids_limit")


def execution_of(execution_id: str, hook: str) -> str:
    """Return the id from which the container of a hook has its name."""
    return f"{execution_id}-{hook}"


def request_for(request: ExecutionRequest, hook: Hook) -> ExecutionRequest:
    """Return the request with the allocation's limits, volumes, networks and variables, but none of its names."""
    params = {key: request.params[key] for key in SHARED if key in request.params}
    variables = (*(request.params.get("environment") or ()), *hook.environment)
    params |= {
        "cmd": list(hook.cmd),
        "environment": list({entry.partition("=")[0]: entry for entry in variables}.values()),
        "user": hook.user,
        "working_directory": hook.working_directory,
        "privileged": hook.privileged,
        "init": False,
    }
    if networks := request.params.get(IN_NETWORKS):
        params[IN_NETWORKS] = [{key: one[key] for key in one if key not in OWN} for one in networks]
    if hook.image:
        if BUILD in request.params or _registry(hook.image) != _registry(str(params.get("image"))):
            params.pop(LOGIN, None)  # the password must not go to another registry
        params["image"] = hook.image
        request = replace(request, image=Ran(), image_id="")
    mounted = {mount.destination for mount in request.mounts}
    return replace(
        request,
        execution_id=execution_of(request.execution_id, hook.name),
        allocation_id=execution_of(request.allocation_id, hook.name),
        executor=PASSING,
        params=params,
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


def _registry(image: str) -> str:
    return str(resolve_repository_name(image)[0])
