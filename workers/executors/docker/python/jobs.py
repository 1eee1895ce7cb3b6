"""Starts a job with Python packages. Its container runs the installer first, so the start lasts until that is ready."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Final

from pydantic import TypeAdapter, ValidationError

from capabilities.config.numbers import NUMBERS
from workers.executors.base import Cause, Execution, ExecutionState, Executor, ExecutorError
from workers.executors.docker.engine import Engine
from workers.executors.docker.python import rules
from workers.executors.docker.python.installer.protocol import REPORTS, Report, Step
from workers.executors.docker.python.runtime import list_runtime_files
from workers.executors.docker.rules.container import format_container_name
from workers.executors.docker.rules.documents import Config
from workers.executors.docker.runtime_folders import update_runtime_folder
from workers.executors.order import ExecutionRequest
from workers.storage.cache.rules import CACHE_PATH

TRIES: Final = 3
# Reading the report costs microseconds, and asking the engine milliseconds.
POLL_S, POLLS_PER_INSPECTION = 0.02, 15
REPORT_MAX_BYTES: Final = 256 << 10
OUTPUT_LINES: Final = 200
_REPORT: Final = TypeAdapter(Report)


class PythonJobs:
    """The starts of Python jobs on one executor. They keep no state, so another worker can take one over."""

    def __init__(self, executor: Executor, engine: Engine, runtime: Path) -> None:
        self._executor = executor
        self._engine = engine
        self._runtime = runtime

    def add_installer(self, request: ExecutionRequest, image: Config) -> ExecutionRequest:
        """Return the request for the job's container."""
        update_runtime_folder(self._runtime, list_runtime_files())
        return rules.add_installer(request, image, self._runtime)

    def start(
        self, request: ExecutionRequest, start_container: Callable[[ExecutionRequest], Execution]
    ) -> Execution:
        """Return the execution once its command starts. An installer that was killed gets a new container."""
        if request.cache is None or not self._engine.is_local:
            detail = "this machine's container engine cannot mount the site's files; use an image with the packages"
            raise ExecutorError(Cause.START_FAILED, detail)
        for try_number in count(1):
            started = start_container(request)
            report = self._wait_for_installer(request)
            if report and report.step is Step.READY:
                execution = self._executor.inspect(request.execution_id)
                return replace(execution, pins=report.pins, notes=(*started.notes, *report.warnings))
            ended = self._executor.inspect(request.execution_id)
            output = self._read_output(ended)
            self._executor.remove(request.execution_id)
            if try_number == TRIES or not rules.was_killed(ended):
                break
        raise rules.build_install_error(ended, output)

    def _wait_for_installer(self, request: ExecutionRequest) -> Report | None:
        """Return the report once the installer is ready, or its container has ended."""
        cache = self._find_cache_folder(request)
        give_up_at = time.monotonic() + NUMBERS.python_install_max_s
        for poll in count(1):
            is_running = poll % POLLS_PER_INSPECTION or self._is_running(request)
            report = read_report(cache, rules.get_report_name(request)) if cache else None
            if not is_running or (report and report.step is Step.READY):
                break
            if request.cancelled():
                self._abort(
                    request, ExecutorError(Cause.STOPPED, "cancelled while its packages were installed")
                )
            if time.monotonic() > give_up_at:
                self._abort(request, ExecutorError(Cause.INSTALL_FAILED, "the installation does not end"))
            if report:
                request.progress(rules.describe_progress(report))
            time.sleep(POLL_S)
        return report

    def _is_running(self, request: ExecutionRequest) -> bool:
        return self._executor.inspect(request.execution_id).state is ExecutionState.RUNNING

    def _abort(self, request: ExecutionRequest, error: ExecutorError) -> None:
        self._executor.remove(request.execution_id)
        raise error

    def _find_cache_folder(self, request: ExecutionRequest) -> Path | None:
        """Return the node's folder that the container has as its cache. The image may have chosen its user."""
        name = format_container_name(request.node_did, request.execution_id)
        with self._engine.translate_errors("inspecting the container", Cause.ENGINE_UNREACHABLE):
            mounts = self._engine.client().inspect_container(name)["HostConfig"].get("Mounts") or ()
        return next((Path(mount["Source"]) for mount in mounts if mount["Target"] == str(CACHE_PATH)), None)

    def _read_output(self, execution: Execution) -> str:
        with suppress(ExecutorError):
            chunks = self._executor.read_logs(execution.execution_id, stream="both", tail=OUTPUT_LINES)
            return b"".join(chunks).decode(errors="replace")
        return ""


def read_report(cache: Path, name: str) -> Report | None:
    """Return an installer's report, or None. A job can put a link or a pipe in its place."""
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
    with suppress(OSError, ValidationError), ExitStack() as stack:
        folder = os.open(cache / REPORTS, flags | os.O_DIRECTORY)
        stack.callback(os.close, folder)
        file = os.open(name, flags, dir_fd=folder)
        stack.callback(os.close, file)
        return _REPORT.validate_json(os.read(file, REPORT_MAX_BYTES))
    return None
