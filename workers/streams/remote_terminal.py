"""A terminal of an allocation or a volume on another node or site. The rest of this site sees a usual `Terminal`.

Both speak the protocol of people's terminals (docs/terminal.md): a node over a channel, and a site over a WebSocket.
The ticket for that is the answer to a signed message, and is valid once and for half a minute.
"""

from __future__ import annotations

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
from deployments.access.worker_interfaces import ExecCommand, OpenFailedError
from deployments.models import Allocation
from deployments.remote.services.routing import RoutedResponse, route_to_allocation, route_to_site
from deployments.rules.browsing import BROWSE_SINCE, COPYING, FOR_SSH, SSH_SINCE, SYNC_SINCE, SYNCING
from deployments.storage.volume.remote.messages import FILES
from deployments.storage.volume.remote.selectors import explain_legacy_volume_site
from node.models import Peer, Volume
from node.workers.stopping import shut_down_socket_on_stop
from workers.streams.channel import Broken, Closed
from workers.streams.node import open_stream
from workers.streams.questions import Exec, VolumeFiles
from workers.transport.sockets import SiteSocket

ALIVE_S = 10.0
# So many pieces of output may come while input is being sent.
EARLY_MAX = 16
ENDED = (ConnectionClosed, Closed)


class ConnectionLost(RuntimeError):
    """The connection was lost before the command ended."""


class Link(Protocol):
    """A WebSocket or a channel."""

    def recv(self, timeout: float | None = None) -> bytes | str: ...

    def send(self, message: bytes | str, /) -> None: ...

    def close(self) -> None: ...


def open_remote(target: Allocation | Volume, command: ExecCommand) -> RemoteTerminal:
    """Run `command` on the node or site of an allocation or a volume; Unopened says why that is not possible."""
    kind = TurnTerminal if command.files in COPYING else RemoteTerminal
    if command.ssh:
        kind = SshTerminal
    try:
        if target.node.site:
            terminal = kind(_socket_to(target, command), "the site that runs it")
        else:
            question = (
                Exec(target.pk, command)
                if isinstance(target, Allocation)
                else VolumeFiles(target.pk, command)
            )
            terminal = kind(open_stream(target.node, question), f"the node {target.node.name}")
    except Refusal as refusal:
        raise OpenFailedError.from_refusal(refusal) from refusal
    terminal.begin()
    return terminal


def _socket_to(target: Allocation | Volume, command: ExecCommand) -> ClientConnection:
    """Ask a site for a ticket, and open its WebSocket."""
    answer = (
        _ask_allocation(target, command) if isinstance(target, Allocation) else _ask_volume(target, command)
    )
    path = str(answer.payload.get("Path", ""))
    if not path.startswith("/ws/site/exec/"):
        raise OpenFailedError("exec_failed", "the answer of the other site has no path to a terminal")
    most = 4 * NUMBERS.exec_window_bytes
    socket = SiteSocket(
        answer.places, path, timeout_s=NUMBERS.stream_open_timeout_s, alive_s=ALIVE_S, max_size=most
    ).open()
    if command.files in COPYING:
        shut_down_socket_on_stop(socket.socket)
        if socket.socket.family != AF_UNIX:  # a tunnel has this limit itself
            socket.socket.setsockopt(IPPROTO_TCP, TCP_USER_TIMEOUT, int(NUMBERS.transfer_silent_s * 1000))
    return socket


def _ask_allocation(allocation: Allocation, command: ExecCommand) -> RoutedResponse:
    asked = {
        "Command": list(command.argv),
        "TTY": command.tty,
        "Rows": command.rows,
        "Columns": command.columns,
        "Term": command.term,
        "User": command.user,
    } | ({"Attach": True} if command.attach else {})
    if command.files:
        asked["Files"] = command.files
        demand_release(
            allocation.node.site, SSH_SINCE if command.files in FOR_SSH else BROWSE_SINCE, "work on files"
        )
    return route_to_allocation(allocation, "exec", asked)


def demand_release(site: str, since: str, what: str) -> None:
    """Raise OpenFailedError if a site runs a release before `since`."""
    peer = Peer.objects.filter(did=site).first()
    if peer is not None and not peer.has_min_release(since):
        text = f"{peer} runs release {peer.version or 'unknown'}, and this {what} needs {since}"
        raise OpenFailedError("older_release", text)


def _ask_volume(volume: Volume, command: ExecCommand) -> RoutedResponse:
    if why := explain_legacy_volume_site(volume.node):
        raise OpenFailedError("older_release", why)
    if command.files in SYNCING:
        demand_release(volume.node.site, SYNC_SINCE, "work on files")
    asked = {
        "Peer": volume.node.peer_id,
        "Name": volume.stored_as,
        "Files": command.files,
        "Command": list(command.argv),
    }
    return route_to_site(volume.node.site, FILES, asked)


class RemoteTerminal:
    """The `Terminal` of a command elsewhere. It sends input only as fast as the other side, `where`, accepts it."""

    def __init__(self, socket: Link, where: str) -> None:
        self.handle = ""
        self._socket, self._where = socket, where
        self._stream = "stdout"
        self._window = NUMBERS.exec_window_bytes
        self._on_the_way = 0
        self._taken = threading.Condition()
        self._over = self._silent = False
        self._code: int | None = None
        self._problem = ""

    def begin(self) -> None:
        """Wait until the command runs; Unopened says why it does not."""
        unopened = f"{self._where} did not open the terminal"
        try:
            document = json.loads(self._socket.recv(NUMBERS.stream_open_timeout_s))
        except (*ENDED, TimeoutError, ValueError) as fault:
            self.close()
            code = "node_away" if isinstance(fault, Broken) else "exec_failed"
            raise OpenFailedError(code, f"{unopened}: {str(fault) or 'no answer'}") from None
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
        while not self._silent:
            if piece := self._next():
                return piece
        return None

    def _next(self, timeout_s: float | None = None) -> tuple[str, bytes] | None:
        """Take one message, and return it if it is output."""
        try:
            message = self._socket.recv(timeout_s)
        except ENDED as fault:
            self._silent = True
            self._end(f"the connection to {self._where} was lost: {fault}")
            return None
        if isinstance(message, bytes):
            return self._stream, message
        document = json.loads(message)
        if "stream" in document:
            self._stream = "stderr" if document["stream"] == "stderr" else "stdout"
        elif "taken" in document:
            with self._taken:
                self._on_the_way -= int(document["taken"])
                self._taken.notify_all()
        elif "exit" in document:
            self._code, self._silent = int(document["exit"]), True
            self._end("")
        elif "error" in document:
            self._silent = True
            self._end(Refusal.from_problem(document["error"], detail=f"{self._where} ended it").detail)
        return None

    def _await_room(self) -> None:
        self._taken.wait()

    def _end(self, problem: str) -> None:
        with self._taken:
            self._problem = self._problem or problem
            self._over = True
            self._taken.notify_all()

    def write(self, data: bytes) -> None:
        """Send input, no faster than the other side accepts it. An empty one says that the session is in use."""
        for start in range(0, len(data) or 1, self._window):
            part = data[start : start + self._window]
            with self._taken:
                while not self._over and self._on_the_way + len(part) > self._window:
                    self._await_room()
                if self._over:
                    return
                self._on_the_way += len(part)
            self._send(part)

    def close_input(self) -> None:
        """Signal the end of the input."""
        self._say(eof=True)

    def resize(self, rows: int, columns: int) -> None:
        """Tell the command the size of its window."""
        self._say(resize=[rows, columns])

    def signal(self, name: str) -> None:
        """Send a signal; the other side refuses names that it does not know."""
        self._say(signal=name)

    def _say(self, **message: object) -> None:
        self._send(json.dumps(message))

    def _send(self, message: str | bytes) -> None:
        try:
            self._socket.send(message)
        except ENDED:
            self._end(f"the connection to {self._where} was lost")

    def wait(self) -> int:
        """Return the exit code; ConnectionLost when there is none."""
        if self._code is None:
            raise ConnectionLost(self._problem or "it was closed")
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
        except ConnectionLost as error:
            raise Refusal("connection_lost", str(error), status=409) from None


class TurnTerminal(RemoteTerminal):
    """For one thread that writes and reads in turn. It gives up when the other side keeps it waiting."""

    def __init__(self, socket: Link, where: str) -> None:
        super().__init__(socket, where)
        self._early: list[tuple[str, bytes]] = []

    def read(self) -> tuple[str, bytes] | None:
        """Return the next bytes of the output; None at its end."""
        self._until = time.monotonic() + NUMBERS.transfer_silent_s
        while not self._early and not self._silent:
            self._await_room()
        return self._early.pop(0) if self._early else None

    def write(self, data: bytes) -> None:
        """Send input, no faster than the other side accepts it."""
        self._until = time.monotonic() + NUMBERS.transfer_silent_s
        super().write(data)

    def _await_room(self) -> None:
        left_s = self._until - time.monotonic()
        # Anything else from the other side ends the work, as silence does.
        with suppress(TimeoutError, ValueError, TypeError, AttributeError):
            if left_s > 0 and len(self._early) < EARLY_MAX:
                self._early += filter(None, [self._next(left_s)])
                return
        self._silent = True
        self._end(f"{self._where} does not answer")
