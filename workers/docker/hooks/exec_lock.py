"""Keeps the pause of a container apart from the start of a command in it.

A pause also freezes a command that is half started. Docker then waits for that command with a lock which `unpause`
needs, so the container stays frozen for ever. A health check each second makes that likely.
"""

import hashlib
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final

from docker.errors import NotFound

from capabilities.rules.file_locks import hold_file_lock
from workers.docker.engine import Engine
from workers.executors.base import Cause, ExecutorError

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


def _read_stage(engine: Engine, key: str) -> _Stage:
    try:
        state = engine.client().exec_inspect(key)
    except NotFound:
        return _Stage.STARTED
    if state.get("Pid") or state.get("ExitCode") is not None:
        return _Stage.STARTED
    return _Stage.STARTING if state.get("Running") else _Stage.CREATED
