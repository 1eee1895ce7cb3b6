"""Changes the limits of processor time and memory of a container that exists.

The engine prepares a container with the container's own fraction of the processor. With 0.05 cores that takes a second.
So most containers start with a whole core, and get their limit afterwards.
"""

import json
from collections.abc import Mapping

from docker.errors import APIError

from capabilities.config.numbers import NUMBERS
from workers.docker.engine import Engine, describe_api_error
from workers.docker.rules.documents import Container, HostConfig
from workers.executors.order import ExecutionRequest

STARTING_NANO_CPUS = 1_000_000_000
PERIOD_US = 100_000
CHANGEABLE = ("NanoCpus", "CpuShares", "Memory", "MemorySwap", "MemoryReservation")
RUNC = ("runc", "io.containerd.runc.v2")
# How the engine and its runtime say that there is nothing left to limit.
HAS_ENDED = ("stopped container", "container not running")


def can_limit_after_start(engine: Engine, request: ExecutionRequest) -> bool:
    """Say whether the container may get its limit after its start.

    An update writes the rules for devices again, without those that a hook or another runtime has added. The container
    would lose its GPU that way. The name of a device may stand for such hooks, too.
    """
    plain = not request.gpus and not request.workload.devices
    return plain and not engine.traits.podman and next(iter(engine.runtimes), "") in RUNC


def sync_container_limits(engine: Engine, container: Container, wanted: HostConfig) -> None:
    """Give an inspected container that does not run the limits in the HostConfig `wanted`."""
    limits = {key: value for key, value in wanted.items() if key in CHANGEABLE and isinstance(value, int)}
    if not engine.traits.can_update_limits or all(
        container["HostConfig"].get(key) == limits[key] for key in limits
    ):
        return
    if engine.traits.podman and "NanoCpus" in limits:  # which it ignores in an update
        limits |= {"CpuPeriod": PERIOD_US, "CpuQuota": limits.pop("NanoCpus") * PERIOD_US // 1_000_000_000}
    update_container_limits(engine, str(container["Id"]), limits)


def update_container_limits(engine: Engine, container: str, limits: Mapping[str, int]) -> None:
    """Set limits of a container. Harmless when it has just ended."""
    with engine.translate_errors("setting its limits"):
        try:
            engine.open_stream(
                "POST",
                f"/containers/{container}/update",
                params={},
                headers={"Content-Type": "application/json"},
                data=json.dumps(limits).encode(),
                read_timeout_s=NUMBERS.docker_timeout_s,
            ).close()
        except APIError as error:
            # A short task may have ended already, even if the engine has not noted that yet.
            if any(mark in describe_api_error(error) for mark in HAS_ENDED):
                return
            if engine.client().inspect_container(container)["State"].get("Running"):
                raise
