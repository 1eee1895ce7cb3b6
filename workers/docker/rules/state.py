"""Reads the state of an execution, and why it ended, from the engine's document of its container."""

import json
import re
import signal
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from node.machines.rules.quantities import format_byte_size
from workers.docker.rules.documents import AnyContainer, Container, ListedContainer
from workers.executors.base import HEALTHCHECK, LABEL, NOTES, Cause, Execution, ExecutionState

KILLED_CODE = 128 + signal.SIGKILL
NOT_STARTED_CODES = (126, 127)
# The init program of Podman ends with this code whatever kept it from running the command.
CATATONIT_CODE = 1
INIT_FAILED = re.compile(
    r"\[FATAL (?:tini|dms-init)[^]]*\](?P<text>.*)|ERROR \(catatonit:\d+\): failed to exec pid1: (?P<why>.*)"
)
# Each layer of the container runtime puts a "failed" of its own before the error.
_RUNTIME_PREFIX = re.compile(
    r"(?:failed to create (?:shim task|shim|task for container)|(?:OCI runtime|runc) create failed): "
)
# The runtimes' words for a program, user, folder, mount, device or sysctl that the container cannot have. The status
# of a failed start does not tell: Podman's is always 500, and Docker's is 400 whichever file it misses.
_WORKLOAD_FAULT = re.compile(
    r'exec: "|executable file|[Uu]nable to find (?:user|group)|chdir to|sysctl'
    r"|error mounting .* not a directory|error gathering device information"
)
# A workload that runs out of memory first stops answering. Its health check may end it before the kernel does.
MEMORY_BEFORE_UNHEALTHY = timedelta(seconds=5)
STATES = {
    "created": ExecutionState.STARTING,
    "running": ExecutionState.RUNNING,
    "paused": ExecutionState.RUNNING,
    "restarting": ExecutionState.RUNNING,
    "removing": ExecutionState.EXITED,
    "exited": ExecutionState.EXITED,
    "dead": ExecutionState.EXITED,
}


def parse_engine_time(text: str) -> datetime | None:
    """Return the engine's time stamp (with nanoseconds) as a time, or None for the engine's zero time."""
    match = re.fullmatch(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(\.\d+)?(Z|[+-]\d\d:\d\d)", text)
    if match is None or text.startswith("0001"):
        return None
    zone = "+00:00" if match[3] == "Z" else match[3]
    return datetime.fromisoformat(f"{match[1]}{(match[2] or '.0')[:7]:0<7}{zone}").astimezone(UTC)


def get_addresses_by_network(document: AnyContainer) -> dict[str, str]:
    """Return the container's addresses by the names of its networks. The engine's lists and inspections hold them."""
    networks = (document.get("NetworkSettings") or {}).get("Networks") or {}
    return {
        name: str(endpoint["IPAddress"]) for name, endpoint in networks.items() if endpoint.get("IPAddress")
    }


def get_primary_address(document: AnyContainer) -> str:
    """Return the container's address in the network in which it was created, or else in any."""
    by_network = get_addresses_by_network(document)
    return by_network.get((document.get("HostConfig") or {}).get("NetworkMode", "")) or next(
        iter(by_network.values()), ""
    )


def list_exposed_ports(document: Container) -> tuple[int, ...]:
    """Return the TCP ports that the image or the container's configuration names."""
    port_specs = (document.get("Config") or {}).get("ExposedPorts") or {}
    ports = [
        port for port, _, protocol in (str(name).partition("/") for name in port_specs) if protocol == "tcp"
    ]
    return tuple(sorted(int(port) for port in ports if port.isdecimal()))


def get_allocation_type(document: Container) -> str:
    """Return service or task, or an empty text for a container of an earlier release."""
    labels = (document.get("Config") or {}).get("Labels") or {}
    return str(labels.get(f"{LABEL}.type", ""))


def parse_listed_container(document: ListedContainer, execution_id: str) -> Execution:
    """Return the execution of a container in the engine's list, which has neither times nor causes."""
    labels = document.get("Labels") or {}
    return Execution(
        execution_id=execution_id,
        allocation_id=str(labels.get(f"{LABEL}.allocation", "")),
        deployment_id=str(labels.get(f"{LABEL}.deployment", "")),
        state=STATES.get(str(document.get("State")), ExecutionState.EXITED),
        priv_addr=get_primary_address(document),
    )


def parse_inspected_container(
    document: Container,
    *,
    remembered: tuple[Cause, str] | None = None,
    ran_out_of_memory: bool = False,
) -> Execution:
    """Return the execution of an inspected container.

    `remembered` is the cause that this node stored when it ended the container. `ran_out_of_memory` comes from the
    engine's events, and supplements the flag in the document.
    """
    container_state = document.get("State") or {}
    labels = (document.get("Config") or {}).get("Labels") or {}
    state = STATES.get(str(container_state.get("Status", "")), ExecutionState.EXITED)
    cause, detail, code = None, "", None
    oom = bool(container_state.get("OOMKilled")) or ran_out_of_memory
    if state is ExecutionState.EXITED:
        code = int(container_state.get("ExitCode", 0))
        memory = int((document.get("HostConfig") or {}).get("Memory") or 0)
        cause, detail = remembered or classify_exit(
            code,
            oom=oom,
            error=str(container_state.get("Error") or ""),
            memory_bytes=memory,
        )
    started, finished = (
        parse_engine_time(str(container_state.get("StartedAt", ""))),
        parse_engine_time(str(container_state.get("FinishedAt", ""))),
    )
    if started and finished and finished < started:
        # The engine records the start after the process began, and a short process has ended by then.
        finished = started
    return Execution(
        execution_id=str(labels.get(f"{LABEL}.execution", "")),
        allocation_id=str(labels.get(f"{LABEL}.allocation", "")),
        deployment_id=str(labels.get(f"{LABEL}.deployment", "")),
        state=state,
        cause=cause,
        exit_code=code,
        detail=detail,
        had_oom_kill=oom and cause is Cause.EXIT_CODE,
        priv_addr=get_primary_address(document),
        pid=int(container_state.get("Pid") or 0),
        exposed=list_exposed_ports(document),
        image_check=json.loads(labels.get(HEALTHCHECK) or "null"),
        notes=tuple(str(labels.get(NOTES) or "").splitlines()),
        started_at=started,
        ended_at=finished if state is ExecutionState.EXITED else None,
    )


def classify_exit(code: int, *, oom: bool, error: str, memory_bytes: int) -> tuple[Cause, str]:
    """Return the cause of an end and a detail.

    The engine's out-of-memory flag means that some process of the container was killed for memory at some time. It
    explains the end only together with the exit code of SIGKILL.
    """
    if error and code in NOT_STARTED_CODES:
        return Cause.START_FAILED, strip_runtime_prefixes(error)
    if code == 0:
        return Cause.COMPLETED, "exit code 0"
    if code == KILLED_CODE and oom:
        return Cause.OOM_KILLED, f"killed for memory: the limit is {format_byte_size(memory_bytes)}"
    if code == KILLED_CODE:
        return Cause.KILLED, "killed (SIGKILL), but not by this machine: from outside, or with the engine"
    detail = f"exit code {code}"
    if 128 < code < 128 + signal.NSIG:
        detail += f" ({_signal_name(code - 128)})"
    if oom:
        detail += "; one of its processes was killed for memory before"
    return Cause.EXIT_CODE, detail


def strip_runtime_prefixes(error: str) -> str:
    """Return the engine's error about a start without the prefixes that only name the layers of its runtime."""
    return _RUNTIME_PREFIX.sub("", error)


def is_workload_fault(error: str) -> bool:
    """Say whether the engine's error about a start blames the container's own command or settings."""
    return _WORKLOAD_FAULT.search(error) is not None


def detect_failed_start(execution: Execution, document: Container, last_error: str) -> Execution:
    """Return the execution as `start_failed` if its last line says that the init process could not run the command.

    The container's first process is an init, so the engine sees the failure of a bad command as a normal exit.
    """
    match = INIT_FAILED.match(last_error)
    if match is None:
        return execution
    text, code = match["text"], execution.exit_code
    if reason := match["why"]:
        config = document.get("Config") or {}
        program = next(iter([*(config.get("Entrypoint") or ()), *(config.get("Cmd") or ())]), "")
        text, code = f"exec {program} failed: {reason}", 127 if reason.startswith("No such file") else 126
    detail = f"the command cannot be run: {text.strip()}"
    return replace(execution, cause=Cause.START_FAILED, detail=detail, exit_code=code)


def find_oom_window_start(execution: Execution, *, ended_by_us: bool) -> datetime | None:
    """Return the time since which an out-of-memory kill would explain this end, or None when it would not."""
    if execution.started_at is None or execution.ended_at is None:
        return None
    if execution.cause is Cause.KILLED and not ended_by_us:
        return execution.started_at
    if execution.cause is Cause.UNHEALTHY:
        return max(execution.started_at, execution.ended_at - MEMORY_BEFORE_UNHEALTHY)
    return None


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
