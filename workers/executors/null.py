"""The executor that runs nothing: an execution counts as running until it is stopped, or for `seconds`.

It serves tests and measurements of everything around an execution. A node has it only with DMS_NULL_EXECUTOR=1.
Executions are files below DMS_HOME, so that they outlive a worker as containers do.
"""

import json
import threading
import time
from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from capabilities.rules.atomic_files import write_atomically
from deployments.ensemble.model import AllocationType
from deployments.worker_interfaces import ExecCommand, Terminal
from workers.executors.base import (
    Availability,
    Cause,
    Execution,
    ExecutionState,
    ExecutionStats,
    ExecutorError,
)
from workers.executors.defaults import BaseExecutor
from workers.executors.order import ExecutionRequest

POLL_S = 0.5


class NullExecutor(BaseExecutor):
    """Implements `workers.executors.base.Executor` without running anything."""

    name = "null"

    def __init__(self, node_did: str, home: Path) -> None:
        self._folder = home / "null"
        self._node = node_did

    def check_availability(self) -> Availability:
        return Availability(True, "runs nothing: for tests and measurements")

    def _path(self, execution_id: str) -> Path:
        return self._folder / f"{execution_id}.json"

    def _read(self, execution_id: str) -> dict[str, Any] | None:
        try:
            body: dict[str, Any] = json.loads(self._path(execution_id).read_text())
        except OSError, ValueError:
            return None
        return body

    def _write(self, execution_id: str, body: dict[str, Any]) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        write_atomically(self._path(execution_id), json.dumps(body))

    def start(self, request: ExecutionRequest) -> Execution:
        """Write the execution's file, unless it exists."""
        if self._read(request.execution_id) is None:
            seconds = float(str(request.workload.other.get("seconds") or 0))
            if request.type == AllocationType.TASK and not seconds:
                seconds = 0.001
            self._write(
                request.execution_id,
                {
                    "allocation": request.allocation_id,
                    "deployment": request.deployment_id,
                    "started": time.time(),
                    "seconds": seconds,
                    "exit_code": int(str(request.workload.other.get("exit_code") or 0)),
                },
            )
        return self.inspect(request.execution_id)

    def inspect(self, execution_id: str) -> Execution:
        """Return the execution; it has exited once its `seconds` are over or it was stopped."""
        body = self._read(execution_id)
        if body is None:
            return Execution(execution_id, "", "", ExecutionState.GONE)
        began, seconds, code = body["started"], body["seconds"], body["exit_code"]
        ended = body.get("ended") or (began + seconds if seconds and time.time() >= began + seconds else None)
        cause = None
        if ended is not None:
            usual = Cause.EXIT_CODE if code else Cause.COMPLETED
            cause = Cause(body["cause"]) if "cause" in body else usual
        return Execution(
            execution_id,
            body["allocation"],
            body["deployment"],
            ExecutionState.RUNNING if ended is None else ExecutionState.EXITED,
            cause=cause,
            exit_code=None if ended is None else code,
            detail=body.get("detail", ""),
            started_at=datetime.fromtimestamp(began, UTC),
            ended_at=None if ended is None else datetime.fromtimestamp(ended, UTC),
        )

    def list_executions(self, node_did: str) -> list[Execution]:
        """Return all executions below this home, whatever the node."""
        executions = [self.inspect(path.stem) for path in self._folder.glob("*.json")]
        return [execution for execution in executions if execution.state != ExecutionState.GONE]

    def stop(self, execution_id: str, grace_s: float) -> Execution:
        """Write down that the execution has ended."""
        self.kill(execution_id, Cause.STOPPED, "")
        return self.inspect(execution_id)

    def remove(self, execution_id: str) -> None:
        self._path(execution_id).unlink(missing_ok=True)

    def read_stats(self, execution_ids: Iterable[str]) -> dict[str, ExecutionStats]:
        """Return zeros for each execution that counts as running."""
        now = time.monotonic_ns()
        running = [key for key in execution_ids if self.inspect(key).state == ExecutionState.RUNNING]
        return {key: ExecutionStats(read_ns=now, cpu_ns=0) for key in running}

    def open_terminal(self, execution_id: str, command: ExecCommand) -> Terminal:
        raise ExecutorError(Cause.START_FAILED, "the executor null runs nothing")

    def kill(self, execution_id: str, cause: Cause, detail: str) -> None:
        """Write down that the execution has ended, and why."""
        body = self._read(execution_id)
        if body is not None and "ended" not in body:
            self._write(
                execution_id, body | {"ended": time.time(), "cause": cause, "detail": detail, "exit_code": 0}
            )

    def watch(self, node_did: str, ended: Callable[[str], None], stop: threading.Event) -> None:
        """Look at all executions every `POLL_S` and report each one that has ended."""
        reported: set[str] = set()
        while not stop.wait(POLL_S):
            exited = {
                row.execution_id
                for row in self.list_executions(node_did)
                if row.state == ExecutionState.EXITED
            }
            for key in sorted(exited - reported):
                ended(key)
            reported = exited
