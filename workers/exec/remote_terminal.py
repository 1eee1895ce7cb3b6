"""A terminal of an allocation or a volume on another node or site. The rest of this site sees a usual `Terminal`.

Both speak the terminal protocol (docs/development/protocols.md): a node over a channel, and a site over a WebSocket.
The ticket for that is the answer to a signed message, and is valid once and for half a minute.
"""

import json
import threading
import time
from contextlib import suppress
from socket import AF_UNIX, IPPROTO_TCP, TCP_USER_TIMEOUT
from typing import Protocol

from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.browse.rules import COPYING
from deployments.models import Allocation
from deployments.remote.services.routing import RoutedResponse, route_to_allocation, route_to_site
from deployments.volumes.messages import FILES
from deployments.worker_interfaces import ExecCommand, OpenFailedError
from node.models import Volume
from node.workers.stopping import shut_down_socket_on_stop
from workers.streams.channel import ChannelBrokenError, ChannelClosedError
from workers.streams.node import Exec, VolumeFiles, open_node_stream
from workers.transport.sockets import SiteSocket

ALIVE_S = 10.0
# So many pieces of output may come while input is being sent.
EARLY_MAX = 16
CLOSED_ERRORS = (ConnectionClosed, ChannelClosedError)


class ConnectionLostError(RuntimeError):
    """The connection was lost before the command ended."""


class MessageLink(Protocol):
    """A WebSocket or a channel."""

    def recv(self, timeout: float | None = None) -> bytes | str: ...

    def send(self, message: bytes | str, /) -> None: ...

    def close(self) -> None: ...


def open_remote_terminal(target: Allocation | Volume, command: ExecCommand) -> RemoteTerminal:
    """Run `command` on the node or site of an allocation or a volume, or raise OpenFailedError."""
    kind = HalfDuplexTerminal if command.files in COPYING else RemoteTerminal
    if command.ssh:
        kind = SshTerminal
    try:
        if target.node.site:
            terminal = kind(_open_site_socket(target, command), "the site that runs it")
        else:
            request = (
                Exec(target.pk, command)
                if isinstance(target, Allocation)
                else VolumeFiles(target.pk, command)
            )
            terminal = kind(open_node_stream(target.node, request), f"the machine {target.node.name}")
    except Refusal as refusal:
        raise OpenFailedError.from_refusal(refusal) from refusal
    terminal.wait_until_started()
    return terminal


def _open_site_socket(target: Allocation | Volume, command: ExecCommand) -> ClientConnection:
    """Ask a site for a ticket, and open its WebSocket."""
    response = (
        _request_allocation_ticket(target, command)
        if isinstance(target, Allocation)
        else _request_volume_ticket(target, command)
    )
    path = str(response.payload.get("Path", ""))
    if not path.startswith("/ws/site/exec/"):
        raise OpenFailedError("exec_failed", "the answer of the other site has no path to a terminal")
    max_bytes = 4 * NUMBERS.exec_window_bytes
    socket = SiteSocket(
        response.places, path, timeout_s=NUMBERS.stream_open_timeout_s, alive_s=ALIVE_S, max_size=max_bytes
    ).open()
    if command.files in COPYING:
        shut_down_socket_on_stop(socket.socket)
        if socket.socket.family != AF_UNIX:  # a tunnel has this limit itself
            socket.socket.setsockopt(IPPROTO_TCP, TCP_USER_TIMEOUT, int(NUMBERS.transfer_silent_s * 1000))
    return socket


def _request_allocation_ticket(allocation: Allocation, command: ExecCommand) -> RoutedResponse:
    request = {
        "Command": list(command.argv),
        "TTY": command.tty,
        "Rows": command.rows,
        "Columns": command.columns,
        "Term": command.term,
        "User": command.user,
    } | ({"Attach": True} if command.attach else {})
    if command.files:
        request["Files"] = command.files
    return route_to_allocation(allocation, "exec", request)


def _request_volume_ticket(volume: Volume, command: ExecCommand) -> RoutedResponse:
    request = {
        "Peer": volume.node.peer_id,
        "Name": volume.stored_as,
        "Files": command.files,
        "Command": list(command.argv),
    }
    return route_to_site(volume.node.site, FILES, request)


class RemoteTerminal:
    """The `Terminal` of a command elsewhere. It sends input only as fast as the other side, `where`, accepts it."""

    def __init__(self, socket: MessageLink, where: str) -> None:
        self.handle = ""
        self._socket, self._where = socket, where
        self._stream = "stdout"
        self._window = NUMBERS.exec_window_bytes
        self._in_flight_bytes = 0
        self._condition = threading.Condition()
        self._ended = self._output_ended = False
        self._code: int | None = None
        self._problem = ""

    def wait_until_started(self) -> None:
        """Wait until the command runs, or raise OpenFailedError."""
        unopened = f"{self._where} did not open the terminal"
        try:
            document = json.loads(self._socket.recv(NUMBERS.stream_open_timeout_s))
        except (*CLOSED_ERRORS, TimeoutError, ValueError) as error:
            self.close()
            if isinstance(error, ChannelBrokenError):
                code = "node_away"
            else:
                code = "no_answer" if isinstance(error, TimeoutError) else "exec_failed"
            raise OpenFailedError(code, f"{unopened}: {str(error) or 'no answer'}") from None
        if "started" not in document:
            self.close()
            raise OpenFailedError.from_refusal(
                Refusal.from_problem(document.get("error"), "exec_failed", unopened)
            )
        self._window = max(1, int(document["started"].get("window") or self._window))
        # With it, the node ends the command if this process dies.
        self.handle = str(document["started"].get("handle", ""))[:160]

    def read(self) -> tuple[str, bytes] | None:
        """Return the next bytes of the output; None at its end."""
        while not self._output_ended:
            if piece := self._receive_message():
                return piece
        return None

    def _receive_message(self, timeout_s: float | None = None) -> tuple[str, bytes] | None:
        """Take one message, and return it if it is output."""
        try:
            message = self._socket.recv(timeout_s)
        except CLOSED_ERRORS as error:
            self._output_ended = True
            self._end(f"the connection to {self._where} was lost: {error}")
            return None
        if isinstance(message, bytes):
            return self._stream, message
        document = json.loads(message)
        if "stream" in document:
            self._stream = "stderr" if document["stream"] == "stderr" else "stdout"
        elif "taken" in document:
            with self._condition:
                self._in_flight_bytes -= int(document["taken"])
                self._condition.notify_all()
        elif "exit" in document:
            self._code, self._output_ended = int(document["exit"]), True
            self._end("")
        elif "error" in document:
            self._output_ended = True
            self._end(Refusal.from_problem(document["error"], detail=f"{self._where} ended it").detail)
        return None

    def _wait_for_window(self) -> None:
        self._condition.wait()

    def _end(self, problem: str) -> None:
        with self._condition:
            self._problem = self._problem or problem
            self._ended = True
            self._condition.notify_all()

    def write(self, data: bytes) -> None:
        """Send input, no faster than the other side accepts it. An empty one says that the session is in use."""
        for start in range(0, len(data) or 1, self._window):
            part = data[start : start + self._window]
            with self._condition:
                while not self._ended and self._in_flight_bytes + len(part) > self._window:
                    self._wait_for_window()
                if self._ended:
                    return
                self._in_flight_bytes += len(part)
            self._send(part)

    def close_input(self) -> None:
        """Signal the end of the input."""
        self._send_json(eof=True)

    def resize(self, rows: int, columns: int) -> None:
        """Tell the command the size of its window."""
        self._send_json(resize=[rows, columns])

    def signal(self, name: str) -> None:
        """Send a signal; the other side refuses names that it does not know."""
        self._send_json(signal=name)

    def _send_json(self, **message: object) -> None:
        self._send(json.dumps(message))

    def _send(self, message: str | bytes) -> None:
        try:
            self._socket.send(message)
        except CLOSED_ERRORS:
            self._end(f"the connection to {self._where} was lost")

    def wait(self) -> int:
        """Return the exit code; ConnectionLostError when there is none."""
        if self._code is None:
            raise ConnectionLostError(self._problem or "it was closed")
        return self._code

    def close(self) -> None:
        """Close the socket, so that the other side ends the command."""
        self._end("it was closed")
        self._socket.close()


class SshTerminal(RemoteTerminal):
    """For an ssh session, whose client is told why the other side has ended it."""

    def wait(self) -> int:
        """Return the exit code; Refusal when there is none."""
        try:
            return super().wait()
        except ConnectionLostError as error:
            raise Refusal("connection_lost", str(error), status=409) from None


class HalfDuplexTerminal(RemoteTerminal):
    """For one thread that writes and reads in turn. It gives up when the other side keeps it waiting."""

    def __init__(self, socket: MessageLink, where: str) -> None:
        super().__init__(socket, where)
        self._early: list[tuple[str, bytes]] = []

    def read(self) -> tuple[str, bytes] | None:
        """Return the next bytes of the output; None at its end."""
        self._until = time.monotonic() + NUMBERS.transfer_silent_s
        while not self._early and not self._output_ended:
            self._wait_for_window()
        return self._early.pop(0) if self._early else None

    def write(self, data: bytes) -> None:
        """Send input, no faster than the other side accepts it."""
        self._until = time.monotonic() + NUMBERS.transfer_silent_s
        super().write(data)

    def _wait_for_window(self) -> None:
        left_s = self._until - time.monotonic()
        # Anything else from the other side ends the work, as silence does.
        with suppress(TimeoutError, ValueError, TypeError, AttributeError):
            if left_s > 0 and len(self._early) < EARLY_MAX:
                self._early += filter(None, [self._receive_message(left_s)])
                return
        self._output_ended = True
        self._end(f"{self._where} does not answer")
