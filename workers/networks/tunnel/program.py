"""Runs in the network namespace of a container, with the standard library only.

Without arguments it keeps its own container alive while connections come. With `ADDRESS PORT TIMEOUT` it connects,
prints one byte (0, or the number of the error), and then copies between the connection and its standard streams.
"""

import errno
import os
import select
import signal
import socket
import sys
import threading
import time
from contextlib import suppress

CHUNK_BYTES = 1 << 16
IDLE_S = 60.0
POLL_S = 0.25


def wait_until_idle() -> None:
    """Return when the container beside this one has lost its network, or when nobody has connected for a while."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    links, used = set(socket.if_nameindex()), time.monotonic()
    while time.monotonic() - used < IDLE_S and links <= set(socket.if_nameindex()):
        signalled = signal.sigtimedwait([signal.SIGUSR1], POLL_S)
        if signalled or sum(name.isdecimal() for name in os.listdir("/proc")) > 1:  # noqa: PTH208
            used = time.monotonic()


def connect(address: str, port: int, timeout_s: float) -> None:
    """Serve one connection."""
    os.kill(1, signal.SIGUSR1)
    try:
        link = socket.create_connection((address, port), timeout_s)
    except socket.gaierror, UnicodeError:
        os.write(1, bytes([errno.EHOSTUNREACH]))
        return
    except OSError as error:
        os.write(1, bytes([error.errno or errno.ETIMEDOUT]))
        return
    link.settimeout(None)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    os.write(1, b"\0")
    sender = threading.Thread(target=_send, args=(link,), daemon=True)
    sender.start()
    with suppress(OSError):
        while True:
            if select.select([link], [], [], IDLE_S)[0]:
                if not (data := link.recv(CHUNK_BYTES)):
                    return
                sys.stdout.buffer.write(data)
                sys.stdout.buffer.flush()
            elif not sender.is_alive():  # the caller has left, and the service does not answer
                return


def _send(link: socket.socket) -> None:
    with suppress(OSError):
        while data := os.read(0, CHUNK_BYTES):
            link.sendall(data)
        link.shutdown(socket.SHUT_WR)


if __name__ == "__main__":
    if sys.argv[1:]:
        connect(sys.argv[1], int(sys.argv[2]), float(sys.argv[3]))
    else:
        wait_until_idle()
