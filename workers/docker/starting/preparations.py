"""Remembers the executions that were prepared and have not started, also for the next worker."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from workers.executors.order import ExecutionRequest

READY = "ready"


class Preparations:
    """Keeps a folder for each deployment, with a file for each execution. The file is empty until that is ready.

    `forget` drops what the executor has stored about an execution.
    """

    def __init__(self, folder: Path, forget: Callable[[str], None]) -> None:
        self._folder = folder
        self._forget = forget

    @contextmanager
    def track_preparation(self, request: ExecutionRequest) -> Iterator[None]:
        """Count the execution as ready if the block succeeds."""
        file = self._file(request)
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        file.touch()
        yield
        file.write_text(READY)

    def is_ready(self, request: ExecutionRequest) -> bool:
        """Say whether the execution was prepared to the end."""
        try:
            return self._file(request).read_text() == READY
        except FileNotFoundError:
            return False

    def mark_started(self, request: ExecutionRequest) -> None:
        """Leave what is stored about the execution to its container, with which it goes."""
        self._file(request).unlink(missing_ok=True)

    def list_deployments(self) -> list[str]:
        """Return the deployments for which something was prepared."""
        return [folder.name for folder in self._folder.glob("*/")]

    def clear(self, deployment_id: str) -> None:
        """Drop what was stored for those executions of an ended deployment that never started."""
        folder = self._folder / deployment_id
        for file in list(folder.glob("*")):
            self._forget(file.name)
        shutil.rmtree(folder, ignore_errors=True)

    def _file(self, request: ExecutionRequest) -> Path:
        return self._folder / request.deployment_id / request.execution_id
