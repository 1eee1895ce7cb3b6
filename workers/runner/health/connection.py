"""A connection to an allocation's own address, with one deadline and one limit of bytes for all of its traffic."""

import array
import fcntl
import io
import ipaddress
import socket
import struct
import time
from contextlib import suppress
from typing import Any

import psutil

from workers.executors.base import Executor, Networking

SO_BINDTODEVICE = 25  # socket.SO_BINDTODEVICE where Python was built without it


# From linux/sockios.h and linux/ethtool.h: this request returns a link's driver, at offset 4 of the answer.
SIOCETHTOOL = 0x8946
ETHTOOL_GDRVINFO = 3
DRVINFO_BYTES = 196


class ForeignAddressError(Exception):
    """The address does not belong to an allocation on this machine. Nothing was sent."""


class NoBridgeError(ForeignAddressError):
    """No bridge of this machine has the address."""


def is_bridge(name: str) -> bool:
    """Return whether an interface is a bridge. Uses an ioctl, because /sys may show another network namespace."""
    driver_info = array.array("B", struct.pack("I", ETHTOOL_GDRVINFO).ljust(DRVINFO_BYTES, b"\0"))
    request = struct.pack("16sP16x", name.encode(), driver_info.buffer_info()[0])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as ioctl_socket:
        try:
            fcntl.ioctl(ioctl_socket, SIOCETHTOOL, request)
        except OSError:
            # Some links have no driver, such as the loopback.
            return False
    return driver_info.tobytes()[4:36].rstrip(b"\0") == b"bridge"


def require_local_bridge(address: str) -> str:
    """Return the bridge of this machine whose network contains `address`. ForeignAddressError when there is none.

    An address on another link, or behind a router, does not belong to a container of this machine, whatever the engine
    reports.
    """
    try:
        ip = ipaddress.IPv4Address(address)
    except ValueError:
        raise ForeignAddressError("the service has no address of its own") from None
    if ip.is_loopback or ip.is_multicast or ip.is_unspecified or ip.is_link_local:
        raise ForeignAddressError(f"{address} cannot be the address of a service")
    bridge = ""
    for name, entries in psutil.net_if_addrs().items():
        for entry in entries:
            if entry.family != socket.AF_INET or not entry.netmask:
                continue
            if entry.address == address:
                raise ForeignAddressError(f"{address} is this machine's own address")
            network = ipaddress.IPv4Network(f"{entry.address}/{entry.netmask}", strict=False)
            if ip in network and is_bridge(name):
                bridge = name
    if not bridge:
        raise NoBridgeError(f"{address} is on no bridge of this machine")
    return bridge


def find_execution_bridge(executor: Networking, address: str) -> str | None:
    """Return the bridge that leads to an execution's address, or None if only a tunnel through its engine does."""
    if address and executor.has_remote_bridges():
        return None
    try:
        return require_local_bridge(address)
    except NoBridgeError:
        return None


def open_bridge_socket(bridge: str) -> socket.socket:
    """Return a socket that is bound to a bridge, so that no route can lead its connection to another machine."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    with suppress(PermissionError):
        sock.setsockopt(
            socket.SOL_SOCKET, getattr(socket, "SO_BINDTODEVICE", SO_BINDTODEVICE), bridge.encode()
        )
    return sock


def connect_to_execution(
    executor: Executor, execution_id: str, address: str, port: int, timeout_s: float
) -> socket.socket:
    """Connect to a port at an execution's own address."""
    bridge = find_execution_bridge(executor, address)
    if bridge is None:
        return executor.open_tunnel(execution_id, address, port, timeout_s)
    sock = open_bridge_socket(bridge)
    try:
        sock.settimeout(timeout_s)
        sock.connect((address, port))
    except BaseException:
        sock.close()
        raise
    return sock


class BoundedStream(io.RawIOBase):
    """A connected socket as a stream. It ends after `max_bytes`, and raises TimeoutError after the deadline."""

    def __init__(self, sock: socket.socket, *, deadline: float, max_bytes: int) -> None:
        self._socket = sock
        self._deadline = deadline
        self._remaining_bytes = max_bytes

    @property
    def is_exhausted(self) -> bool:
        """Whether `max_bytes` have been read."""
        return self._remaining_bytes <= 0

    def _apply_deadline(self) -> None:
        remaining_s = self._deadline - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError
        self._socket.settimeout(remaining_s)

    def send(self, data: bytes) -> None:
        self._apply_deadline()
        self._socket.sendall(data)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        """Read the available bytes, within the remaining time and number of bytes."""
        if self._remaining_bytes <= 0:
            return 0
        self._apply_deadline()
        view = memoryview(buffer)[: self._remaining_bytes]
        count = self._socket.recv_into(view)
        self._remaining_bytes -= count
        return count

    def makefile(self, mode: str) -> io.BufferedReader:
        """Return the stream as a file, which `http.client.HTTPResponse` needs."""
        return io.BufferedReader(self, 4096)

    def close(self) -> None:
        self._socket.close()
        super().close()
