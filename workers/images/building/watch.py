"""Measures what a command of a build writes."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import requests
from docker.errors import DockerException

from capabilities.config.numbers import NUMBERS
from workers.docker.engine import Engine
from workers.executors.base import ExecutorError

WATCH_S: Final = 1.0


class BuildDiskWatcher:
    """Measures what a container writes, in a thread of its own: the engine reads the whole layer for it.

    `grown` returns what it has added to its caches.
    """

    def __init__(self, engine: Engine, container: str, grown: Callable[[], int]) -> None:
        self.written = 0
        self._engine, self._container, self._grown = engine, container, grown
        self._ended = threading.Event()

    def __enter__(self) -> BuildDiskWatcher:
        threading.Thread(target=self._run, name="docker-build", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()

    def _run(self) -> None:
        pause_s = WATCH_S
        while not self._ended.wait(pause_s):
            began = time.monotonic()
            with suppress(DockerException, ExecutorError, requests.RequestException):
                document = self._engine.fetch(
                    f"/containers/{self._container}/json",
                    params={"size": "1"},
                    timeout_s=NUMBERS.docker_timeout_s,
                )
                self.written = int(document.get("SizeRw") or 0) + self._grown()
            pause_s = max(WATCH_S, 10 * (time.monotonic() - began))
