"""The signal that this worker is stopping. Long work looks at it and leaves, and the next worker does it again.

Only a worker ever gives the signal, so the same code runs unchanged in the web server and on the command line.
"""

import socket
import threading
from contextlib import suppress
from typing import Final
from weakref import WeakSet

STOPPING: Final = threading.Event()
_sockets: WeakSet[socket.socket] = WeakSet()
# The handler of a signal may take this lock in the thread that already has it.
_lock = threading.RLock()


class Interrupted(SystemExit):
    """The work must leave: its worker is stopping, or another one has taken it over.

    That is no failure of the work, so `except Exception` must not see it. A thread ends on it without a message.
    """


def signal_worker_stop() -> None:
    """Give the signal, and end the reads that wait for other machines."""
    with _lock:
        STOPPING.set()
        for connection in list(_sockets):
            _shut_down_socket(connection)


def raise_if_stopping() -> None:
    """Raise Interrupted if this worker is stopping."""
    if STOPPING.is_set():
        raise Interrupted


def sleep_unless_stopping(seconds: float) -> None:
    """Sleep, but raise Interrupted as soon as this worker is stopping."""
    if STOPPING.wait(seconds):
        raise Interrupted


def shut_down_socket_on_stop(connection: socket.socket) -> None:
    """Break this connection when the worker stops. Whoever then reads an error calls `raise_if_stopping` first."""
    with _lock:
        _sockets.add(connection)
        if STOPPING.is_set():
            _shut_down_socket(connection)


def _shut_down_socket(connection: socket.socket) -> None:
    with suppress(OSError):
        # A TLS socket's own method would drop its state under the thread that reads.
        socket.socket.shutdown(connection, socket.SHUT_RDWR)
