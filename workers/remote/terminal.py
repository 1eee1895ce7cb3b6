"""A terminal of an allocation or a volume on another site: opened by a signed message, carried by a WebSocket.

The answer to the signed message is a ticket, which is valid once and for half a minute. The WebSocket uses the same
format as terminals of people (docs/terminal.md). This site is the client, so the rest of it sees a usual `Terminal`.
"""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from socket import IPPROTO_TCP, TCP_USER_TIMEOUT
from typing import Any

from websockets.exceptions import ConnectionClosed, InvalidHandshake, InvalidURI
from websockets.sync.client import ClientConnection, connect

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.outside import Command, Unopened
from deployments.remote.services.routing import Routed, route_to_allocation, route_to_site, site_of
from deployments.rules.browsing import BROWSE_SINCE, COPYING
from deployments.storage.volume.remote.messages import FILES
from deployments.storage.volume.remote.selectors import only_listed
from node.models import Peer, Volume
from node.peers.rules.addresses import PIN_MARK
from node.workers.stopping import cut_when_stopping
from workers.transport.sockets import socket_to

ALIVE_S = 10.0
# So many pieces of output may come while input is being sent.
EARLY_MAX = 16


class ConnectionLost(RuntimeError):
    """The connection to the other site was lost before the command ended."""


def open_remote(allocation: Allocation, command: Command) -> RemoteTerminal:
    """Run `command` in the allocation on its site; Unopened says why that is not possible."""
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
        peer = Peer.objects.filter(did=site_of(allocation)).first()
        if peer is not None and not peer.reaches(BROWSE_SINCE):
            text = f"{peer} runs release {peer.version or 'unknown'}, which cannot show files: {BROWSE_SINCE} can"
            raise Unopened("older_release", text)
    return _opened(partial(route_to_allocation, allocation, "exec", asked), str(allocation))


def open_remote_volume(volume: Volume, command: Command) -> RemoteTerminal:
    """Work on the files of a volume on another site; Unopened says why that is not possible."""
    if why := only_listed(volume.node):
        raise Unopened("older_release", why)
    asked = {
        "Peer": volume.node.peer_id,
        "Name": volume.stored_as,
        "Files": command.files,
        "Command": list(command.argv),
    }
    kind = TurnTerminal if command.files in COPYING else RemoteTerminal
    return _opened(partial(route_to_site, volume.node.site, FILES, asked), volume.name, kind)


def _opened(ask: Callable[[], Routed], what: str, kind: type[RemoteTerminal] | None = None) -> RemoteTerminal:
    """Ask a site for a ticket, and open its WebSocket."""
    try:
        answer = ask()
    except Refusal as refusal:
        raise Unopened(refusal.code, refusal.detail) from refusal
    path = str(answer.payload.get("Path", ""))
    if not path.startswith("/ws/site/exec/"):
        raise Unopened("exec_failed", "the answer of the other site has no path to a terminal")
    socket, address = _connected(answer.places, path)
    terminal = (kind or RemoteTerminal)(socket, f"{address} {what}")
    terminal.begin()
    return terminal


def _connected(places: Sequence[str], path: str) -> tuple[ClientConnection, str]:
    """Return a socket to `path` at the first address that accepts it, and the address; Unopened when none does."""
    if not places:
        text = "the other site has published no https:// address, and terminals do not work over libp2p"
        raise Unopened("unreachable", text)
    failures = []
    for place in places:
        told = place.partition(PIN_MARK)[0]
        try:
            address, options = socket_to(place, path, ALIVE_S)
            socket = connect(
                address,
                open_timeout=NUMBERS.stream_open_timeout_s / len(places),
                max_size=4 * NUMBERS.exec_window_bytes,
                # With this the library returns the connection, which then outlives this function.
                legacy=True,
                **options,
            )
        except (Refusal, InvalidHandshake, InvalidURI, OSError, TimeoutError) as fault:
            failures.append(f"no terminal at {told}: {fault}")
        else:
            return socket, told
    text = f"{'; '.join(failures)}; a proxy in between must pass WebSockets below /ws/"
    raise Unopened("unreachable", text)


class RemoteTerminal:
    """The `Terminal` of a command on another site. It sends input only as fast as that site accepts it."""

    def __init__(self, socket: ClientConnection, handle: str) -> None:
        self.handle = handle[:160]
        self._socket = socket
        self._stream = "stdout"
        self._window = NUMBERS.exec_window_bytes
        self._on_the_way = 0
        self._taken = threading.Condition()
        self._over = self._silent = False
        self._code: int | None = None
        self._problem = ""

    def begin(self) -> None:
        """Wait until the command runs; Unopened says why it does not."""
        try:
            document = json.loads(self._socket.recv(timeout=NUMBERS.stream_open_timeout_s))
        except (ConnectionClosed, TimeoutError, ValueError) as fault:
            self.close()
            raise Unopened("exec_failed", f"the other site did not open the terminal: {fault}") from None
        if "started" not in document:
            self.close()
            problem = document.get("error") or {}
            code = str(problem.get("type", "")).rpartition(":")[2] or "exec_failed"
            raise Unopened(
                code, str(problem.get("detail", "the other site did not open the terminal"))[:1000]
            )
        self._window = max(1, int(document["started"].get("window") or self._window))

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
        except ConnectionClosed as fault:
            self._silent = True
            self._end(f"the connection to the site that runs it was lost: {fault}")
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
            self._end(str(document["error"].get("detail", "the other site ended it"))[:1000])
        return None

    def _await_room(self) -> None:
        self._taken.wait()

    def _end(self, problem: str) -> None:
        with self._taken:
            self._problem = self._problem or problem
            self._over = True
            self._taken.notify_all()

    def write(self, data: bytes) -> None:
        """Send input, no faster than the other site accepts it."""
        for start in range(0, len(data), self._window):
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
        """Send a signal; the other site refuses names that it does not know."""
        self._say(signal=name)

    def _say(self, **message: Any) -> None:
        self._send(json.dumps(message))

    def _send(self, message: str | bytes) -> None:
        try:
            self._socket.send(message)
        except ConnectionClosed:
            self._end("the connection to the site that runs it was lost")

    def wait(self) -> int:
        """Return the exit code; ConnectionLost when there is none."""
        if self._code is None:
            raise ConnectionLost(self._problem or "it was closed")
        return self._code

    def close(self) -> None:
        """Close the socket, so that the other site ends the command."""
        self._end("it was closed")
        self._socket.close()


class TurnTerminal(RemoteTerminal):
    """For one thread that writes and reads in turn. It gives up when the other site keeps it waiting."""

    def begin(self) -> None:
        """Wait until the command runs; Unopened says why it does not."""
        self._early: list[tuple[str, bytes]] = []
        link = self._socket.socket
        cut_when_stopping(link)
        link.setsockopt(IPPROTO_TCP, TCP_USER_TIMEOUT, int(NUMBERS.transfer_silent_s * 1000))
        super().begin()

    def read(self) -> tuple[str, bytes] | None:
        """Return the next bytes of the output; None at its end."""
        self._until = time.monotonic() + NUMBERS.transfer_silent_s
        while not self._early and not self._silent:
            self._await_room()
        return self._early.pop(0) if self._early else None

    def write(self, data: bytes) -> None:
        """Send input, no faster than the other site accepts it."""
        self._until = time.monotonic() + NUMBERS.transfer_silent_s
        super().write(data)

    def _await_room(self) -> None:
        left_s = self._until - time.monotonic()
        # Anything else from the other site ends the work, as silence does.
        with suppress(TimeoutError, ValueError, TypeError, AttributeError):
            if left_s > 0 and len(self._early) < EARLY_MAX:
                self._early += filter(None, [self._next(left_s)])
                return
        self._silent = True
        self._end("the other site does not answer")
