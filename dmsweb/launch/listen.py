"""The site's listening socket.

The supervisor holds it. While the web process restarts, visitors therefore wait instead of being refused, and a port in
use is reported before anything else starts.
"""

import errno
import socket

from dmsweb.launch.report import StartupError

LOOPBACK = "127.0.0.1"


def open_listener(bind: str, port: int, remembered: int = 0) -> socket.socket:
    """Return a listening socket. Port 0 means the remembered port if it is free, otherwise any free one."""
    if port == 0 and remembered:
        try:
            return _bind_and_listen(bind, remembered)
        except OSError:
            pass
    try:
        return _bind_and_listen(bind, port)
    except OSError as error:
        raise _translate_bind_error(bind, port, error) from None


def is_own_address(bind: str) -> bool:
    """Say whether this machine has the address or name `bind` now."""
    try:
        with _create_socket(bind) as probe:
            probe.bind((bind, 0))
    except OSError:
        return False
    return True


def _create_socket(bind: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in bind else socket.AF_INET, socket.SOCK_STREAM)


def _bind_and_listen(bind: str, port: int) -> socket.socket:
    listener = _create_socket(bind)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((bind, port))
        listener.listen(2048)
    except OSError:
        listener.close()
        raise
    return listener


def _translate_bind_error(bind: str, port: int, error: OSError) -> StartupError:
    if error.errno == errno.EADDRINUSE:
        return StartupError(
            f"port {port} on {bind} is in use",
            "choose another with --port N (or DMS_PORT=N); 0 chooses a free one",
        )
    if error.errno == errno.EACCES:
        return StartupError(
            f"port {port} needs more rights than you have", "choose a port above 1023 with --port N"
        )
    if error.errno == errno.EADDRNOTAVAIL:
        return StartupError(
            f"{bind} is not an address of this machine",
            f"`hostname -I` lists its addresses. Use DMS_TLS=self and --bind with one of them, or --bind {LOOPBACK} "
            "for this machine only",
        )
    return StartupError(
        f"cannot listen on {bind} port {port}: {error.strerror or error}", "choose another --bind or --port"
    )


def build_local_site_url(bind: str, port: int, scheme: str = "http") -> str:
    """Return the site's address for a browser on this machine."""
    host = {"0.0.0.0": "127.0.0.1", "::": "[::1]"}.get(bind, f"[{bind}]" if ":" in bind else bind)
    return f"{scheme}://{host}:{port}"


def resolve_wildcard_address(bind: str) -> str:
    """Return the address on which this machine reaches its own listener."""
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(bind, bind)
