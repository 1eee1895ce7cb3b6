"""The container engine of a simulated machine. It outlives the site's processes, and fails as a test tells it to."""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.support.simulation.container import KILLED, TERMINATED, Container, Program
from tests.support.simulation.scheduler import Scheduler
from tests.support.simulation.shell import run_command
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest


class Engine:
    """`containers` has those that exist, by execution id, and `history` all that have ever been created."""

    def __init__(self, scheduler: Scheduler, folder: Path, programs: Mapping[str, Program]) -> None:
        self.containers: dict[str, Container] = {}
        self.history: list[Container] = []
        # The deployments that have a network.
        self.networks: set[str] = set()
        self.images: set[str] = set()
        self.missing_images: set[str] = set()
        # How long the first use of an image takes.
        self.pull_s = 0.0
        # While it is away, every call fails, and the containers run on.
        self.is_away = False
        self.watchers: list[Callable[[Container], None]] = []
        # Called after each call of the executor that the engine has answered.
        self.on_call: Callable[[], object] = lambda: None
        self._scheduler, self._folder, self._programs = scheduler, folder, programs
        self._after: defaultdict[str, list[Callable[[], object]]] = defaultdict(list)

    @property
    def running(self) -> list[Container]:
        return [container for container in self.containers.values() if container.is_running]

    def after_next(self, call: str, action: Callable[[], object]) -> None:
        """Run `action` once the next such call has had its effect, and before its caller knows."""
        self._after[call].append(action)

    def lose_next_answer(self, call: str) -> None:
        self.after_next(call, _raise_unreachable)

    def clear_faults(self) -> None:
        self.is_away = False
        self._after.clear()

    def restart(self) -> None:
        """End all containers, as a restart of the engine or of the machine does."""
        for container in self.running:
            container.exit(KILLED, Cause.ENGINE_RESTARTED, "the container engine has restarted")

    def remove(self, execution_id: str) -> None:
        """Remove a container, running or not, as `docker rm --force` does."""
        if container := self.containers.pop(execution_id, None):
            container.exit(KILLED, Cause.KILLED)

    @contextmanager
    def answer(self, call: str) -> Iterator[None]:
        """Surround a call of the executor with the faults that are due."""
        self._scheduler.process.raise_if_dead()
        if self.is_away:
            _raise_unreachable()
        yield
        self.on_call()
        if self._after[call]:
            self._after[call].pop(0)()
        self._scheduler.process.raise_if_dead()

    def pull_image(self, request: ExecutionRequest) -> None:
        image = request.workload.image
        if image in self.missing_images:
            raise ExecutorError(Cause.IMAGE_MISSING, f"the image {image} does not exist")
        for second in range(0 if image in self.images else math.ceil(self.pull_s)):
            if request.cancelled():
                raise ExecutorError(Cause.STOPPED, "cancelled during the download")
            request.progress(f"downloading {image}: {second} MB")
            time.sleep(1)
        self.images.add(image)

    def create_container(self, request: ExecutionRequest) -> Container:
        root = self._folder / str(len(self.history))
        container = Container(request, root, self._scheduler, self._report_end)
        self.history.append(container)
        container.receive_files()
        self._scheduler.process.raise_if_dead()
        self.containers[request.execution_id] = container
        return container

    def start_container(self, container: Container) -> None:
        container.start(self._programs.get(container.request.workload.image, run_command))

    def stop_container(self, container: Container, grace_s: float) -> None:
        """Send the stop signal, and wait for the end. The engine goes on with it if the caller dies."""
        container.remembered_cause = container.remembered_cause or (Cause.STOPPED, "")
        if grace_s > 0:
            container.on_stop()
        code = TERMINATED if container.stop_delay_s < grace_s else KILLED
        self._scheduler.call_later(min(container.stop_delay_s, grace_s), lambda: container.exit(code))
        container.has_ended.wait()

    def _report_end(self, container: Container) -> None:
        for watcher in self.watchers:
            watcher(container)


def _raise_unreachable() -> None:
    raise ExecutorError(Cause.ENGINE_UNREACHABLE, "the container engine does not answer", transient=True)
