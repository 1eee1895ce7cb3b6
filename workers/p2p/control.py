"""Questions of the site's processes to its libp2p host, over a socket in the home.

A question is two frames: a JSON object (`ask` and its arguments) and bytes. The answer has the same form. Its object
holds the result or a failure (`unreachable`, `refused` or `problem`), from which the caller's side makes the exception.
"""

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
from workers.p2p.rules import (
    LENGTH_BYTES,
    PART_BYTES,
    FrameError,
    parse_frame_length,
    prefix_with_length,
)

SOCKET = "p2p.sock"
# After the answer to this question, the connection carries the bytes of a tunnel of the iroh endpoint.
TUNNEL = "tunnel"
GRACE_S = 1.0
HEAD_MAX_BYTES = 1 << 20
BODY_MAX_BYTES = 4 << 20
# The scores of all peers of a large network. The host is the site's own, so its answers may be long.
RESPONSE_MAX_BYTES = 64 << 20
IDLE_MAX = 32


def encode_control_message(head: Mapping[str, Any], body: bytes = b"") -> bytes:
    """Return a question or an answer as the bytes for the socket."""
    return prefix_with_length(json.dumps(head).encode()) + prefix_with_length(body)


def serialize_failure(error: Exception) -> dict[str, Any]:
    """Return `error` as a JSON object, from which `raise_failure` makes the exception again."""
    if isinstance(error, Unreachable):
        extra_fields = {
            name: value for name, value in error.members.items() if name not in ("step", "address")
        }
        return {
            "unreachable": {
                "step": error.step,
                "detail": error.detail,
                "address": str(error.members.get("address", "")),
                "again": error.again,
                "lasting": error.lasting,
                **extra_fields,
            }
        }
    if isinstance(error, RefusedThere):
        who = str(error.members.get("by", ""))
        detail = error.detail.removeprefix(f"{who} refuses: ")
        return {"refused": {**error.to_problem(), "detail": detail}, "who": who, "status": error.status}
    if isinstance(error, Refusal):
        return {"problem": error.to_problem()}
    return {"problem": Refusal("internal_error", f"{type(error).__name__}: {error}", status=500).to_problem()}


def raise_failure(head: Mapping[str, Any]) -> None:
    """Raise the failure that an answer of the host describes, if it is one."""
    if "unreachable" in head:
        raise Unreachable(**head["unreachable"])
    if "refused" in head:
        raise RefusedThere(head["refused"], head["who"], signed=False, status=head["status"])
    if "problem" in head:
        raise Refusal.from_problem(head["problem"])


class HostControlClient:
    """Asks the host, from any number of threads; connections are kept for later questions."""

    def __init__(self, path: Path, name: str = "libp2p host") -> None:
        self._path, self._name = path, name
        self._lock = threading.Lock()
        self._idle: list[socket.socket] = []

    def ask(
        self, head: Mapping[str, Any], body: bytes = b"", *, timeout_s: float
    ) -> tuple[dict[str, Any], bytes]:
        """Ask the host and return its answer; Unreachable when no host runs. A failure in the answer is raised."""
        request = encode_control_message(head, body)
        ends_at = time.monotonic() + timeout_s + GRACE_S
        # A kept connection may lead to a host that has ended. It has not received the question, so ask again.
        for link in (self._take_idle(), None):
            fresh = link is None
            try:
                used = link or self._connect()
            except OSError as error:
                raise build_no_host_error(str(error), self._name) from None
            try:
                used.settimeout(max(0.1, ends_at - time.monotonic()))
                used.sendall(request)
                response = self._read_response(used, ends_at)
            except (OSError, FrameError) as error:
                used.close()
                if fresh or isinstance(error, TimeoutError):
                    raise Unreachable(
                        "answer", f"the {self._name} of this site did not answer: {error}"
                    ) from None
                if not isinstance(error, BrokenPipeError | ConnectionResetError | FrameError):
                    raise build_no_host_error(str(error), self._name) from None
                continue
            self._return_idle(used)
            raise_failure(response[0])
            return response
        raise build_no_host_error("its connections end at once", self._name)

    def open_tunnel(self, address: str, timeout_s: float, first_bytes: bytes) -> socket.socket:
        """Return a connection that the iroh endpoint carries to another site; Refusal if it cannot."""
        try:
            link = self._connect()
        except OSError as error:
            raise build_no_host_error(str(error), self._name) from None
        with ExitStack() as unless_open:
            unless_open.enter_context(link)
            try:
                link.sendall(
                    encode_control_message(
                        {"ask": TUNNEL, "address": address, "timeout_s": timeout_s}, first_bytes
                    )
                )
                raise_failure(self._read_response(link, time.monotonic() + timeout_s + GRACE_S)[0])
            except (OSError, FrameError) as error:
                raise build_no_host_error(str(error), self._name) from None
            unless_open.pop_all()
        link.settimeout(None)
        return link

    def _read_response(self, link: socket.socket, ends_at: float) -> tuple[dict[str, Any], bytes]:
        head = json.loads(self._read_frame(link, RESPONSE_MAX_BYTES, ends_at))
        return head, self._read_frame(link, BODY_MAX_BYTES, ends_at)

    def _read_frame(self, link: socket.socket, max_bytes: int, ends_at: float) -> bytes:
        length = parse_frame_length(self._read_exactly(link, LENGTH_BYTES, ends_at), max_bytes)
        return self._read_exactly(link, length, ends_at)

    def _read_exactly(self, link: socket.socket, count: int, ends_at: float) -> bytes:
        parts = bytearray()
        while len(parts) < count:
            link.settimeout(max(0.01, ends_at - time.monotonic()))
            part = link.recv(min(count - len(parts), PART_BYTES))
            if not part:
                raise FrameError("it went away")
            parts += part
        return bytes(parts)

    def _connect(self) -> socket.socket:
        link = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        link.settimeout(NUMBERS.peer_connect_timeout_s)
        try:
            link.connect(str(self._path))
        except OSError:
            link.close()
            raise
        shut_down_socket_on_stop(link)
        return link

    def _take_idle(self) -> socket.socket | None:
        with self._lock:
            return self._idle.pop() if self._idle else None

    def _return_idle(self, link: socket.socket) -> None:
        with self._lock:
            if len(self._idle) < IDLE_MAX:
                self._idle.append(link)
                return
        link.close()


def build_no_host_error(reason: str, name: str = "libp2p host") -> Unreachable:
    """Return the failure for a site whose libp2p host or iroh endpoint does not run."""
    return Unreachable(
        "connect",
        f"the {name} of this site does not run ({reason}); {DMS} site status and {DMS} doctor say more",
        again=True,
    )
