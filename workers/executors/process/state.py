"""Reads and writes the folder of one execution. A new worker learns everything about the execution from it.

DMS_HOME/work/process/<node hash>/<execution>/
    request.json  the request, and how it is run         status.json  the state of the sandbox, written by its shim
    wanted.json   why the node ends the execution        lock         held while the sandbox is being made
    stdout.log[.0,.1] stderr.log[.0,.1]                  etc/ scripts/ work/ root/
"""

import hashlib
import json
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from capabilities.rules.file_locks import acquire_lock
from workers.executors.base import Cause, Execution, ExecutionState, ExecutorError
from workers.executors.process.shim import (
    list_sandbox_pids,
    read_boot_id,
    read_json,
    read_start_ticks,
    write_json,
)
from workers.uploads.removal import remove_folder

NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")


def hash_node_did(node_did: str) -> str:
    """Return the name of a node's folder and control group."""
    return hashlib.sha256(node_did.encode()).hexdigest()[:16]


@dataclass(frozen=True, slots=True)
class ExecutionFolder:
    """The folder of one execution."""

    path: Path

    @classmethod
    def from_id(cls, root: Path, execution_id: str) -> ExecutionFolder:
        """Return the folder of an execution. ExecutorError when its id is not a plain name."""
        if not NAME.fullmatch(execution_id):
            detail = f"the execution id {execution_id!r} may only hold letters, digits, '.', '_' and '-'"
            raise ExecutorError(Cause.START_FAILED, detail)
        return cls(root / execution_id)

    @property
    def request(self) -> dict[str, Any]:
        """Return the request, which is empty when it was never written."""
        return read_json(str(self.path / "request.json"))

    @property
    def status(self) -> dict[str, Any]:
        """Return the shim's last status, which is empty when the shim has not started."""
        return read_json(str(self.path / "status.json"))

    @property
    def exists(self) -> bool:
        """Say whether the execution exists."""
        return self.path.is_dir()

    def write(self, name: str, document: dict[str, object]) -> None:
        """Write one of the documents atomically."""
        write_json(str(self.path / name), document)

    def measure_log_bytes(self) -> int:
        """Return the size of the current log files."""
        size = 0
        for log in self.path.glob("*.log"):
            with suppress(FileNotFoundError):  # it is being rotated
                size += log.stat().st_size
        return size

    def list_pids(self) -> list[int]:
        """Return the processes of the sandbox."""
        return list_sandbox_pids(self.request.get("groups", {}), self.status)

    def store_cause(self, cause: Cause, detail: str) -> bool:
        """Store why the node ends the execution. Only the first cause is stored; return whether this is the one."""
        try:
            handle = os.open(self.path / "wanted.json.new", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        except FileExistsError, FileNotFoundError:
            return False
        with os.fdopen(handle, "w") as file:
            json.dump({"cause": cause.value, "detail": detail}, file)
        os.link(self.path / "wanted.json.new", self.path / "wanted.json")
        return True

    @contextmanager
    def hold_lock(self, *, wait: bool = True) -> Iterator[bool]:
        """Hold the execution's lock. Without `wait`, yield False when another process holds it."""
        handle = os.open(self.path / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            yield acquire_lock(handle, wait=wait)
        finally:
            os.close(handle)

    def remove(self) -> None:
        """Remove the folder with everything that the workload wrote, whatever its permissions."""
        # The request must outlast the workload's files: without it, nobody resumes an interrupted removal.
        for folder in self.path.glob("*/"):
            remove_folder(folder)
        remove_folder(self.path)


def is_shim_alive(status: dict[str, Any]) -> bool:
    """Say whether the process that wrote `status` still runs, by its boot, pid and start time."""
    return (
        bool(status)
        and status.get("boot_id") == read_boot_id()
        and status.get("ticks") == read_start_ticks(int(status["pid"]))
    )


def parse_execution(request: dict[str, Any], status: dict[str, Any]) -> Execution:
    """Return the `Execution` that the documents of a folder describe."""
    ids = request.get("ids_of", {})
    state = ExecutionState(status.get("state", "starting"))
    return Execution(
        execution_id=ids.get("execution", ""),
        allocation_id=ids.get("allocation", ""),
        deployment_id=ids.get("deployment", ""),
        state=state,
        cause=Cause(status["cause"]) if "cause" in status else None,
        exit_code=status.get("exit_code"),
        detail=status.get("detail", ""),
        notes=tuple(request.get("notes", ())),
        started_at=_to_datetime(status.get("started_at")),
        ended_at=_to_datetime(status.get("ended_at")),
    )


def _to_datetime(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC)
