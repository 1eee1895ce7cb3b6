"""Runs commands inside a guest through its guest agent, which needs no network and no login.

The agent of QEMU gives the output only when the command has ended. Each request is a short program beside QEMU, because
the agent has one connection, and several commands may run at the same time.
"""

import base64
import hashlib
import json
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.file_locks import hold_file_lock
from deployments.worker_interfaces import ExecCommand
from workers.executors import sessions
from workers.executors.base import Cause, ExecutorError

RESPONSE_TIMEOUT_S: Final = 10
KILLED: Final = 128
# How Python says that an answer has another form than QEMU's agent gives it: the guest can write anything.
MALFORMED_ERRORS: Final = (LookupError, TypeError, ValueError, AttributeError)
NO_INPUT: Final = b"dms: a command in a virtual machine gets no input\r\n"


class GuestAgent:
    """The guest agent of one virtual machine.

    `run` runs `ask-agent` with some arguments beside QEMU, and returns its output. `locks`: a folder for lock files.
    """

    def __init__(self, run: Callable[[list[str]], bytes], name: str, locks: Path) -> None:
        self._run = run
        self._lock = locks / f"agent-{hashlib.sha256(name.encode()).hexdigest()[:2]}.lock"

    def send_command(self, command: str, **arguments: Any) -> Any:
        """Return the agent's answer. Raise ExecutorError if it refuses, or if the guest has no agent."""
        request = json.dumps({"execute": command} | ({"arguments": arguments} if arguments else {}))
        with hold_file_lock(self._lock):
            output = self._run([str(RESPONSE_TIMEOUT_S), str(secrets.randbelow(1 << 31)), request])
        try:
            response = json.loads(output)
            if "return" in response:
                return response["return"]
            detail = str(response["error"]["desc"])[:500]
        except ValueError, KeyError, TypeError, RecursionError:
            detail = (
                "its guest agent does not answer: the image needs qemu-guest-agent, and time to boot; "
                "without a command, you get the console"
            )
            raise ExecutorError(Cause.START_FAILED, detail) from None
        raise ExecutorError(Cause.START_FAILED, f"the guest agent refuses: {detail}")

    def kill(self, pid: int) -> None:
        """Kill a command if it still runs. After its end or a reboot, another process may have its number."""
        state = self.send_command("guest-exec-status", pid=pid)
        if isinstance(state, dict) and state.get("exited") is False:
            self.send_command("guest-exec", path="kill", arg=["-9", str(pid)])


def build_bad_response_error() -> ExecutorError:
    """Return the error for an answer in another form."""
    return ExecutorError(Cause.START_FAILED, "the answer of the guest agent is not understood")


class AgentCommand:
    """A command in a guest; implements `deployments.worker_interfaces.Terminal`."""

    def __init__(self, agent: GuestAgent, command: ExecCommand) -> None:
        self._agent, argv = agent, command.argv
        if command.ssh:
            detail = (
                "commands in a virtual machine get no input, which ssh needs: use the guest's own SSH server"
            )
            raise ExecutorError(Cause.START_FAILED, detail)
        if command.user not in ("", "root", "0"):
            raise ExecutorError(
                Cause.START_FAILED, "a command in a virtual machine runs as root: leave the user out"
            )
        started = agent.send_command(
            "guest-exec", path=argv[0], arg=list(argv[1:]), **{"capture-output": True}
        )
        try:
            self._pid = int(started["pid"])
        except MALFORMED_ERRORS:
            raise build_bad_response_error() from None
        self.handle = str(self._pid)
        self._output = self._read()
        self._code: int | None = None
        self._input_dropped = self._closed = False

    def read(self) -> tuple[str, bytes] | None:
        """Return the next output, which comes when the command has ended; None after the last."""
        try:
            return next(self._output, None)
        except MALFORMED_ERRORS:
            raise build_bad_response_error() from None

    def _read(self) -> Iterator[tuple[str, bytes]]:
        polls = 0
        while not self._closed:
            state = self._agent.send_command("guest-exec-status", pid=self._pid)
            if state["exited"]:
                self._code = KILLED + state["signal"] if "signal" in state else int(state.get("exitcode", 0))
                break
            time.sleep(compute_backoff_s(polls, first_s=0.05, max_s=0.8))
            polls += 1
        else:
            return
        if self._input_dropped:
            yield "stderr", NO_INPUT
        for stream, name in (("stdout", "out"), ("stderr", "err")):
            if data := base64.b64decode(state.get(f"{name}-data") or ""):
                yield stream, data
            if state.get(f"{name}-truncated"):
                yield "stderr", b"dms: the guest agent has cut off the rest of the output\n"

    def write(self, data: bytes) -> None:
        """Note that there was input, which the agent cannot pass on after the start."""
        self._input_dropped = True

    def close_input(self) -> None:
        """Do nothing: the command has no input."""

    def resize(self, rows: int, columns: int) -> None:
        """Do nothing: the command has no terminal."""

    def signal(self, name: str) -> None:
        """Send a signal to the command, if the guest has a program `kill`."""
        number = str(int(sessions.parse_signal_name(name)))
        with suppress(ExecutorError):
            self._agent.send_command("guest-exec", path="kill", arg=[f"-{number}", self.handle])

    def wait(self) -> int:
        """Return the exit code, or 128 and the signal."""
        return KILLED if self._code is None else self._code

    def close(self) -> None:
        """Kill the command if it still runs."""
        if self._code is None and not self._closed:
            with suppress(ExecutorError):
                self._agent.kill(self._pid)
        self._closed = True
