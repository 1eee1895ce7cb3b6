"""Terminals in a container: runs a command with the engine's exec, or attaches to the main process.

The engine does not end an exec'd process when its connection ends, so this module does. It signals the process from the
host if it may, and otherwise through a small script inside the container.
"""

import secrets
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import cast
from urllib.parse import quote

from docker.errors import APIError, NotFound

from capabilities.rules.variables import parse_variables
from deployments.worker_interfaces import ExecCommand, OpenFailedError
from workers.docker.engine import Engine
from workers.docker.hijack import open_hijacked_stream
from workers.docker.hooks.backup_pause import ExecLock
from workers.docker.rules.documents import Container, ContainerState
from workers.docker.streams import iter_frames
from workers.executors import rules as shell
from workers.executors import sessions
from workers.executors.base import Cause, ExecutorError
from workers.executors.ssh_scripts import build_hang_up_argv

CHUNK_BYTES = 65_536
STREAMS = {1: "stdout", 2: "stderr"}
END_S = 5.0
PAUSE_S = 0.02
CONSOLE_SIZE_API = (1, 42)  # since this API version, the start of an exec accepts the size of the terminal
LOST_CODE = 137
NOT_RUN = b"OCI runtime exec failed"
UNKNOWN_USER = b"unable to find user "
# The mark of an ssh session begins so, which tells another process how to end it.
SSH_PREFIX = "ssh-"
MISSING = ("not found", "no such file")
NOT_FOUND_CODE, NOT_STARTED_CODE = 127, 126
# Before that version the size is set after the start, which is too late for a command that asks for it at once.
RESIZE_SCRIPT = 'stty rows "$1" cols "$2" 2>/dev/null; shift 2; exec "$@"'
# Sends the signal $2 to every process whose environment holds the mark $1.
SIGNAL_SCRIPT = r"""
for folder in /proc/[0-9]*; do
  tr '\0' '\n' 2>/dev/null < "$folder/environ" | grep -qxF "$1" && kill -s "$2" "${folder#/proc/}" 2>/dev/null
done
exit 0
"""

READ_BYTES = 4_096


class DockerTerminal:
    """One exec; implements `deployments.worker_interfaces.Terminal`.

    `lines` are command lines to try in turn: if the container lacks the program of one, the next follows. `handle`
    identifies the command later, by its mark and its user.
    """

    def __init__(
        self,
        engine: Engine,
        container: str,
        command: ExecCommand,
        lines: list[list[str]],
        document: Container,
        lock: ExecLock,
    ) -> None:
        config = document.get("Config") or {}
        self._engine = engine
        self._container = container
        self._lock = lock
        self._command = command
        self._lines = lines
        self._user = command.user or str(config.get("User") or "")
        self._mark = (SSH_PREFIX if command.ssh else "") + secrets.token_hex(12)
        self.handle = f"{self._mark}:{self._user}"
        present = list(parse_variables(config.get("Env") or ()))
        self._environment = shell.build_terminal_variables(command, present, self._mark)
        self._window = (command.rows, command.columns)
        self._start_error = ""
        self._closed = False
        self._start()

    def _start(self) -> None:
        """Start the first of the remaining command lines."""
        command = self._command
        body: dict[str, object] = {"Detach": False, "Tty": command.tty}
        if command.tty and supports_console_size(self._engine):
            body["ConsoleSize"] = list(self._window)
        with self._lock.hold_for_exec(), self._engine.translate_errors("preparing the command"):
            self._exec = self._engine.client().exec_create(
                self._container,
                self._lines.pop(0),
                stdin=True,
                tty=command.tty,
                environment=self._environment,
                user=self._user,
            )["Id"]
            self._connection, buffered = open_hijacked_stream(self._engine, f"/exec/{self._exec}/start", body)
        chunks = iter_socket_chunks(self._connection, buffered)
        self._pieces: Iterator[tuple[str, bytes]] = (
            (("stdout", chunk) for chunk in chunks)
            if command.tty
            else ((STREAMS.get(number, "stdout"), payload) for number, payload in iter_frames(chunks))
        )
        self._first = True
        if command.tty:
            self.resize(*self._window)

    def read(self) -> tuple[str, bytes] | None:
        """Return the next piece of output, None after the last."""
        piece = next(self._pieces, None)
        if (
            self._first
            and piece
            and self._command.ssh
            and piece[1].startswith(UNKNOWN_USER + f"{self._user}:".encode())
        ):
            raise OpenFailedError("unknown_user", f"the container has no user {self._user}")
        if self._first and piece is not None and piece[1].startswith(NOT_RUN):
            # The engine's own error message takes the place of the command's output.
            if self._lines:
                self._connection.close()
                self._start()
                return self.read()
            self._start_error = piece[1].decode(errors="replace")
            piece = ("stderr", piece[1])
        self._first = False
        return piece

    def write(self, data: bytes) -> None:
        """Send input to the command. If it has ended, the input is dropped."""
        with suppress(OSError):
            self._connection.sendall(data)

    def close_input(self) -> None:
        """Close the command's input; in a terminal, send the end-of-file character instead.

        Over TLS, closing the input also closes the output.
        """
        if self._command.tty:
            self.write(b"\x04")
            return
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_WR)

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of the terminal. Harmless when the command has ended."""
        self._window = (rows, columns)
        with (
            suppress(APIError),
            self._engine.translate_errors("resizing the terminal", passthrough=(APIError,)),
        ):
            self._engine.client().exec_resize(self._exec, height=rows, width=columns)

    def signal(self, name: str) -> None:
        """Send a signal to every process in the command's session."""
        number = sessions.parse_signal_name(name)
        if not self._try_on_host(lambda leader: sessions.signal_session(leader, number)):
            self._signal_inside(name)

    def wait(self) -> int:
        """Return the exit code. ExecutorError when the connection is lost but the command still runs."""
        deadline = time.monotonic() + END_S
        while True:
            state = self._inspect_exec()
            if state is None:
                return LOST_CODE
            if not state.get("Running") and state.get("ExitCode") is not None:
                if self._start_error:
                    return (
                        NOT_FOUND_CODE
                        if any(word in self._start_error for word in MISSING)
                        else NOT_STARTED_CODE
                    )
                return int(state["ExitCode"])
            if time.monotonic() > deadline:
                raise ExecutorError(Cause.ENGINE_UNREACHABLE, "the connection to the command was lost")
            time.sleep(PAUSE_S)

    def close(self) -> None:
        """End the processes of the session, or only hang it up for ssh. Then close the connection."""
        if self._closed:
            return
        self._closed = True
        try:
            self._terminate_session()
        finally:
            with suppress(OSError):
                self._connection.shutdown(socket.SHUT_RDWR)
            self._connection.close()

    def _terminate_session(self) -> None:
        state = self._inspect_exec()
        if state is None or not state.get("Running"):
            return
        if self._command.ssh:
            if not self._try_on_host(lambda leader: sessions.hang_up(leader, tty=self._command.tty)):
                with self._lock.hold_for_exec():
                    _hang_up_inside(self._engine, self._container, self._mark, self._user)
            return
        if self._try_on_host(sessions.terminate_session):
            return
        self._signal_inside("HUP")
        deadline = time.monotonic() + sessions.HANG_UP_S
        while (state := self._inspect_exec()) and state.get("Running") and time.monotonic() < deadline:
            time.sleep(PAUSE_S)
        self._signal_inside("KILL")

    def _inspect_exec(self) -> ContainerState | None:
        with self._engine.translate_errors(
            "inspecting the command", Cause.ENGINE_UNREACHABLE, passthrough=(NotFound,)
        ):
            try:
                state = cast("ContainerState", self._engine.client().exec_inspect(self._exec))
            except NotFound:
                return None
        return state

    def _try_on_host(self, act: Callable[[int], object]) -> bool:
        """Call `act` with the pid of the command; False when it is not visible or may not be signalled."""
        leader = int((self._inspect_exec() or {}).get("Pid") or 0)
        if leader <= 1 or not is_pid_in_container(leader, self._container):
            return False
        try:
            act(leader)
        except PermissionError:
            return False
        return True

    def _signal_inside(self, name: str) -> None:
        with self._lock.hold_for_exec():
            signal_marked(self._engine, self._container, f"{shell.MARK}={self._mark}", name, self._user)


def open_docker_terminal(
    engine: Engine, document: Container, command: ExecCommand, lock: ExecLock
) -> DockerTerminal:
    """Run `command` in the container of `document`. ExecutorError with the engine's message when that fails."""
    lines = [shell.build_terminal_argv(command)]
    if command.tty and not supports_console_size(engine):
        lines.insert(
            0, ["/bin/sh", "-c", RESIZE_SCRIPT, "sh", str(command.rows), str(command.columns), *lines[0]]
        )
    return DockerTerminal(engine, str(document["Id"]), command, lines, document, lock)


def kill_orphaned_terminal(engine: Engine, document: Container, handle: str) -> None:
    """Kill the processes of a terminal whose process here has died. An ssh session is only hung up."""
    mark, _, user = handle.partition(":")
    if mark.startswith(SSH_PREFIX):
        _hang_up_inside(engine, str(document["Id"]), mark, user)
    elif mark:
        signal_marked(engine, str(document["Id"]), f"{shell.MARK}={mark}", "KILL", user)


def signal_marked(engine: Engine, container: str, mark: str, name: str, user: str) -> None:
    """Signal every process in the container whose environment holds `mark`, through a script inside the container."""
    _run_inside(engine, container, ["/bin/sh", "-c", SIGNAL_SCRIPT, "sh", mark, name], user)


def _hang_up_inside(engine: Engine, container: str, mark: str, user: str) -> None:
    _run_inside(engine, container, build_hang_up_argv(f"{shell.MARK}={mark}"), user)


def _run_inside(engine: Engine, container: str, argv: list[str], user: str) -> None:
    with (
        engine.translate_errors("ending the command", Cause.ENGINE_UNREACHABLE, passthrough=(APIError,)),
        suppress(APIError),
    ):
        created_exec = engine.client().exec_create(container, argv, user=user, stdout=False, stderr=False)
        engine.client().exec_start(created_exec["Id"])


def supports_console_size(engine: Engine) -> bool:
    """Say whether the engine can set the size of a terminal before the command runs."""
    version = str(engine.client().api_version)
    # Podman names a version of the API that has the member, but may run the command before it sets the size.
    return (
        not engine.traits.podman and tuple(int(part) for part in version.split(".")[:2]) >= CONSOLE_SIZE_API
    )


def iter_socket_chunks(connection: socket.socket, buffered: bytes) -> Iterator[bytes]:
    """Yield what was already read, and then the rest until the connection ends."""
    if buffered:
        yield buffered
    with suppress(OSError):
        while chunk := connection.recv(CHUNK_BYTES):
            yield chunk


def is_pid_in_container(pid: int, container: str) -> bool:
    """Say whether this host's process `pid` belongs to the container, which it does not with a remote engine."""
    try:
        return container in Path(f"/proc/{pid}/cgroup").read_text()
    except OSError:
        return False


class StdinSession:
    """A session that only sends; implements `deployments.worker_interfaces.Terminal`.

    With its end, the engine closes the input of the container (`StdinOnce`). The container itself continues.
    """

    handle = ""
    streams = "stdin=1"

    def __init__(self, engine: Engine, document: Container) -> None:
        if not (document.get("Config") or {}).get("OpenStdin"):
            detail = "its standard input is closed: `stdin_once: true` in its file opens it"
            raise ExecutorError(Cause.START_FAILED, detail)
        path = f"/containers/{quote(str(document['Id']))}/attach?stream=1&{self.streams}"
        self._connection, self._buffered = open_hijacked_stream(engine, path, {})

    def read(self) -> tuple[str, bytes] | None:
        """Wait for the end of the session. There is no output: the log has it."""
        with suppress(OSError):
            while self._connection.recv(READ_BYTES):
                continue
        return None

    def write(self, data: bytes) -> None:
        """Send input. If the process has ended, the input is dropped."""
        with suppress(OSError):
            self._connection.sendall(data)

    def close_input(self) -> None:
        """Say that the input has ended."""
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_WR)

    def resize(self, rows: int, columns: int) -> None:
        """Do nothing: there is no terminal."""

    def signal(self, name: str) -> None:
        """Do nothing: the process belongs to the allocation."""

    def wait(self) -> int:
        """Return 0: the exit code of the process is that of the allocation."""
        return 0

    def close(self) -> None:
        """End the session."""
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)
        self._connection.close()


class ConsoleSession(StdinSession):
    """A session in the terminal of a container's own process. It begins with the lines that are written already."""

    streams = "stdin=1&stdout=1&stderr=1&logs=1"

    def __init__(self, engine: Engine, document: Container, command: ExecCommand) -> None:
        if not (document.get("Config") or {}).get("Tty"):
            raise ExecutorError(
                Cause.START_FAILED, "it has no terminal: `tty: true` in its file gives it one"
            )
        super().__init__(engine, document)
        self._engine, self._container = engine, str(document["Id"])
        self._chunks = iter_socket_chunks(self._connection, self._buffered)
        try:
            # Attached to a container that has just ended, the engine would wait for its next start.
            with engine.translate_errors("inspecting the container", Cause.GONE):
                if not engine.client().inspect_container(self._container)["State"]["Running"]:
                    raise ExecutorError(Cause.GONE, "the container does not run")
            # A prompt is no whole line, so the log lacks it. A shell prints it again when it gets a size.
            self.resize(command.rows, command.columns)
        except ExecutorError:
            self.close()
            raise

    def read(self) -> tuple[str, bytes] | None:
        """Return the next piece of output, None after the last."""
        chunk = next(self._chunks, None)
        return None if chunk is None else ("stdout", chunk)

    def close_input(self) -> None:
        """Send the end-of-file character."""
        self.write(b"\x04")

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of the terminal. Harmless when the process has ended."""
        with (
            suppress(APIError),
            self._engine.translate_errors("resizing the terminal", passthrough=(APIError,)),
        ):
            self._engine.client().resize(self._container, height=rows, width=columns)
