"""Why containers ended: causes that this node has stored, and ends that came with a restart of the engine.

An engine that restarts without `live-restore` ends its containers as a kill would: with exit code 137 or 143, and
without the out-of-memory flag. A workload that handles SIGTERM ends with its own exit code instead, shortly before the
next engine begins. Such an end counts as caused by the engine, except for a task that exits with 0.

With `live-restore`, containers continue without their engine. If one ends meanwhile, the next engine may not know how:
it then records the time at which it looked, and exit code 255.

The engine does not report when it started. Its start time is therefore that of the process which listens on its
socket.
"""

from __future__ import annotations

import hashlib
import json
import os
import socket
import struct
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import psutil

from capabilities.config.numbers import NUMBERS
from deployments.spec.ensemble.model import AllocationType
from workers.executors.base import Cause, Execution, ExecutorError
from workers.executors.docker.engine import Engine


class Causes:
    """Stores the causes of ends that this node brings about, as one small file for each execution."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def remember(self, execution_id: str, cause: Cause, detail: str) -> bool:
        """Store the cause, unless one is stored already: the first cause of an end is the true one."""
        self._folder.mkdir(parents=True, exist_ok=True)
        path = self._path(execution_id)
        if path.exists():
            return False
        temporary = path.with_suffix(f".{os.getpid()}")
        temporary.write_text(json.dumps({"cause": cause.value, "detail": detail}))
        temporary.replace(path)
        return True

    def recall(self, execution_id: str) -> tuple[Cause, str] | None:
        """Return the stored cause and its detail, or None."""
        try:
            document = json.loads(self._path(execution_id).read_text())
            return Cause(document["cause"]), str(document["detail"])
        except (OSError, ValueError, KeyError):
            return None

    def forget(self, execution_id: str) -> None:
        self._path(execution_id).unlink(missing_ok=True)

    def _path(self, execution_id: str) -> Path:
        return self._folder / f"{hashlib.sha256(execution_id.encode()).hexdigest()[:32]}.json"


# The exit codes of SIGKILL, and of SIGTERM when the workload does not handle it.
CODES: Final = frozenset({128 + 9, 128 + 15})
UNKNOWN_CODE: Final = 255
OWN_ENDS: Final = frozenset({Cause.COMPLETED, Cause.EXIT_CODE})
ENGINES: Final = frozenset({"dockerd", "podman"})
# In a container, the machine's files are below the root of its first process.
PID_FILES: Final = (Path("/var/run/docker.pid"), Path("/proc/1/root/run/docker.pid"))


def with_engine(engine: Engine, found: Execution, kind: str) -> tuple[Cause, str] | None:
    """Return `engine_restarted` and a detail when the container ended because of a restart of its engine.

    `kind` is service, task, or empty when unknown. The answer is None, too, when the start of the engine is unknown: it
    runs on another machine, or its process is not visible. ExecutorError while the engine accepts no connections: an
    engine that shuts down may still report ends on an open connection, and only the next engine shows their reason.
    """
    if found.exit_code is None or found.started_at is None or found.ended_at is None:
        return None
    killed = found.exit_code in CODES
    if not killed and not (
        found.cause in OWN_ENDS and (kind == AllocationType.SERVICE or (kind and found.exit_code))
    ):
        return None
    began = engine_began(engine.address)
    if began is None or not between(began, found.started_at, found.ended_at):
        return None
    if found.exit_code == UNKNOWN_CODE and found.ended_at >= began:
        return (
            Cause.ENGINE_RESTARTED,
            f"engine restarted at {began:%H:%M:%S} UTC, and does not know how the container ended",
        )
    shortly = asked_to_end(began, booted(), found.ended_at, killed=killed)
    if not killed and not shortly:
        return None
    # An engine with live-restore ends no containers, but the engine before it may have run without.
    if not shortly or found.ended_at >= began:
        with engine.errors("asking the engine about itself"):
            if engine.client().info().get("LiveRestoreEnabled"):
                return None
    return Cause.ENGINE_RESTARTED, f"engine restarted at {began:%H:%M:%S} UTC, which ended the container"


def between(began: datetime, started_at: datetime, ended_at: datetime) -> bool:
    """Say whether a container started before the engine did, and ended before the engine had finished its start.

    When an engine was killed, the next one ends the containers that still run while it starts.
    """
    return started_at < began and ended_at <= began + timedelta(seconds=NUMBERS.docker_restart_s)


def asked_to_end(began: datetime, booted: datetime, ended_at: datetime, *, killed: bool) -> bool:
    """Say whether a container ended so shortly before the engine began that the previous engine must have stopped it.

    A machine that was shut down may stay off for any time, so there is no limit across a boot. The limit is longer when
    a signal ended the container: an engine on a busy machine takes minutes to shut down, and the previous engine would
    have reported a signal from elsewhere.
    """
    if ended_at < booted <= began:
        return True
    within = NUMBERS.docker_reboot_s if killed else NUMBERS.docker_stop_s
    return ended_at >= began - timedelta(seconds=within)


def booted() -> datetime:
    """Return the time at which this machine started."""
    return datetime.fromtimestamp(time.time() - time.clock_gettime(time.CLOCK_BOOTTIME), UTC)


def start_of(process: psutil.Process) -> datetime:
    """Return when a process started.

    psutil counts from a boot time in whole seconds. Its answer may therefore lie before the start of a container that
    the engine before this one has started.
    """
    return booted() + timedelta(seconds=process.create_time() - psutil.boot_time())


def engine_began(address: str) -> datetime | None:
    """Return the start time of the engine behind a unix socket, or None when its process is not visible.

    ExecutorError when nothing listens on the socket.
    """
    if not address.startswith("unix://"):
        return None
    pid = _listener(address.removeprefix("unix://"))
    try:
        process = psutil.Process(pid)
        if process.name() not in ENGINES:
            # With socket activation the service manager listens, and the engine's pid file names the engine.
            file = next((one for one in PID_FILES if one.exists()), PID_FILES[0])
            process = psutil.Process(int(file.read_text()))
        return start_of(process)
    except (psutil.Error, OSError, ValueError):
        return None


def _listener(path: str) -> int:
    """Return the pid of the process that listens on a unix socket, or 0 when it is not visible from here."""
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
        client.settimeout(NUMBERS.docker_probe_timeout_s)
        try:
            client.connect(path)
        except (ConnectionRefusedError, FileNotFoundError):
            text = f"the engine takes no connections at {path}"
            raise ExecutorError(Cause.ENGINE_UNREACHABLE, text, transient=True) from None
        size = struct.calcsize("3i")
        pid, _, _ = struct.unpack("3i", client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size))
        return int(pid)
    return 0
