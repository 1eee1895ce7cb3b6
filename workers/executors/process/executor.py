"""The executor of sandboxed processes. Everything it must remember is in the folders of its executions."""

import contextlib
import os
import select
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from capabilities.config.numbers import NUMBERS, Numbers
from deployments.ensemble.model import AllocationType
from deployments.ensemble.workload.model import Workload
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import LogPiece
from deployments.rules.limits import compute_oom_score
from deployments.worker_interfaces import ExecCommand, Terminal
from node.workers.stopping import raise_if_stopping
from workers.browse.local_process import FileProcess, build_program_argument
from workers.executors import syscalls
from workers.executors.base import (
    Availability,
    Cause,
    EngineFaultError,
    Execution,
    ExecutionState,
    ExecutionStats,
    ExecutorError,
)
from workers.executors.defaults import BaseExecutor
from workers.executors.order import ExecutionRequest
from workers.executors.process import archive, build, cgroups, logs, shim, usage
from workers.executors.process.probe import SandboxProbe
from workers.executors.process.state import ExecutionFolder, hash_node_did, is_shim_alive, parse_execution
from workers.executors.process.terminal import ProcessTerminal
from workers.executors.usage import DiskUsageCache

PROBES = "probe"  # the folder of test sandboxes, beside those of the nodes
_PAUSE_S = 0.02  # between two looks at a status file; a pidfd reports the end itself
_CANCEL_CHECK_S = (
    0.5  # between two questions whether a start was cancelled, because each queries the database
)


class ProcessExecutor(BaseExecutor):
    """Runs commands in sandboxes on this machine.

    `home` is DMS_HOME. `backend` is bwrap or unshare, by default the first that works.
    """

    name = "process"
    needs_cgroups = False

    def __init__(
        self, node_did: str, home: Path, *, backend: str | None = None, numbers: Numbers = NUMBERS
    ) -> None:
        self.node_did = node_did
        self.base = home / "work" / "process"
        self.root = self.base / hash_node_did(node_did)
        self.numbers = numbers
        self.groups = cgroups.CgroupManager(hash_node_did(node_did))
        self.disks = DiskUsageCache()
        self.probe = SandboxProbe(
            backend, self._try_backend, kept_s=numbers.sandbox_probe_s, needs_cgroups=self.needs_cgroups
        )

    def check_availability(self) -> Availability:
        """Say whether this machine can make sandboxes, by making one from time to time."""
        return self.probe.check_availability()

    def prepare(self, request: ExecutionRequest) -> None:
        """Check the options, the machine and the command. A sandbox needs nothing slow."""
        self._admit(request)
        build.require_command(request)

    def start(self, request: ExecutionRequest) -> Execution:
        """Start the attempt in a sandbox, or adopt it. Returns once the command runs or has ended."""
        available = self._admit(request)
        request.progress("sandbox")
        try:
            return self._start(request, self.probe.backend, with_cgroups=not available.unlimited)
        except cgroups.CgroupsUnavailableError as error:
            raise ExecutorError(Cause.CONFINEMENT, f"{error}. {cgroups.describe_cgroup_fix()}") from None

    def _admit(self, request: ExecutionRequest) -> Availability:
        build.validate_sandbox_request(request)
        available = self.check_availability()
        if not available.available:
            detail = f"no sandbox can be made here: {available.detail}. {available.hint}"
            raise ExecutorError(Cause.CONFINEMENT, detail)
        if available.unlimited and request.is_guest:
            raise ExecutorError(Cause.CONFINEMENT, "this machine runs sandboxes only for its own people")
        return available

    def _start(self, request: ExecutionRequest, backend: str, *, with_cgroups: bool) -> Execution:
        folder = ExecutionFolder.from_id(self.root, request.execution_id)
        try:
            folder.path.mkdir(parents=True, exist_ok=True)
            with folder.hold_lock():
                if not folder.status:
                    self._launch(folder, request, backend, with_cgroups=with_cgroups)
        except OSError as error:
            detail = f"the sandbox's folders cannot be made: {error}"
            raise ExecutorError(Cause.START_FAILED, detail, transient=True) from None
        started_at = checked_at = advanced_at = time.monotonic()
        output_bytes, patience_s = 0, self.numbers.allocation_start_timeout_s
        while (execution := self.inspect(request.execution_id)).state is ExecutionState.STARTING:
            now = time.monotonic()
            if now - advanced_at > patience_s:
                detail = f"provisioning took too long: it has printed nothing for {patience_s:g} s"
                self.kill(request.execution_id, Cause.START_FAILED, detail)
            elif request.is_guest and now - started_at > self.numbers.image_build_s:
                self.kill(request.execution_id, Cause.START_FAILED, "provisioning took too long for a guest")
            elif now - checked_at > _CANCEL_CHECK_S:
                checked_at = now
                if (size := folder.measure_log_bytes()) != output_bytes:
                    output_bytes, advanced_at = size, now
                    request.progress(f"provisioning: {size:,} bytes of output")
                if request.cancelled():
                    self.kill(request.execution_id, Cause.STOPPED, "cancelled during the start")
            time.sleep(_PAUSE_S)
        failed = execution.cause in (Cause.START_FAILED, Cause.CONFINEMENT)
        if execution.state is ExecutionState.EXITED and failed and execution.cause:
            raise ExecutorError(execution.cause, execution.detail)
        return execution

    def _launch(
        self, folder: ExecutionFolder, request: ExecutionRequest, backend: str, *, with_cgroups: bool
    ) -> None:
        reserved_centicores = request.cpu_centicores
        machine_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        oom_score = compute_oom_score(request.ram_bytes, request.ram_limit_bytes, machine_bytes)
        # From here on, its amounts are the most that it may use.
        request = replace(
            request,
            cpu_centicores=max(request.cpu_centicores, request.cpu_limit_centicores),
            ram_bytes=max(request.ram_bytes, request.ram_limit_bytes),
            disk_bytes=max(request.disk_bytes, request.disk_limit_bytes),
        )
        group = None
        if with_cgroups:
            group = self.groups.create(
                request.execution_id,
                ram_bytes=request.ram_bytes,
                pids=self.numbers.sandbox_pids_max,
                cpu_centicores=request.cpu_centicores,
                reserved_centicores=reserved_centicores,
            )
        try:
            document = build.prepare_sandbox(folder, request, group, backend, self.numbers)
            folder.write("request.json", document | {"oom_score": oom_score})
            started = subprocess.run(
                [sys.executable, "-I", "-S", shim.__file__, str(folder.path)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                text=True,
                timeout=self.numbers.sandbox_timeout_s,
                check=False,
            )
        except subprocess.TimeoutExpired:
            detail = "the sandbox's supervisor did not start in time"
            raise ExecutorError(Cause.START_FAILED, detail, transient=True) from None
        finally:
            if group and not folder.status:
                cgroups.remove_cgroups(group.folders)
        if not folder.status:
            detail = f"the sandbox's supervisor did not start: {started.stderr}"
            raise EngineFaultError(Cause.START_FAILED, detail)

    def inspect(self, execution_id: str) -> Execution:
        """Return what is known about the execution. If its shim has died, end the sandbox first."""
        folder = ExecutionFolder.from_id(self.root, execution_id)
        request, status = folder.request, folder.status
        if not request:
            return Execution(execution_id, "", "", ExecutionState.GONE)
        if status.get("state") != "exited" and not is_shim_alive(status):
            status = self._record_shim_death(folder, request, status)
        return parse_execution(request, status)

    def _record_shim_death(
        self, folder: ExecutionFolder, request: dict[str, Any], status: dict[str, Any]
    ) -> dict[str, Any]:
        """Write the end of an execution whose shim has died, unless the execution is just being started."""
        with folder.hold_lock(wait=False) as locked:
            status = folder.status
            if not locked or status.get("state") == "exited" or (status and is_shim_alive(status)):
                return status
            wanted = shim.read_json(str(folder.path / "wanted.json"))
            # An empty `status` is not enough, because a power cut can empty the file of a sandbox that has run.
            if not wanted and not (folder.path / "status.json").exists():
                # The worker died before a shim ran. The next `start` completes the launch.
                return status
            with contextlib.suppress(OSError):  # `remove` tries again
                cgroups.remove_cgroups(request["group_folders"])
            if status.get("boot_id", shim.read_boot_id()) == shim.read_boot_id():
                cause, detail = Cause.GONE, "the sandbox's supervisor was killed"
            else:
                cause, detail = Cause.ENGINE_RESTARTED, "a restart of the machine ended the sandbox"
            status |= {
                "state": "exited",
                "cause": cause.value,
                "detail": detail,
                "ended_at": time.time(),
            }
            folder.write("status.json", status | wanted)
            return status | wanted

    def list_executions(self, node_did: str) -> list[Execution]:
        """Return all executions of the node that have not been removed, running or ended."""
        executions = [self.inspect(name) for name in sorted(self._list_execution_ids(node_did))]
        return [execution for execution in executions if execution.state is not ExecutionState.GONE]

    def stop(self, execution_id: str, grace_s: float) -> Execution:
        """Send SIGTERM to the command, and kill the sandbox after `grace_s`."""
        execution = self.inspect(execution_id)
        if execution.state in (ExecutionState.EXITED, ExecutionState.GONE):
            return execution
        folder = ExecutionFolder.from_id(self.root, execution_id)
        folder.store_cause(Cause.STOPPED, "stopped")
        for pid in self._list_init_pids(folder):
            try:
                os.kill(pid, signal.SIGTERM)
            except ProcessLookupError:
                continue
        if not self._wait(folder, grace_s):
            self.kill(execution_id, Cause.STOPPED, "stopped")
        return self.inspect(execution_id)

    def remove(self, execution_id: str) -> None:
        """Kill the execution if it runs, and remove its folder and control groups."""
        folder = ExecutionFolder.from_id(self.root, execution_id)
        if not folder.exists:
            return
        self.kill(execution_id, Cause.KILLED, "removed")
        try:
            cgroups.remove_cgroups(folder.request.get("group_folders", []))
        except OSError as error:
            raise ExecutorError(Cause.START_FAILED, f"control group: {error}", transient=True) from None
        folder.remove()
        self.disks.forget(execution_id)

    def read_log_pieces(
        self, execution_id: str, query: LogQuery, stopped: Callable[[], bool] = lambda: False
    ) -> Iterator[list[LogPiece]]:
        """Yield the log with its times, and with both streams merged."""
        return logs.read_shim_logs(
            ExecutionFolder.from_id(self.root, execution_id).path,
            query,
            ended=lambda: self.inspect(execution_id).state in (ExecutionState.EXITED, ExecutionState.GONE),
            stopped=stopped,
        )

    def open_archive(self, execution_id: str, path: str) -> tuple[str, Generator[bytes]]:
        """Return a file or folder below /work as a tar archive, also of an ended sandbox."""
        return archive.open_sandbox_archive(ExecutionFolder.from_id(self.root, execution_id), path)

    def open_terminal(self, execution_id: str, command: ExecCommand) -> Terminal:
        """Run a command inside the sandbox, with the same user and limits."""
        if command.attach:
            raise ExecutorError(Cause.START_FAILED, "a sandboxed process has no standard input")
        folder = ExecutionFolder.from_id(self.root, execution_id)
        first = self._list_init_pids(folder) if folder.request else []
        if not first or self.inspect(execution_id).state is not ExecutionState.RUNNING:
            raise ExecutorError(Cause.GONE, "the sandbox does not run")
        if command.files:
            where = {
                "process": first[0],
                "belongs": execution_id,
                "ids": folder.request["ids"],
                "home": "/work",
                "workdir": "/work",
            }
            if not folder.request["join"]:
                where["belongs_in"] = "mountinfo"  # its /work is below the folder of this name
            return FileProcess(build_program_argument(command, **where))
        return ProcessTerminal(folder.request, first[0], command)

    def kill_terminal(self, execution_id: str, handle: str) -> None:
        """Do nothing, because the helper of a terminal ends the command when the worker's side dies."""

    def measure_disk_usage(self, execution_id: str) -> int:
        """Return the size of the work folder, including deleted files that are still open."""
        folder = ExecutionFolder.from_id(self.root, execution_id)
        try:
            used = (
                shim.measure_sandbox_disk(str(folder.path / "work"), folder.list_pids())
                if folder.exists
                else 0
            )
        except shim.FolderTooDeepError:
            return 0  # the shim ends it
        return self.disks.record(execution_id, used) if used else 0

    def read_stats(self, execution_ids: Iterable[str]) -> dict[str, ExecutionStats]:
        """Return what each sandbox uses. Its network has only a loopback."""
        return usage.read_sandbox_stats(self.root, execution_ids, self.disks)

    def remember_cause(self, execution_id: str, cause: Cause, detail: str) -> bool:
        """Store the cause of the coming end, unless the sandbox has a cause already."""
        return ExecutionFolder.from_id(self.root, execution_id).store_cause(cause, detail)

    def kill(self, execution_id: str, cause: Cause, detail: str) -> None:
        """Kill the whole sandbox at once, after which `inspect` returns `cause`. Harmless when it has ended."""
        execution = self.inspect(execution_id)
        if execution.state in (ExecutionState.EXITED, ExecutionState.GONE):
            return
        folder = ExecutionFolder.from_id(self.root, execution_id)
        folder.store_cause(cause, detail)
        deadline = time.monotonic() + self.numbers.sandbox_timeout_s
        while time.monotonic() < deadline:
            # Repeat the kill, because a sandbox that is just being made joins its group a moment later.
            shim.kill_all(folder.list_pids)
            if self._wait(folder, 0.2):
                return
        detail = "the processes of the sandbox do not end after SIGKILL"
        raise ExecutorError(Cause.START_FAILED, detail, transient=True)

    def watch(self, node_did: str, ended: Callable[[str], None], stop: threading.Event) -> None:
        """Call `ended` once for each execution that ends or has already ended."""
        reported: set[str] = set()
        watched: dict[str, int] = {}
        fired: set[int] = set()
        try:
            while not stop.is_set():
                names = self._list_execution_ids(node_did)
                reported &= names
                for name in names - reported:
                    if name in watched and watched[name] not in fired:
                        continue
                    state = self.inspect(name).state
                    if state is ExecutionState.EXITED:
                        reported.add(name)
                        ended(name)
                    elif name not in watched and (handle := self._open_pidfd(name)) is not None:
                        watched[name] = handle
                for name in [name for name in watched if name in reported or name not in names]:
                    os.close(watched.pop(name))
                poll = select.poll()
                for handle in watched.values():
                    poll.register(handle, select.POLLIN)
                fired = {handle for handle, _ in poll.poll(self.numbers.sandbox_watch_s * 1000)}
        finally:
            for handle in watched.values():
                os.close(handle)

    def _list_execution_ids(self, node_did: str) -> set[str]:
        """Return the names of the node's executions."""
        root = self.base / hash_node_did(node_did)
        if root != self.root or not root.is_dir():
            return set()
        return {path.name for path in root.iterdir() if path.is_dir()}

    def _open_pidfd(self, execution_id: str) -> int | None:
        status = ExecutionFolder.from_id(self.root, execution_id).status
        try:
            return syscalls.pidfd_open(int(status["pid"])) if status else None
        except ProcessLookupError:
            return None

    def _wait(self, folder: ExecutionFolder, within_s: float) -> bool:
        """Wait until the shim has written the end; False when that takes longer than `within_s`."""
        handle = self._open_pidfd(folder.path.name)
        try:
            deadline = time.monotonic() + within_s
            while folder.status.get("state") != "exited" and is_shim_alive(folder.status):
                left = deadline - time.monotonic()
                if left <= 0:
                    return False
                raise_if_stopping()
                if handle is None:
                    time.sleep(_PAUSE_S)
                else:
                    poll = select.poll()
                    poll.register(handle, select.POLLIN)
                    poll.poll(min(left, _CANCEL_CHECK_S) * 1000)
            return True
        finally:
            if handle is not None:
                os.close(handle)

    def _list_init_pids(self, folder: ExecutionFolder) -> list[int]:
        """Return the process whose pid inside the sandbox is 1, in a list. It passes SIGTERM on to the command."""
        init_pids = []
        for pid in folder.list_pids():
            try:
                text = Path(f"/proc/{pid}/status").read_text()
            except OSError:
                continue
            line = next((line for line in text.splitlines() if line.startswith("NSpid:")), "")
            if len(line.split()) > 2 and line.split()[-1] == "1":
                init_pids.append(pid)
        return init_pids

    def _try_backend(self, backend: str, with_cgroups: bool) -> str:
        """Make a sandbox that runs `true`. Return why that failed, or an empty text when it worked."""
        # An executor of its own, because the test sandbox must not appear among the node's executions.
        prober = ProcessExecutor(self.node_did, self.base, numbers=self.numbers)
        prober.root = self.base / PROBES
        try:
            prober.root.mkdir(parents=True, exist_ok=True)
            with ExecutionFolder(prober.root).hold_lock():
                return prober._run_true(backend, with_cgroups)
        except (ExecutorError, OSError, subprocess.TimeoutExpired) as error:
            return str(error)

    def _run_true(self, backend: str, with_cgroups: bool) -> str:
        """Run `true` as the only execution of this executor. Others are from a killed worker or an earlier release."""
        for left in self.root.glob("probe-*"):
            with contextlib.suppress(ExecutorError):
                self.remove(left.name)
        # The executors of a node share its control group.
        name = f"probe-{hash_node_did(str(self.root))}"
        request = ExecutionRequest(
            execution_id=name,
            allocation_id="probe",
            deployment_id="probe",
            attempt=1,
            node_did=self.node_did,
            owner_did=self.node_did,
            type=AllocationType.TASK,
            workload=Workload(cmd=("true",)),
            cpu_centicores=100,
            ram_bytes=64 << 20,
            disk_bytes=1 << 20,
            work_dir=self.root,
        )
        try:
            self._start(request, backend, with_cgroups=with_cgroups)
            self._wait(ExecutionFolder.from_id(self.root, name), self.numbers.sandbox_timeout_s)
            execution = self.inspect(name)
            return "" if execution.cause is Cause.COMPLETED else execution.detail or str(execution.state)
        finally:
            self.remove(name)
