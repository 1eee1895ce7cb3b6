"""Readiness of the web process, and signs that starting processes make progress on a busy machine.

A process makes progress if it is often found running, waiting for a processor or reading from a disk. A process that
waits for something missing, such as a Redis, is found asleep even on a busy machine.
"""

import contextlib
import socket
import ssl
from collections.abc import Iterable, Iterator
from pathlib import Path

REQUEST = b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
REQUEST_TIMEOUT_S = 10.0


class ReadinessProbe:
    """Requests to /readyz, one at a time and without blocking. `tls`: the site uses its own certificate.

    `heard` is True once the web process has answered, ready or not. From then on it only waits for other processes.
    """

    def __init__(self, address: str, port: int, *, tls: bool = False) -> None:
        self._address = (address, port)
        self._tls = tls
        self._link: socket.socket | None = None
        self._request_sent = False
        self._requested_at = 0.0
        self.heard = False

    def poll_ready(self, now: float) -> bool:
        """Send a request if none is pending; return True if the answer was 200."""
        if self._link is None or now - self._requested_at > REQUEST_TIMEOUT_S:
            self._connect(now)
        if self._link is None:
            return False
        try:
            if not self._request_sent:
                self._send_request(self._link)
            head = self._link.recv(64)
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
            return False
        except OSError:
            head = b""
        self.close()
        self.heard = self.heard or head.startswith(b"HTTP/")
        return head[:12].endswith(b" 200")

    def close(self) -> None:
        """Drop a pending request."""
        if self._link is not None:
            self._link.close()
            self._link = None

    def _send_request(self, link: socket.socket) -> None:
        # The TLS handshake may need several calls, because the web process answers only after its start.
        if isinstance(link, ssl.SSLSocket):
            link.do_handshake()
        link.sendall(REQUEST)
        self._request_sent = True

    def _connect(self, now: float) -> None:
        self.close()
        self._requested_at, self._request_sent = now, False
        link = socket.socket(socket.AF_INET6 if ":" in self._address[0] else socket.AF_INET)
        link.settimeout(1)
        with contextlib.suppress(OSError):
            link.connect(self._address)  # this is the supervisor's own listener: the kernel accepts
            link.setblocking(False)
            self._link = _wrap_unverified_tls(link) if self._tls else link
            return
        link.close()


def _wrap_unverified_tls(link: socket.socket) -> ssl.SSLSocket:
    """Use TLS with the site's own listener. The certificate is not checked, because the request has no secrets."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context.wrap_socket(link, do_handshake_on_connect=False)


WINDOW_S = 2.0
EVERY_S = 0.1
BUSY_FRACTION = 0.5
BUSY = frozenset("RD")


class ActivitySampler:
    """Samples the states of processes, and decides for each time window whether they were busy."""

    def __init__(self) -> None:
        self._window_started_at: float | None = None
        self._sampled_at = -EVERY_S
        self._sample_count = self._busy = 0

    def sample(self, pids: Iterable[int], now: float) -> bool:
        """Take one sample; return True at the end of a window in which the processes were mostly busy."""
        if now - self._sampled_at < EVERY_S:
            return False
        self._sampled_at = now
        self._sample_count += 1
        self._busy += any(state in BUSY for pid in pids for state in _iter_thread_states(pid))
        if self._window_started_at is None:
            self._window_started_at = now
        if now - self._window_started_at < WINDOW_S:
            return False
        was_busy = self._busy >= self._sample_count * BUSY_FRACTION
        self._window_started_at, self._sample_count, self._busy = now, 0, 0
        return was_busy


def _iter_thread_states(pid: int) -> Iterator[str]:
    """Yield the state of each thread of a process and of its child processes."""
    for task in Path(f"/proc/{pid}/task").glob("*"):
        try:
            yield (task / "stat").read_text().rpartition(")")[2].split()[0]
            children = (task / "children").read_text().split()
        except OSError:  # the process has ended, or this kernel does not provide the file
            continue
        for child in children:
            yield from _iter_thread_states(int(child))
