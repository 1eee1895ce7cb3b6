"""Finds the address under which others reach the machine, and says whether one of its ports is in use."""

import errno
import os
import socket
from ipaddress import ip_address
from pathlib import Path
from urllib.parse import urlsplit

import psutil
from django.conf import settings

# An address from a range for documentation. Only the route to it is looked up, and nothing is sent.
OUTSIDE = "192.0.2.1"
DISCARD = 9
SHARED_FILE_SYSTEMS = ("nfs", "cifs", "smb", "ceph", "fuse.", "lustre", "beegfs", "gpfs", "gfs2", "ocfs2")


def detect_own_address() -> str:
    """Return the host in DMS_ADVERTISE, else this machine's address on the route to the database or to the Internet.

    It is empty on a machine with only a loopback.
    """
    advertised = os.environ.get("DMS_ADVERTISE", "").partition(",")[0].strip()
    if advertised and advertised != "none":
        return urlsplit(advertised if "//" in advertised else f"//{advertised}").hostname or ""
    for host in (*str(settings.DATABASES["default"].get("HOST") or "").split(","), OUTSIDE):
        if address := find_source_address(host):
            return address
    return ""


def detect_outbound_address() -> str:
    """Return this machine's address on the route to the Internet; empty without such a route."""
    return find_source_address(OUTSIDE)


def resolve_host_address(host: str) -> str:
    """Return the first IP address of a host's name, or the name if it has none."""
    try:
        return str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])
    except OSError, UnicodeError:
        return host


def is_shared_folder(path: str) -> bool:
    """Say whether a folder is on a file system that several machines can mount."""
    folder = Path(path).resolve()
    above = [mount for mount in psutil.disk_partitions(all=True) if folder.is_relative_to(mount.mountpoint)]
    deepest = max(reversed(above), key=lambda mount: len(mount.mountpoint), default=None)
    return deepest is not None and deepest.fstype.startswith(SHARED_FILE_SYSTEMS)


def find_source_address(host: str) -> str:
    """Return this machine's address on the route to a host. Empty without a route, or when the host is this machine."""
    if not host or host.startswith("/"):
        return ""
    try:
        kind, how, _, _, destination = socket.getaddrinfo(host, DISCARD, type=socket.SOCK_DGRAM)[0]
        with socket.socket(kind, how) as probe:
            probe.connect(destination)
            address = str(probe.getsockname()[0]).partition("%")[0]
    except OSError:
        return ""
    return "" if ip_address(address).is_loopback else address


_PROBES = (
    (socket.AF_INET, "0.0.0.0"),
    (socket.AF_INET6, "::"),
)


def is_port_busy(port: int) -> bool:
    """Say whether a process uses `port` for TCP or UDP, on any IPv4 or IPv6 address."""
    return any(
        _is_bound(family, kind, address, port)
        for family, address in _PROBES
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)
    )


def _is_bound(family: socket.AddressFamily, kind: socket.SocketKind, address: str, port: int) -> bool:
    try:
        with socket.socket(family, kind) as probe:
            if family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            if kind == socket.SOCK_STREAM:
                # With this option, only a listener occupies the port, and connections that have just ended do not.
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((address, port))
    except OSError as error:
        # Other errors, such as a missing address family or a port only for root, do not mean that it is in use.
        return error.errno == errno.EADDRINUSE
    return False
