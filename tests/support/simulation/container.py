"""A simulated container: its state, its log and its files."""

import math
import tarfile
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from io import BytesIO
from pathlib import Path, PurePosixPath

from django.utils import timezone

from deployments.logs.rules.text import LogPiece
from tests.support.simulation.scheduler import Process, Scheduler
from workers.executors.base import Cause, Execution, ExecutionState
from workers.executors.order import VOLUME_SEED_PATH, ArchiveFactory, ContainerView, ExecutionRequest

# It runs in a thread of its own, may call `time.sleep`, and returns the exit code.
type Program = Callable[[Container], int | None]
STDOUT, STDERR = 1, 2
TERMINATED, KILLED = 143, 137
ROOT_USER = (0, 0)


class Container:
    """A test or a program may set `is_healthy`, `stop_delay_s`, `on_stop` and `disk_bytes`."""

    def __init__(
        self, request: ExecutionRequest, root: Path, scheduler: Scheduler, on_end: Callable[[Container], None]
    ) -> None:
        self.request = request
        self.execution = Execution(
            request.execution_id, request.allocation_id, request.deployment_id, ExecutionState.STARTING
        )
        self.has_ended = threading.Event()
        self.log: list[LogPiece] = []
        self.is_healthy = True
        # How long it takes to end after the stop signal. `math.inf` ignores the signal.
        self.stop_delay_s = 0.0
        self.on_stop: Callable[[], object] = lambda: None
        self.disk_bytes = 0
        self.started_at_s = self.ended_at_s = math.inf
        self.working_directory = request.workload.working_directory or "/"
        # Why the node is about to end it.
        self.remembered_cause: tuple[Cause, str] | None = None
        self._root, self._scheduler, self._on_end = root, scheduler, on_end
        self._process = Process(request.execution_id)

    def __repr__(self) -> str:
        return (
            f"<container {self.execution.execution_id} {self.execution.state} {self.execution.cause or ''}>"
        )

    @property
    def is_running(self) -> bool:
        return self.execution.state is ExecutionState.RUNNING

    def print(self, text: str, stream: int = STDOUT) -> None:
        self.log.append((time.time_ns(), stream, f"{text}\n".encode()))

    def resolve_path(self, path: str) -> Path:
        """Return the real file for a path in the container, which may lie in a volume."""
        inside = PurePosixPath(self.working_directory, path)
        for mount in sorted(self.request.mounts, key=lambda mount: -len(mount.destination)):
            if inside.is_relative_to(mount.destination):
                return mount.source / mount.subpath / inside.relative_to(mount.destination)
        return self._root / inside.relative_to("/")

    def write_file(self, path: str, content: str | bytes) -> None:
        file = self.resolve_path(path)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content.encode() if isinstance(content, str) else content)

    def read_file(self, path: str) -> str:
        """Return the text of a file, or "" if there is none."""
        file = self.resolve_path(path)
        return file.read_text() if file.is_file() else ""

    def receive_files(self) -> None:
        """Unpack the uploads, the earlier results, and the first files of new volumes."""
        for folder, archive in self.request.beginnings:
            self._unpack(archive, lambda path, folder=folder: folder / path.relative_to(VOLUME_SEED_PATH))
        for merge in self.request.merges:
            merge(ROOT_USER)
        for _, archive in self.request.copies:
            self._unpack(archive, lambda path: self.resolve_path(str(path)))

    def start(self, program: Program) -> None:
        self.started_at_s = self._scheduler.now_s
        self.execution = replace(
            self.execution, state=ExecutionState.RUNNING, priv_addr="172.20.0.2", started_at=timezone.now()
        )
        self._scheduler.spawn(self._process, "program", lambda: self.exit(program(self) or 0))

    def exit(self, code: int | None = 0, cause: Cause | None = None, detail: str = "") -> None:
        """End the container, if it runs. The cause follows from the code, unless the node has given one."""
        if not self.is_running:
            return
        cause, detail = self.remembered_cause or (
            cause or (Cause.EXIT_CODE if code else Cause.COMPLETED),
            detail,
        )
        self.ended_at_s = self._scheduler.now_s
        self.execution = replace(
            self.execution,
            state=ExecutionState.EXITED,
            cause=cause,
            exit_code=code,
            detail=detail,
            ended_at=timezone.now(),
        )
        self._scheduler.kill(self._process)
        self.has_ended.set()
        self._on_end(self)

    def _unpack(self, archive: ArchiveFactory, locate: Callable[[PurePosixPath], Path]) -> None:
        def read(path: str) -> object:
            file = self.resolve_path(path)
            return iter([file.read_bytes()]) if file.is_file() else None

        mount_points = tuple(mount.destination for mount in self.request.mounts)
        content = b"".join(archive(ContainerView(ROOT_USER, read, self.working_directory, mount_points)))
        if not content:
            return
        with tarfile.open(fileobj=BytesIO(content)) as tar:
            for member in tar:
                if member.isfile():
                    file = locate(PurePosixPath("/", member.name))
                    file.parent.mkdir(parents=True, exist_ok=True)
                    file.write_bytes(tar.extractfile(member).read())
