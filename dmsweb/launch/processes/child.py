"""One supervised process.

It has its own process group, restarts with growing pauses, and is stopped with TERM, then KILL.

States: waiting (not started yet), starting (runs, not ready), running, restarting (ended, waits for its next start),
stopped.
"""

import contextlib
import ctypes
import json
import os
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from dmsweb.launch.processes.forking import PR_SET_PDEATHSIG, ForkedProcess, ForkServerClient, die_with_parent
from dmsweb.launch.processes.table import read_start_ticks

_libc = ctypes.CDLL(None)


@dataclass(frozen=True, slots=True)
class ProcessRecipe:
    """How to start a process. With `wants_keys` it gets the unlocked keys through a pipe (DMS_KEYS_FD)."""

    name: str
    command: list[str]
    environment: Mapping[str, str]
    log: Path
    wants_keys: bool = False
    # Open files by the variables that tell the process their numbers.
    descriptors: Mapping[str, int] = field(default_factory=dict)
    # The module and arguments that `command` runs, where a process with the site's code in memory can run them instead.
    program: Sequence[str] = ()


@dataclass(slots=True)
class SupervisedProcess:
    """A supervised process and its history. Times are seconds of the monotonic clock."""

    recipe: ProcessRecipe
    state: str = "waiting"
    restarts: int = 0
    process: subprocess.Popen[bytes] | ForkedProcess | None = None
    started_at: float = 0.0
    next_start_at: float = 0.0
    quick_restarts: int = 0  # since it last ran long enough to count as healthy
    last_exit: int | None = None

    @property
    def pid(self) -> int | None:
        """The pid of the process, or None if it does not run."""
        return self.process.pid if self.process else None

    def start(self, now: float, keys: Mapping[str, str], forkable: ForkServerClient | None = None) -> None:
        """Start the process, which appends its output to its log; as a fork of `forkable` if possible."""
        descriptors = dict(self.recipe.descriptors)
        if self.recipe.wants_keys:
            descriptors["DMS_KEYS_FD"] = _create_filled_pipe(json.dumps(dict(keys)).encode())
        with self.recipe.log.open("ab") as log:
            if forkable is not None and self.recipe.program:
                name = f"dms-{self.recipe.name}"
                self.process = forkable.start(
                    name, self.recipe.program, self.recipe.environment, log.fileno(), descriptors
                )
            if self.process is None:
                self.process = self._spawn(log, descriptors)
        if self.recipe.wants_keys:
            os.close(descriptors["DMS_KEYS_FD"])
        self.started_at = now
        self.state = "starting"

    def _spawn(self, log: IO[bytes], descriptors: Mapping[str, int]) -> subprocess.Popen[bytes]:
        numbers = {name: str(number) for name, number in descriptors.items()}
        supervisor = os.getpid()
        return subprocess.Popen(
            self.recipe.command,
            env={**os.environ, **self.recipe.environment, **numbers},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            pass_fds=tuple(descriptors.values()),
            process_group=0,
            preexec_fn=lambda: die_with_parent(supervisor),  # noqa: PLW1509 - the supervisor has one thread
        )

    def poll(self, now: float) -> bool:
        """Plan the restart of a process that has ended; return True if something changed."""
        if self.process is None:
            return False
        code = self.process.poll()
        if code is None:
            return False
        if now - self.started_at >= NUMBERS.restart_healthy_s:
            self.quick_restarts = 0
        self.kill()  # the rest of its process group
        self.process = None
        self.last_exit = code
        self.state = "restarting"
        self.restarts += 1
        self.next_start_at = now + compute_backoff_s(
            self.quick_restarts, NUMBERS.restart_backoff_s, NUMBERS.restart_backoff_max_s
        )
        self.quick_restarts += 1
        return True

    def is_restart_due(self, now: float) -> bool:
        """Say whether it is time to restart the process."""
        return self.state == "restarting" and now >= self.next_start_at

    def terminate(self) -> None:
        """Send SIGTERM to the process."""
        if self.process and self.process.poll() is None:
            self.process.terminate()

    def kill(self) -> None:
        """Kill the process group."""
        if self.process:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self.process.pid, signal.SIGKILL)

    def reap_if_exited(self) -> bool:
        """Say whether the process has ended, and mark it as stopped then."""
        if self.process:
            code = self.process.poll()
            if code is None:
                return False
            self.last_exit = code
        self.process = None
        self.state = "stopped"
        return True

    def document(self) -> dict[str, Any]:
        """Return the entry of the process table."""
        return {
            "name": self.recipe.name,
            "pid": self.pid,
            "state": self.state,
            "restarts": self.restarts,
            "start_ticks": read_start_ticks(self.pid) if self.pid else None,
            "last_exit": self.last_exit,
        }


def _create_filled_pipe(content: bytes) -> int:
    """Return the reading end of a closed pipe with `content`, which must fit into its 64 KiB."""
    reader, writer = os.pipe()
    try:
        os.write(writer, content)
    finally:
        os.close(writer)
    return reader


def set_parent_death_signal(wanted: Callable[[], bool]) -> None:
    """If `wanted()` is true, have the kernel send SIGTERM to this process when its parent ends."""
    if wanted():
        _libc.prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
