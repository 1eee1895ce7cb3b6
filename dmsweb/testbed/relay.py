"""A program that delays packets, so that no netem is needed in the kernel: `python -m dmsweb.testbed.relay`.

One relay runs in the hub's namespace for all links. It gets the delays over a socket: one JSON object (`"from to"` to
milliseconds), answered with `ok`.
"""

import argparse
import fcntl
import heapq
import json
import os
import selectors
import socket
import struct
import time
from pathlib import Path

from capabilities.config.numbers import NUMBERS

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
PACKET_MAX = 65_536
BURST = 64


class Relay:
    """The queue of delayed packets, in the order in which they are sent."""

    def __init__(self, interface: int) -> None:
        self._interface = interface
        self._delays: dict[bytes, float] = {}
        self._waiting: list[tuple[float, int, bytes]] = []
        self._bytes = self._count = 0

    def set_delays(self, text: bytes) -> None:
        """Set the delays from their JSON text."""
        self._delays = {
            b"".join(map(socket.inet_aton, route.split())): ms / 1000
            for route, ms in json.loads(text).items()
        }

    def queue_incoming_packets(self) -> None:
        """Read at most one burst of packets, and queue each with its time."""
        for _ in range(BURST):
            try:
                packet = os.read(self._interface, PACKET_MAX)
            except BlockingIOError:
                return
            if packet[0] >> 4 != 4 or self._bytes + len(packet) > NUMBERS.testbed_relay_max_bytes:
                continue  # a full queue drops packets, like any router
            due = time.monotonic() + self._delays.get(packet[12:20], 0.0)
            self._count += 1
            self._bytes += len(packet)
            heapq.heappush(self._waiting, (due, self._count, packet))

    def send_due_packets(self) -> float | None:
        """Send all packets that are due; return the seconds until the next one, or None."""
        while self._waiting:
            left = self._waiting[0][0] - time.monotonic()
            if left > 0:
                return left
            packet = heapq.heappop(self._waiting)[2]
            self._bytes -= len(packet)
            try:
                os.write(self._interface, packet)
            except OSError:
                continue  # the interface is full or gone: this packet is lost
        return None


def open_tun_interface(name: str) -> int:
    """Return the descriptor of a TUN interface."""
    descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    return descriptor


def send_delays(path: Path, delays: dict[str, float]) -> None:
    """Send the delays to the relay and wait for its answer; raise OSError if there is no relay."""
    with socket.socket(socket.AF_UNIX) as link:
        link.settimeout(NUMBERS.testbed_relay_timeout_s)
        link.connect(str(path))
        link.sendall(json.dumps(delays).encode())
        link.shutdown(socket.SHUT_WR)
        if link.recv(16) != b"ok":
            raise ConnectionError("the relay did not accept the delays")


def serve(interface: str, path: Path) -> None:
    """Relay packets until the process is killed."""
    descriptor = open_tun_interface(interface)
    relay = Relay(descriptor)
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listener, selectors.DefaultSelector() as ready:
        listener.bind(str(path))
        listener.listen()
        for source in (descriptor, listener):
            ready.register(source, selectors.EVENT_READ)
        while True:
            for key, _ in ready.select(relay.send_due_packets()):
                if key.fileobj is listener:
                    _handle_control_request(listener, relay)
                else:
                    relay.queue_incoming_packets()


def _handle_control_request(listener: socket.socket, relay: Relay) -> None:
    link, _ = listener.accept()
    with link:
        link.settimeout(NUMBERS.testbed_relay_timeout_s)
        try:
            text = b""
            while chunk := link.recv(65_536):
                text += chunk
            relay.set_delays(text)
            link.sendall(b"ok")
        except OSError, ValueError:
            return


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("interface")
    parser.add_argument("socket", type=Path)
    arguments = parser.parse_args()
    serve(arguments.interface, arguments.socket)
