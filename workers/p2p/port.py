"""Chooses the port of the libp2p host. It needs no Django, so a host can run without a site."""

import socket
from ipaddress import ip_address
from pathlib import Path


def choose_p2p_port(file: Path, bind: str, usual: int) -> int:
    """Return a port that is free for TCP and UDP: the last one (stored in `file`), the `usual` one, or any."""
    try:
        last_port = int(file.read_text())
    except OSError, ValueError:
        last_port = 0
    for port in (last_port or usual, usual, 0):
        free_port = _try_bind(bind, port)
        if free_port:
            if free_port != last_port:
                file.write_text(f"{free_port}\n")
            return free_port
    return usual


def _try_bind(bind: str, port: int) -> int:
    try:
        family = socket.AF_INET6 if ip_address(bind or "0.0.0.0").version == 6 else socket.AF_INET
    except ValueError:
        family, bind = socket.AF_INET, "0.0.0.0"
    try:
        with (
            socket.socket(family, socket.SOCK_STREAM) as tcp,
            socket.socket(family, socket.SOCK_DGRAM) as udp,
        ):
            # Closed connections of an earlier host must not block the port.
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            tcp.bind((bind, port))
            udp.bind((bind, tcp.getsockname()[1]))
            return int(tcp.getsockname()[1])
    except OSError:
        return 0
