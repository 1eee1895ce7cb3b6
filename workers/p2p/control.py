"""Questions of the site's processes to its libp2p host, over a socket in the home.

A question is two frames: a JSON object (`ask` and its arguments) and bytes. The answer has the same form. Its object
holds the result or a failure (`unreachable`, `refused` or `problem`), from which the caller's side makes the exception.
"""

from __future__ import annotations

import json
import socket
import threading
import time
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.workers.stopping import shut_down_socket_on_stop
from workers.p2p.rules.framing import LENGTH_BYTES, PART_BYTES, FrameFault, framed, length_of

SOCKET = "p2p.sock"
# Each web process has a socket of this name beside it, at which it serves the tunnels of other sites.
WEB_SOCKETS = "w-*.sock"
# After the answer to this question, the connection carries the bytes of a tunnel.
TUNNEL = "tunnel"
GRACE_S = 1.0
HEAD_MAX_BYTES = 1 << 20
BODY_MAX_BYTES = 4 << 20
# Lists of all members of a large network. The host is the site's own, so its answers may be long.
ANSWER_MAX_BYTES = 64 << 20
IDLE_MAX = 32


def packed(head: Mapping[str, Any], body: bytes = b"") -> bytes:
    """Return a question or an answer as the bytes for the socket."""
    return framed(json.dumps(head).encode()) + framed(body)


def failure(fault: Exception) -> dict[str, Any]:
    """Return `fault` as a JSON object, from which `raise_failure` makes the exception again."""
    if isinstance(fault, Unreachable):
        more = {name: value for name, value in fault.members.items() if name not in ("step", "address")}
        return {
            "unreachable": {
                "step": fault.step,
                "detail": fault.detail,
                "address": str(fault.members.get("address", "")),
                "again": fault.again,
                "lasting": fault.lasting,
                **more,
            }
        }
    if isinstance(fault, RefusedThere):
        who = str(fault.members.get("by", ""))
        detail = fault.detail.removeprefix(f"{who} refuses: ")
        return {"refused": {**fault.to_problem(), "detail": detail}, "who": who, "status": fault.status}
    if isinstance(fault, Refusal):
        return {"problem": fault.to_problem()}
    return {"problem": Refusal("internal_error", f"{type(fault).__name__}: {fault}", status=500).to_problem()}


def raise_failure(head: Mapping[str, Any]) -> None:
    """Raise the failure that an answer of the host describes, if it is one."""
    if "unreachable" in head:
        raise Unreachable(**head["unreachable"])
    if "refused" in head:
        raise RefusedThere(head["refused"], head["who"], signed=False, status=head["status"])
    if "problem" in head:
        raise Refusal.from_problem(head["problem"])


class Control:
    """Asks the host, from any number of threads; connections are kept for later questions."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._idle: list[socket.socket] = []

    def ask(
        self, head: Mapping[str, Any], body: bytes = b"", *, timeout_s: float
    ) -> tuple[dict[str, Any], bytes]:
        """Ask the host and return its answer; Unreachable when no host runs. A failure in the answer is raised."""
        question = packed(head, body)
        ends_at = time.monotonic() + timeout_s + GRACE_S
        # A kept connection may lead to a host that has ended. It has not received the question, so ask again.
        for link in (self._kept(), None):
            fresh = link is None
            try:
                used = link or self._connected()
            except OSError as fault:
                raise no_host(str(fault)) from None
            try:
                used.settimeout(max(0.1, ends_at - time.monotonic()))
                used.sendall(question)
                answer = self._answer(used, ends_at)
            except (OSError, FrameFault) as fault:
                used.close()
                if fresh or isinstance(fault, TimeoutError):
                    raise Unreachable(
                        "answer", f"the libp2p host of this site did not answer: {fault}"
                    ) from None
                if not isinstance(fault, BrokenPipeError | ConnectionResetError | FrameFault):
                    raise no_host(str(fault)) from None
                continue
            self._keep(used)
            raise_failure(answer[0])
            return answer
        raise no_host("its connections end at once")

    def tunnel(self, address: str, timeout_s: float) -> socket.socket:
        """Return a connection that the host carries to the WebSockets of another site; Refusal if it cannot."""
        try:
            link = self._connected()
        except OSError as fault:
            raise no_host(str(fault)) from None
        with ExitStack() as unless_open:
            unless_open.enter_context(link)
            try:
                link.sendall(packed({"ask": TUNNEL, "address": address, "timeout_s": timeout_s}))
                raise_failure(self._answer(link, time.monotonic() + timeout_s + GRACE_S)[0])
            except (OSError, FrameFault) as fault:
                raise no_host(str(fault)) from None
            unless_open.pop_all()
        link.settimeout(None)
        return link

    def _answer(self, link: socket.socket, ends_at: float) -> tuple[dict[str, Any], bytes]:
        head = json.loads(self._frame(link, ANSWER_MAX_BYTES, ends_at))
        return head, self._frame(link, BODY_MAX_BYTES, ends_at)

    def _frame(self, link: socket.socket, most: int, ends_at: float) -> bytes:
        length = length_of(self._exactly(link, LENGTH_BYTES, ends_at), most)
        return self._exactly(link, length, ends_at)

    def _exactly(self, link: socket.socket, count: int, ends_at: float) -> bytes:
        parts = bytearray()
        while len(parts) < count:
            link.settimeout(max(0.01, ends_at - time.monotonic()))
            part = link.recv(min(count - len(parts), PART_BYTES))
            if not part:
                raise FrameFault("it went away")
            parts += part
        return bytes(parts)

    def _connected(self) -> socket.socket:
        link = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        link.settimeout(NUMBERS.peer_connect_timeout_s)
        try:
            link.connect(str(self._path))
        except OSError:
            link.close()
            raise
        shut_down_socket_on_stop(link)
        return link

    def _kept(self) -> socket.socket | None:
        with self._lock:
            return self._idle.pop() if self._idle else None

    def _keep(self, link: socket.socket) -> None:
        with self._lock:
            if len(self._idle) < IDLE_MAX:
                self._idle.append(link)
                return
        link.close()


def no_host(why: str) -> Unreachable:
    """Return the failure for a site whose libp2p host does not run."""
    return Unreachable(
        "connect",
        f"the libp2p host of this site does not run ({why}); {DMS} status and {DMS} doctor say more",
        again=True,
    )
