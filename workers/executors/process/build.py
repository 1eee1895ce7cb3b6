"""Turns a request into the document that the shim runs: checks, a private /etc, folders, limits, command line."""

import hashlib
import math
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from capabilities.config.numbers import Numbers
from capabilities.rules.variables import parse_variables
from deployments.ensemble.workload.model import Workload
from deployments.formats.paths import normalize_from_root
from deployments.rules.confinement import list_execution_violations
from node.volumes.person_keys import split_keeper_id
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.executors.process.cgroups import SandboxCgroup
from workers.executors.process.entry import STAGE
from workers.executors.process.sandbox import (
    INNER_ID,
    SHARED_SETTINGS,
    SYSTEM_FOLDERS,
    SandboxSpec,
    build_bind,
    build_sandbox_command,
    list_system_binds,
)
from workers.executors.process.state import ExecutionFolder
from workers.executors.rules import PATH, build_missing_command_error, is_below, list_program_paths

# Each owner gets an unprivileged id, far from the ids that distributions assign.
FIRST_ID: Final = 0x7000_0000
_VARIABLE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_HOSTNAME: Final = re.compile(r"[^A-Za-z0-9-]")
# The programs that build the sandbox come from some of these, and others have links that lead out of it meanwhile.
_CLOSED: Final = (*SYSTEM_FOLDERS, "/etc", "/proc", "/dev", "/sys", "/var/tmp")


def validate_sandbox_request(request: ExecutionRequest) -> None:
    """Refuse options that a sandboxed process cannot have. ExecutorError names all of them at once."""
    forbidden = list_execution_violations(
        request.workload.document(), (), request.allowances, path=f"allocations.{request.allocation_id}"
    )
    if forbidden:
        detail = "; ".join(f"{reason.path}: {reason.message}" for reason in forbidden)
        raise ExecutorError(Cause.CONFINEMENT, f"{detail}. {forbidden[0].hint}")
    problems = []
    if request.ports:
        problems.append(
            "a sandboxed process has no network, so it cannot have ports: use the docker executor"
        )
    if request.gpus:
        problems.append("a sandboxed process cannot have GPUs: use the docker executor")
    if request.workload.image:
        problems.append(
            "a sandboxed process uses the machine's own programs, not an image: use the docker executor"
        )
    if request.workload.user not in ("", "nobody", str(INNER_ID)):
        problems.append("a sandboxed process runs as nobody: leave `user` out")
    if not build_workload_command(request.workload):
        problems.append("no command: give `cmd` as a list, such as [sh, -c, 'echo hello']")
    if request.ram_bytes <= 0 or request.cpu_centicores <= 0:
        problems.append("a sandboxed process needs limits for memory and CPU")
    problems += _describe_mount_problems([normalize_from_root(mount.destination) for mount in request.mounts])
    build_workload_environment(request.workload)
    if problems:
        raise ExecutorError(Cause.START_FAILED, "; ".join(problems))


def _describe_mount_problems(destinations: Sequence[str]) -> Iterator[str]:
    """Yield why folders cannot be mount points. While mounts are made, a link in a volume can lead to the host."""
    for index, folder in enumerate(destinations):
        hides_system = any(is_below(system_folder, [folder]) for system_folder in SYSTEM_FOLDERS)
        if hides_system or folder == "/run" or is_below(folder, _CLOSED):
            yield f"nothing can be mounted at {folder!r} in a sandbox: use a folder such as /data"
        elif is_below(folder, [*destinations[:index], *destinations[index + 1 :]]):
            yield f"{folder!r} lies in another mount, which a sandbox does not allow: mount them side by side"


def _build_system_path() -> str:
    """Return the PATH of the programs that build the sandbox. A volume could hide any folder but the system's."""
    folders = map(os.path.realpath, (*os.get_exec_path(), *PATH.split(":")))
    return ":".join(dict.fromkeys(folder for folder in folders if is_below(folder, SYSTEM_FOLDERS)))


def require_command(request: ExecutionRequest) -> None:
    """Raise ExecutorError if the machine has no such program, and neither a mount nor a script can bring it."""
    program, mounted = (
        build_workload_command(request.workload)[0],
        ["/proc", *(mount.destination for mount in request.mounts)],
    )
    places = list_program_paths(
        program,
        build_workload_environment(request.workload)["PATH"],
        _resolve_working_directory(request.workload),
    )
    if request.scripts or any(is_below(place, mounted) for place in places):
        return
    # The answer must not tell which files the machine has outside the sandbox.
    visible = [
        os.path.normpath(candidate)
        for candidate in places
        if is_below(candidate, (*SYSTEM_FOLDERS, *SHARED_SETTINGS))
    ]
    if not any(map(os.path.lexists, visible)):
        raise build_missing_command_error(program)


def _resolve_working_directory(workload: Workload) -> str:
    requested = workload.working_directory
    return requested if requested.startswith("/") else os.path.normpath(f"/work/{requested}")


def build_workload_command(workload: Workload) -> list[str]:
    """Return the command: `entrypoint`, then `cmd`."""
    return [*workload.entrypoint, *workload.cmd]


def build_workload_environment(workload: Workload) -> dict[str, str]:
    """Return the environment of the workload: that of the ensemble, and defaults for PATH, HOME and USER."""
    pairs = parse_variables(workload.environment)
    for name in pairs:
        if not _VARIABLE.fullmatch(name):
            detail = f"environment: {name!r} is not the name of a variable; write NAME=value"
            raise ExecutorError(Cause.START_FAILED, detail)
    return {"PATH": PATH, "HOME": "/work", "USER": "nobody", **pairs}


def compute_host_ids(owner_did: str) -> tuple[int, int] | None:
    """Return the user and group id that a worker as root gives to an owner's processes; None for other workers."""
    if os.geteuid() != 0:
        return None
    number = FIRST_ID + int.from_bytes(hashlib.sha256(owner_did.encode()).digest()[:3])
    rows = [
        [int(word) for word in line.split()] for line in Path("/proc/self/uid_map").read_text().splitlines()
    ]
    if any(inner <= number < inner + count for inner, _, count in rows):
        return number, number
    return INNER_ID, INNER_ID


def prepare_sandbox(
    folder: ExecutionFolder,
    request: ExecutionRequest,
    group: SandboxCgroup | None,
    backend: str,
    numbers: Numbers,
) -> dict[str, object]:
    """Create the folders of an execution, and return the document that its shim needs."""
    ids = compute_host_ids(
        split_keeper_id(request.owner_did)[0]
    )  # a volume may pass to another person of a site
    host = _HOSTNAME.sub("-", request.dns_name or "sandbox")[:63]
    folder.path.chmod(0o700)
    for name in ("etc", "scripts", "work", "root"):
        (folder.path / name).mkdir(exist_ok=True)
        (folder.path / name).chmod(0o755)  # the workload runs as another user
    _write_etc(folder.path / "etc", host, request.hosts)
    for index, (name, content) in enumerate(request.scripts):
        script = folder.path / "scripts" / f"{index:04}-{name.replace('/', '_')}"
        script.write_bytes(content)
        script.chmod(0o755)
    if ids:
        os.chown(folder.path / "work", *ids)
    wanted = [
        (str(folder.path / "etc"), "/etc", True),
        (str(folder.path / "scripts"), "/run/dms", True),
        (str(folder.path / "work"), "/work", False),
        *(
            (str(mount.source), normalize_from_root(mount.destination), mount.read_only)
            for mount in request.mounts
        ),
    ]
    stage = (
        [("", "root"), *((source, str(index)) for index, (source, _, _) in enumerate(wanted))] if ids else []
    )
    binds, links = list_system_binds()
    for index, (source, destination, read_only) in enumerate(wanted):
        shown = f"{STAGE}/{index}" if ids else source
        binds.append(build_bind(source, destination, shown=shown, read_only=read_only))
        if index == 0:
            binds += [build_bind(name, name) for name in SHARED_SETTINGS if Path(name).exists()]
    spec = SandboxSpec(
        hostname=host,
        binds=binds,
        links=links,
        command=build_workload_command(request.workload),
        environment=build_workload_environment(request.workload),
        directory=_resolve_working_directory(request.workload),
        root=f"{STAGE}/root" if ids else str(folder.path / "root"),
        max_processes=0 if group else numbers.sandbox_pids_max,
    )
    return {
        "ids_of": {
            "execution": request.execution_id,
            "allocation": request.allocation_id,
            "deployment": request.deployment_id,
            "node": request.node_did,
        },
        "argv": build_sandbox_command(backend, spec),
        "environment": {"PATH": _build_system_path(), "LC_ALL": "C"},
        "ids": ids,
        "stage": stage,
        **_describe_group(group),
        "cpus": [] if group and group.cpu_limited else _choose_cpus(request.cpu_centicores),
        "limits": {
            "ram_bytes": request.ram_bytes,
            "disk_bytes": request.disk_bytes,
            # With a writable volume there is no limit: an existing file there may be larger than the granted disk.
            "file_bytes": 0 if any(not mount.read_only for mount in request.mounts) else request.disk_bytes,
            "pids": numbers.sandbox_pids_max,
            "refused_forks": numbers.sandbox_refused_forks_max,
            "log_bytes": numbers.log_max_bytes,
            "check_ms": int(numbers.sandbox_check_s * 1000),
        },
    }


def _describe_group(group: SandboxCgroup | None) -> dict[str, object]:
    if group is None:
        return {
            "join": [],
            "groups": {"procs": "", "oom_events": "", "pids_events": ""},
            "group_folders": [],
            "notes": [
                "the sandbox has no control group: it may exceed its memory briefly, and use whole cores"
            ],
        }
    return {
        "join": group.procs_files,
        "groups": group.files,
        "group_folders": [str(path) for path in group.folders],
    }


def _choose_cpus(cpu_centicores: int) -> list[int]:
    """Return as many of this worker's CPUs as were granted. They bound the sandbox where no group limits CPU time."""
    own = sorted(os.sched_getaffinity(0))
    return own[: max(1, math.ceil(cpu_centicores / 100))]


def _write_etc(etc: Path, host: str, hosts: Mapping[str, str]) -> None:
    """Write the sandbox's own /etc, with empty places on which the host's shared settings are mounted."""
    lines = ["127.0.0.1 localhost", "::1 localhost", f"127.0.1.1 {host}"]
    lines += [f"{address} {name} {name}.internal" for name, address in hosts.items()]
    files = {
        "passwd": f"root:x:0:0:root:/:/bin/sh\nnobody:x:{INNER_ID}:{INNER_ID}:nobody:/work:/bin/sh\n",
        "group": f"root:x:0:\nnogroup:x:{INNER_ID}:\n",
        "hosts": "\n".join(lines) + "\n",
        "hostname": f"{host}\n",
        "nsswitch.conf": "passwd: files\ngroup: files\nhosts: files\n",
        "resolv.conf": "",
    }
    for name, text in files.items():
        (etc / name).write_text(text)
    for shared in SHARED_SETTINGS:
        place = etc / Path(shared).relative_to("/etc")
        if Path(shared).is_dir():
            place.mkdir(parents=True, exist_ok=True)
        elif Path(shared).exists():
            place.parent.mkdir(parents=True, exist_ok=True)
            place.touch()
    for path in etc.rglob("*"):
        path.chmod(0o755 if path.is_dir() else 0o644)
