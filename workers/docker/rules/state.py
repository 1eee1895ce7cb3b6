"""Reads the state of an execution from its container's document, and explains why it ended or could not start."""

import json
import posixpath
import re
import shlex
import signal
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Final

from capabilities.rules.variables import parse_variables
from node.machines.rules.quantities import format_byte_size
from workers.docker.job_init.program import DEFAULT_PATH, ELF_MAGIC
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

HEAD_BYTES: Final = 256  # the kernel reads no more of a script's first line
PATH_FOLDERS_MAX: Final = 32
ELF_MACHINES: Final = {3: "x86", 21: "ppc64", 22: "s390x", 40: "arm", 62: "amd64", 183: "arm64", 243: "riscv"}
SHELL_BUILTINS: Final = frozenset({"cd", "source", ".", "export", "exec", "set", "for", "if", "while"})
WINDOWS_LINE_ENDINGS: Final = (
    "the script has Windows line endings (CRLF): save it with LF, or run dos2unix on it"
)
_EXEC_FAILED: Final = re.compile(r"exec (?P<program>.+) failed: (?P<error>[^:]+)$")
_ENV_FAILED: Final = re.compile(r"(?:/usr)?(?:/bin/)?env: ")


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


@dataclass(frozen=True, slots=True)
class FileHead:
    """The permissions and the first bytes of a file in a container."""

    mode: int
    content: bytes = b""
    is_folder: bool = False

    @property
    def has_crlf_shebang(self) -> bool:
        """Whether it is a script whose interpreter's name ends with a carriage return."""
        return self.content.startswith(b"#!") and self.content.partition(b"\n")[0].endswith(b"\r")


# Takes a path that may be relative to the working directory, and returns None if nothing is there.
ReadHead = Callable[[str], FileHead | None]


def explain_exec_failure(message: str, document: Container, read_head: ReadHead) -> str:
    """Return the cause behind an init's message "exec PROGRAM failed: ERROR", or an empty text if it is unknown."""
    failure = _EXEC_FAILED.search(message)
    if failure is None:
        return ""
    program, error = failure["program"], failure["error"]
    is_not_found = error.startswith("No such file")
    file = _find_program(program, document, read_head)
    if file is None:
        return _explain_missing_program(program, document, read_head) if is_not_found else ""
    if file.is_folder:
        return "it is a folder"
    if not file.mode & 0o111:
        return "the file is not executable: run chmod +x on it, or put its interpreter before it, such as sh or python"
    if file.has_crlf_shebang:
        return WINDOWS_LINE_ENDINGS
    if file.content.startswith(b"#!") and is_not_found:
        interpreter = next(iter(file.content[2:].partition(b"\n")[0].decode(errors="replace").split()), "")
        if interpreter and read_head(interpreter) is None:
            return f"the script's first line names the interpreter {interpreter!r}, which the image does not have"
    if file.content.startswith(ELF_MAGIC):
        if is_not_found:
            return "the program is there, but the image lacks its loader: it was built for another C library"
        if error.startswith("Exec format"):
            machine = ELF_MACHINES.get(int.from_bytes(file.content[18:20], "little"), "an unknown processor")
            return f"the program was built for {machine}, and this machine cannot run it"
    return ""


def is_env_failure_from_crlf(last_error: str, program: str, document: Container, read_head: ReadHead) -> bool:
    """Say whether `#!/usr/bin/env NAME` has failed on a carriage return. Then `env` reports it, and not the init."""
    if not (program and _ENV_FAILED.match(last_error)):
        return False
    file = _find_program(program, document, read_head)
    return file is not None and file.has_crlf_shebang


def _find_program(program: str, document: Container, read_head: ReadHead) -> FileHead | None:
    if "/" in program:
        return read_head(program)
    environment = parse_variables(document["Config"].get("Env") or ())
    folders = environment.get("PATH", DEFAULT_PATH.decode()).split(":")[:PATH_FOLDERS_MAX]
    return next(filter(None, (read_head(posixpath.join(folder, program)) for folder in folders)), None)


def _explain_missing_program(program: str, document: Container, read_head: ReadHead) -> str:
    if re.search(r"[\s&|;<>]", program):
        return f"the whole text was taken as the name of a program: write sh -c {shlex.quote(program)}"
    if program in SHELL_BUILTINS:
        return f"only a shell knows {program}: write sh -c 'COMMAND'"
    if re.match(r"\w+=", program):
        return "only a shell sets a variable before a command: use --env"
    if "/" in program:
        if program.startswith("/"):
            return "the container has no such file"
        return f"the working directory {document['Config'].get('WorkingDir') or '/'} has no such file"
    if read_head(program) is not None:
        return f"it is in the working directory, which is not in PATH: write ./{program}"
    return "the image has no such program in its PATH"
