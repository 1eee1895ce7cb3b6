"""Decides which containers get the first process of jobs, and adds it to their documents."""

import signal
from pathlib import Path, PurePosixPath
from typing import Final

from capabilities.rules.variables import drop_variables, parse_variables
from deployments.ensemble.model import AllocationType
from node.machines.rules.executors import get_abilities
from workers.docker.job_init.program import (
    DEFERRED_PREFIX,
    DEFERRED_VARIABLES,
    STOP_TIMEOUT_VARIABLE,
)
from workers.docker.job_init.runtime import build_command_line
from workers.docker.rules.container import FOLDER, resolve_command_line
from workers.docker.rules.documents import Config, Container, NewContainer, NewMount
from workers.executors.base import LABEL
from workers.executors.order import ExecutionRequest

# The label of a job that cannot have the first process, so that the node has to guess whether it was interrupted.
JOB_WITHOUT_INIT: Final = f"{LABEL}.job-without-init"
MOUNT_FOLDER: Final = PurePosixPath("/", FOLDER, "init")
RUNTIME_PATH: Final = MOUNT_FOLDER / "runtime"
MARKER_PATH: Final = MOUNT_FOLDER / "marker"
# The first process needs up to 4 MiB, which a smaller job would miss.
MIN_RAM_BYTES: Final = 32 << 20
# From PyTorch 2.12 on, torchrun reads how long it waits between passing a signal on and killing its processes.
TORCHRUN_TIMEOUT_VARIABLE: Final = "TORCH_ELASTIC_SHUTDOWN_TIMEOUT"
TORCHRUN_DEFAULT_TIMEOUT_S: Final = 30


def is_job(request: ExecutionRequest) -> bool:
    """Say whether the request is for a container task outside a compose file."""
    is_container_task = request.type == AllocationType.TASK and get_abilities(request.executor).adds_job_init
    return is_container_task and not request.workload.is_from_compose_file


def list_launcher_variables(document: NewContainer, image: Config) -> list[str]:
    """Return the variables that give a job its whole stop timeout when the signal does reach its launcher."""
    timeout_s = document.get("StopTimeout", 0)
    is_chosen = TORCHRUN_TIMEOUT_VARIABLE in parse_variables([*(image.get("Env") or ()), *document["Env"]])
    if is_chosen or timeout_s <= TORCHRUN_DEFAULT_TIMEOUT_S:
        return []
    return [f"{TORCHRUN_TIMEOUT_VARIABLE}={timeout_s}"]


def can_add_job_init(document: NewContainer) -> bool:
    """Say whether a job's container has the engine's init above the first process, and enough memory for it."""
    host = document["HostConfig"]
    return host["Init"] and not host.get("PidMode") and host.get("Memory", MIN_RAM_BYTES) >= MIN_RAM_BYTES


def add_job_init(
    document: NewContainer, request: ExecutionRequest, image: Config, *, runtime: Path, marker: Path
) -> NewContainer:
    """Return the document of a container that runs the same command below the first process."""
    command = document["Entrypoint"] if request.scripts else resolve_command_line(request.workload, image)
    if not command:
        return document  # the engine refuses it with its own message
    stop_signal = parse_stop_signal(request.workload.stop_signal or image.get("StopSignal") or "")
    mounts: list[NewMount] = [
        {"Type": "bind", "Source": str(runtime), "Target": str(RUNTIME_PATH), "ReadOnly": True},
        {"Type": "bind", "Source": str(marker), "Target": str(MARKER_PATH), "ReadOnly": False},
    ]
    environment = _defer_loader_variables(document["Env"], image.get("Env") or [])
    environment = drop_variables(environment, {STOP_TIMEOUT_VARIABLE})
    if "StopTimeout" in document:
        environment.append(f"{STOP_TIMEOUT_VARIABLE}={document['StopTimeout']}")
    return document | {
        "Entrypoint": build_command_line(RUNTIME_PATH, MARKER_PATH, stop_signal),
        "Cmd": command,
        "Env": environment,
        "HostConfig": document["HostConfig"] | {"Mounts": [*document["HostConfig"]["Mounts"], *mounts]},
    }


def find_marker(container: Container) -> Path | None:
    """Return the node's file that a container has as its marker, or None if it has no first process."""
    mounts = container.get("Mounts") or ()
    return next((Path(mount["Source"]) for mount in mounts if mount["Destination"] == str(MARKER_PATH)), None)


def parse_stop_signal(text: str) -> int:
    """Return the number of a signal such as `SIGINT`, `int`, `2` or `SIGRTMIN+3`. The default is SIGTERM."""
    if text.isdecimal():
        return int(text)
    name = f"SIG{text.upper().removeprefix('SIG')}"
    numbers = {name: int(number) for name, number in signal.Signals.__members__.items()}
    for offset in range(1, signal.SIGRTMAX - signal.SIGRTMIN):
        numbers[f"SIGRTMIN+{offset}"] = signal.SIGRTMIN + offset
        numbers[f"SIGRTMAX-{offset}"] = signal.SIGRTMAX - offset
    return numbers.get(name, int(signal.SIGTERM))


def _defer_loader_variables(environment: list[str], image_environment: list[str]) -> list[str]:
    """Return the variables, in which those for the image's loader reach the command but not the first process."""
    values = parse_variables([*image_environment, *environment])
    for name in DEFERRED_VARIABLES:
        if values.get(name):
            environment = drop_variables(environment, {name})
            environment += [f"{name}=", f"{DEFERRED_PREFIX}{name}={values[name]}"]
    return environment
