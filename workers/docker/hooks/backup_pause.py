"""Pauses a container while a backup reads its volumes, and keeps commands from starting during the pause.

Three things end a pause: its terminal, at the latest after `backup_pause_s`; a shell that outlives the process of the
terminal; and, if both were killed, the node's next look at the marks of pauses.

A pause also freezes a command that is half started. Docker then waits for that command with a lock which `unpause`
needs, so the container stays frozen for ever. A health check each second makes that likely.
"""

import hashlib
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final

from docker.errors import APIError, NotFound

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock, try_lock_file
from workers.docker.engine import Engine, describe_api_error
from workers.executors.base import Cause, ExecutorError

# A line means that the pause is over. Without one, the input has ended because its writer was killed.
GUARD: Final = 'read -r line || exec "$@"'
UNPAUSE: Final = "import docker, sys; docker.from_env().api.unpause(sys.argv[1])"
# The mark of an ended pause stays for longer than a health check can take.
OVER: Final = ".over"
OVER_KEPT_S: Final = 86_400
FREEZE_ATTEMPTS: Final = 5
FREEZE_RETRY_S: Final = 0.5

POLL_S: Final = 0.02
START_MAX_S: Final = 10.0


class _Stage(Enum):
    CREATED = auto()  # it stays so for ever if the process that should start it was killed
    STARTING = auto()
    STARTED = auto()


class ExecLock:
    """The lock of one execution, which all processes of the node respect."""

    def __init__(self, home: Path, execution_id: str) -> None:
        self._path = home / "run" / "execs" / hashlib.sha256(execution_id.encode()).hexdigest()[:32]

    @contextmanager
    def hold_for_exec(self) -> Iterator[None]:
        """Let no pause begin. The block creates a command, and asks the engine to start it."""
        with ExitStack() as stack:
            with suppress(OSError):  # commands still run on a full disk, where no pause can write its mark
                stack.enter_context(hold_file_lock(self._path, shared=True))
            yield

    @contextmanager
    def hold_for_pause(self, engine: Engine, container: str) -> Iterator[None]:
        """Let no command start, and wait for those that are starting. The engine answers before it starts one.

        Raise ExecutorError if one takes too long: a failed backup is better than a frozen service.
        """
        with hold_file_lock(self._path):
            until = time.monotonic() + START_MAX_S
            for key in engine.client().inspect_container(container).get("ExecIDs") or ():
                while (stage := _read_stage(engine, key)) is not _Stage.STARTED and time.monotonic() < until:
                    time.sleep(POLL_S)
                if stage is _Stage.STARTING:
                    detail = f"it was not paused, because a command in it is still starting after {START_MAX_S:g} s"
                    raise ExecutorError(Cause.START_FAILED, detail)
            yield

    def remove(self) -> None:
        """Delete the lock of an execution that has no container any more."""
        self._path.unlink(missing_ok=True)


class BackupPause:
    """A pause, which lasts until the input ends; implements `deployments.worker_interfaces.Terminal`.

    It prints one line when it has begun. The exit code is 1 if its time ran out.
    """

    handle = ""

    def __init__(self, engine: Engine, container: str, home: Path, execution_id: str) -> None:
        self._engine, self._container, self._path = engine, container, _get_marker_folder(home) / execution_id
        self._announced, self._timed_out = False, False
        self._over, self._ending = threading.Event(), threading.Lock()
        engine.client()
        if (mark := try_lock_file(self._path)) is None:
            raise ExecutorError(Cause.START_FAILED, "another backup has just paused it")
        self._mark = mark
        mark.truncate(0)
        mark.write(container.encode())
        mark.flush()
        self._guard = subprocess.Popen(
            ["/bin/sh", "-c", GUARD, "sh", sys.executable, "-I", "-c", UNPAUSE, container],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={**os.environ, "DOCKER_HOST": engine.address},
            start_new_session=True,
        )
        self._timer = threading.Timer(NUMBERS.backup_pause_s, self._unpause, (True,))
        self._timer.daemon = True
        try:
            with (
                engine.translate_errors("pausing the container"),
                ExecLock(home, execution_id).hold_for_pause(engine, container),
            ):
                _pause_with_retries(engine, container)
        except ExecutorError, OSError:
            self._unpause()
            raise
        self._timer.start()

    def read(self) -> tuple[str, bytes] | None:
        """Return the one line, and None once the pause is over."""
        if not self._announced:
            self._announced = True
            return "stdout", b"paused\n"
        self._over.wait()
        return None

    def write(self, data: bytes) -> None:
        """Drop the input."""

    def close_input(self) -> None:
        """End the pause."""
        self._unpause()

    def resize(self, rows: int, columns: int) -> None:
        """Do nothing: there is no terminal."""

    def signal(self, name: str) -> None:
        """End the pause, whatever the signal."""
        self._unpause()

    def wait(self) -> int:
        """Return the exit code."""
        return int(self._timed_out)

    def close(self) -> None:
        """End the pause."""
        self._unpause()

    def _unpause(self, timed_out: bool = False) -> None:
        with self._ending:
            if self._over.is_set():
                return
            self._timed_out = timed_out
            self._timer.cancel()
            try:
                with self._mark:
                    ended = _try_unpause(self._engine, self._container, self._path)
                self._guard.communicate(b"\n" if ended else b"")
            finally:
                self._over.set()


def _get_marker_folder(home: Path) -> Path:
    return home / "work" / "paused"


def _pause_with_retries(engine: Engine, container: str) -> None:
    """Pause a container. On a busy machine with cgroup v1, runc may give up, thaw it, and expect a retry."""
    for attempt in range(1, FREEZE_ATTEMPTS + 1):
        try:
            engine.client().pause(container)
        except APIError as error:
            if attempt == FREEZE_ATTEMPTS or "unable to freeze" not in describe_api_error(error):
                raise
            time.sleep(FREEZE_RETRY_S)
        else:
            return


def _try_unpause(engine: Engine, container: str, mark: Path) -> bool:
    """End a pause, and return whether it is over. Otherwise its mark stays."""
    try:
        with engine.translate_errors("ending a pause", passthrough=(APIError,)):
            try:
                engine.client().unpause(container)
            except APIError:  # also if it is gone, or was not paused
                paused = engine.client().containers(quiet=True, filters={"id": container, "status": "paused"})
                if paused:
                    return False
    except ExecutorError, APIError:
        return False
    os.utime(mark)
    mark.replace(mark.with_name(mark.name + OVER))
    return True


def release_orphaned_pauses(engine: Engine, home: Path) -> None:
    """End the pauses whose process has died, and forget those that ended long ago."""
    for path in _get_marker_folder(home).glob("*"):
        with suppress(FileNotFoundError):
            if path.name.endswith(OVER):
                if path.stat().st_mtime < time.time() - OVER_KEPT_S:
                    path.unlink()
            elif mark := try_lock_file(path):
                with mark:
                    if container := path.read_text():
                        _try_unpause(engine, container, path)
                    else:
                        path.unlink()


def was_paused_since(home: Path, execution_id: str, since: float) -> bool:
    """Say whether an execution is paused, or has been at some moment after the time `since`."""
    mark = _get_marker_folder(home) / execution_id
    with suppress(FileNotFoundError):
        # The clock of a file system is coarse.
        return mark.exists() or mark.with_name(mark.name + OVER).stat().st_mtime >= since - 0.1
    return False


def _read_stage(engine: Engine, key: str) -> _Stage:
    try:
        state = engine.client().exec_inspect(key)
    except NotFound:
        return _Stage.STARTED
    if state.get("Pid") or state.get("ExitCode") is not None:
        return _Stage.STARTED
    return _Stage.STARTING if state.get("Running") else _Stage.CREATED
