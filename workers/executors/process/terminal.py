"""Runs a command inside a sandbox: a helper (`joiner`) enters it, and this module holds the input and output."""

import array
import fcntl
import json
import os
import secrets
import select
import signal
import socket
import struct
import subprocess
import sys
import termios
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from capabilities.config.numbers import NUMBERS
from capabilities.rules.variables import parse_variables
from deployments.worker_interfaces import ExecCommand
from workers.executors import rules as shell
from workers.executors import sessions
from workers.executors.base import Cause, ExecutorError
from workers.executors.process import joiner
from workers.executors.process.sandbox import INNER_ID

CHUNK_BYTES = 65_536
READY_S = 10.0
END_S = joiner.END_S + 2.0
DRAIN_MS = 100  # how long output is read after the command's end, as its children may hold the streams open


def parse_sandbox_environment(argv: Sequence[str]) -> tuple[dict[str, str], str]:
    """Return the workload's environment and working directory, which it reads from the sandbox's command line."""
    words = list(argv)
    try:
        start = words.index("-i", words.index("/usr/bin/env")) + 1
        stop = words.index("/bin/sh", start)
    except ValueError:
        return {}, "/"
    pairs = parse_variables(words[start:stop])
    return pairs, words[stop + 4] if len(words) > stop + 4 else "/"


class ProcessTerminal:
    """One command in a sandbox; implements `deployments.worker_interfaces.Terminal`."""

    def __init__(self, request: Mapping[str, Any], init_pid: int, command: ExecCommand) -> None:
        if command.user not in ("", "nobody", str(INNER_ID)):
            detail = "a sandboxed process runs as nobody: leave the user out"
            raise ExecutorError(Cause.START_FAILED, detail)
        self.handle = secrets.token_hex(12)
        self._lock = threading.Lock()
        self._closed = False
        self._wake, self._woken = os.pipe()
        self._tty = command.tty
        self._hang_up = command.ssh is not None
        ours, theirs = socket.socketpair()
        pipe = subprocess.DEVNULL if command.tty else subprocess.PIPE
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-S", joiner.__file__, str(theirs.fileno())],
            stdin=pipe,
            stdout=pipe,
            stderr=pipe,
            pass_fds=[theirs.fileno()],
            env={"LC_ALL": "C"},
            cwd="/",
            start_new_session=True,
        )
        theirs.close()
        self._control = ours
        self._streams: dict[int, str] = {}
        self._input: int | None = None
        try:
            self._start_command(request, init_pid, command)
        except ExecutorError:
            self.close()
            raise

    def _start_command(self, request: Mapping[str, Any], init_pid: int, command: ExecCommand) -> None:
        environment, directory = parse_sandbox_environment(request["argv"])
        document = {
            "pid": init_pid,
            "join": request["join"],
            "max_processes": 0 if request["join"] else request["limits"]["pids"],
            "cpus": request["cpus"],
            "oom_score": NUMBERS.workload_oom_score,
            # A sandbox of an earlier release has one limit for both.
            "file_bytes": request["limits"].get("file_bytes", request["limits"]["disk_bytes"]),
            "argv": shell.build_terminal_argv(command),
            "environment": environment | shell.build_terminal_variables(command, environment, self.handle),
            "directory": directory,
            "tty": command.tty,
            "hang_up": self._hang_up,
            "rows": command.rows,
            "columns": command.columns,
        }
        self._control.settimeout(READY_S)
        try:
            self._control.sendall(json.dumps(document).encode() + b"\n")
            response, handles = _read_response(self._control)
        except OSError as error:
            raise ExecutorError(Cause.START_FAILED, f"entering the sandbox: {error}") from error
        self._control.settimeout(None)
        if not response.get("ready"):
            reason = response.get("error", "the helper ended")
            raise ExecutorError(Cause.START_FAILED, f"entering the sandbox: {reason}")
        process = self._process
        if command.tty:
            self._streams = {handles[0]: "stdout"}
            self._input = os.dup(handles[0])
        elif process.stdout and process.stderr and process.stdin:
            self._streams = {
                os.dup(process.stdout.fileno()): "stdout",
                os.dup(process.stderr.fileno()): "stderr",
            }
            self._input = os.dup(process.stdin.fileno())
            for file in (process.stdout, process.stderr, process.stdin):
                file.close()
        for handle in (*self._streams, self._input):
            if handle is not None:
                os.set_blocking(handle, False)

    def read(self) -> tuple[str, bytes] | None:
        """Return the next piece of output, None after the last."""
        while self._streams and not self._closed:
            poll = select.poll()
            over = self._process.poll() is not None
            for handle in (*self._streams, self._wake, *(() if over else (self._control.fileno(),))):
                poll.register(handle, select.POLLIN)
            ready = {handle for handle, _ in poll.poll(DRAIN_MS if over else None)}
            if not ready & set(self._streams):
                if over:
                    return None
                if self._control.fileno() in ready:
                    with suppress(subprocess.TimeoutExpired):
                        self._process.wait(READY_S)
                continue
            for handle in ready & set(self._streams):
                try:
                    chunk = os.read(handle, CHUNK_BYTES)
                except BlockingIOError:
                    continue
                except OSError:  # EIO means that no process has the terminal's other side open
                    chunk = b""
                if chunk:
                    return self._streams[handle], chunk
                if not self._tty:
                    os.close(handle)
                    del self._streams[handle]
                elif over or self._closed:
                    return None
                else:
                    self._wait_for_exit_or_close()
        return None

    def _wait_for_exit_or_close(self) -> None:
        while not self._closed and self._process.poll() is None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(joiner.HANG_UP_S)

    def write(self, data: bytes) -> None:
        """Send input to the command. If it has ended, the input is dropped."""
        left = memoryview(data)
        while left and not self._closed:
            with self._lock:
                handle = self._input
            if handle is None or self._process.poll() is not None:
                return
            try:
                left = left[os.write(handle, left) :]
            except BlockingIOError:
                poll = select.poll()
                for waited, what in ((handle, select.POLLOUT), (self._wake, select.POLLIN)):
                    poll.register(waited, what)
                poll.register(self._control, select.POLLIN)
                poll.poll()
            except OSError:
                return

    def close_input(self) -> None:
        """Close the command's input; in a terminal, send the end-of-file character instead."""
        if self._tty:
            self.write(b"\x04")
            return
        with self._lock:
            handle, self._input = self._input, None
        if handle is not None:
            os.close(handle)

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of the terminal. The kernel informs the command."""
        with self._lock, suppress(OSError):
            if self._tty and self._input is not None:
                fcntl.ioctl(self._input, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def signal(self, name: str) -> None:
        """Send a signal to every process in the command's session."""
        number = sessions.parse_signal_name(name)
        with suppress(OSError):
            self._control.sendall(json.dumps({"signal": int(number)}).encode() + b"\n")

    def wait(self) -> int:
        """Return the exit code."""
        if self._hang_up:  # the command may outlive `close`, which has to wake this thread
            self._wait_for_exit_or_close()
            if self._process.returncode is None:
                return 128 + signal.SIGHUP
        code = self._process.wait()
        return code if code >= 0 else 128 - code

    def close(self) -> None:
        """Close the connection to the helper, which then ends the session or hangs it up."""
        with self._lock:
            if self._closed:
                return
            self._closed = True
        os.write(self._woken, b"x")
        with suppress(OSError):
            self._control.shutdown(socket.SHUT_RDWR)
        try:
            self._process.wait(joiner.HANG_UP_S if self._hang_up else END_S)
        except subprocess.TimeoutExpired:
            if self._hang_up:  # the helper stays the parent of the surviving command
                threading.Thread(target=self._process.wait, name="terminal-reaper", daemon=True).start()
            else:
                self._process.send_signal(signal.SIGKILL)
                self._process.wait()
        with self._lock:
            handles = [*self._streams, *([] if self._input is None else [self._input])]
            self._streams, self._input = {}, None
        for handle in (*handles, self._wake, self._woken):
            os.close(handle)
        self._control.close()


def _read_response(control: socket.socket) -> tuple[dict[str, Any], list[int]]:
    """Return the helper's answer, and the descriptors that came with it."""
    received, handles = b"", array.array("i")
    while not received.endswith(b"\n"):
        chunk, passed, _, _ = socket.recv_fds(control, 65_536, 4)
        handles.extend(passed)
        if not chunk:
            break
        received += chunk
    response = json.loads(received) if received else {}
    return (response if isinstance(response, dict) else {}), list(handles)
