"""An executor as another package would write it. It runs a command on the machine, without any confinement.

The command gets its first public port in the variable PORT, and listens there on the loopback.
"""

import json
import socket
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from node.machines.rules.executors import ExecutorAbilities
from workers.executors.base import Availability, Cause, Execution, ExecutionState
from workers.executors.defaults import BaseExecutor
from workers.executors.order import ExecutionRequest

LOOPBACK = "127.0.0.1"


class PlainExecutor(BaseExecutor):
    """Keeps one file for each execution, because several processes of a site ask for it."""

    name = "plain"
    abilities = ExecutorAbilities(execution_syntax="process", runs_command=True, accepts_connections=True)

    def __init__(self, node_did: str, home: Path) -> None:
        self._folder = home / "plain"
        self._folder.mkdir(exist_ok=True)

    def _read_record(self, execution_id: str) -> dict[str, Any]:
        with suppress(FileNotFoundError):
            return dict(json.loads((self._folder / f"{execution_id}.json").read_text()))
        return {}

    def _write_record(self, execution_id: str, record: dict[str, Any]) -> None:
        draft = self._folder / f"{execution_id}.new"
        draft.write_text(json.dumps(record))
        draft.replace(draft.with_suffix(".json"))

    def check_availability(self) -> Availability:
        return Availability(True)

    def start(self, request: ExecutionRequest) -> Execution:
        if not self._read_record(request.execution_id):
            port = request.ports[0].public
            process = subprocess.Popen(request.workload.cmd, env={"PORT": str(port)}, start_new_session=True)
            owners = {"allocation": request.allocation_id, "deployment": request.deployment_id}
            self._write_record(request.execution_id, owners | {"pid": process.pid, "port": port})
        return self.inspect(request.execution_id)

    def inspect(self, execution_id: str) -> Execution:
        record = self._read_record(execution_id)
        if not record:
            return Execution(execution_id, "", "", ExecutionState.GONE)
        ids = execution_id, record["allocation"], record["deployment"]
        if "cause" not in record and _is_running(record["pid"]):
            return Execution(*ids, ExecutionState.RUNNING, priv_addr=LOOPBACK)
        return Execution(*ids, ExecutionState.EXITED, cause=Cause(record.get("cause", Cause.KILLED)))

    def list_executions(self, node_did: str) -> list[Execution]:
        return [self.inspect(path.stem) for path in self._folder.glob("*.json")]

    def watch(self, node_did: str, ended: Callable[[str], None], stop: threading.Event) -> None:
        """Report nothing. The node's periodic reconciliation finds executions that have ended."""
        stop.wait()

    def stop(self, execution_id: str, grace_s: float) -> Execution:
        self.kill(execution_id, Cause.STOPPED, "")
        return self.inspect(execution_id)

    def kill(self, execution_id: str, cause: Cause, detail: str) -> None:
        if self.inspect(execution_id).state is ExecutionState.RUNNING:
            record = self._read_record(execution_id)
            self._write_record(execution_id, record | {"cause": cause})
            with suppress(psutil.NoSuchProcess):
                psutil.Process(record["pid"]).kill()

    def remove(self, execution_id: str) -> None:
        (self._folder / f"{execution_id}.json").unlink(missing_ok=True)

    def has_remote_bridges(self) -> bool:
        """Return True, so that the site connects through `open_tunnel` instead of a bridge."""
        return True

    def open_tunnel(self, execution_id: str, address: str, port: int, timeout_s: float) -> socket.socket:
        return socket.create_connection((LOOPBACK, self._read_record(execution_id)["port"]), timeout_s)


def _is_running(pid: int) -> bool:
    try:
        return bool(psutil.Process(pid).status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False
