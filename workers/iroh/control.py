"""How the site's processes use its endpoint, over a socket in the home. The messages are those of the libp2p host."""

import re
import socket
from pathlib import Path
from typing import Final

from pydantic import TypeAdapter

from capabilities.config.numbers import NUMBERS
from node.peers.rules.endpoint import EndpointStatus
from workers.p2p.control import HostControlClient

SOCKET: Final = "iroh.sock"
# Each web process has a socket of this name beside it, at which it serves the streams of other sites.
WEB_SOCKETS: Final = "i-*.sock"
# The endpoint adds this header to each request. Limits and the audit log use its value in place of an IP address.
SENDER_HEADER: Final = b"dms-endpoint-sender"
# Keys cost nothing to make, so all unknown ones count as one sender.
UNKNOWN_SENDER: Final = "iroh:unknown"
KNOWN_SENDER_PATTERN: Final = re.compile("iroh:[0-9a-f]{32}")
COMPUTER_SENDER_PATTERN: Final = re.compile("computer:[0-9a-f]{32}")
# So much of a request may travel before the other site has accepted its stream.
FIRST_BYTES_MAX: Final = 65_536
READ_STATUS: Final = "status"
RELOAD: Final = "reload"
STATUS_ADAPTER: Final = TypeAdapter(EndpointStatus)


def format_known_sender(key: str) -> str:
    """Return the sender's name for a known site's key. It has half of the key, which fits the audit log."""
    return f"iroh:{key[:32]}"


def format_computer_sender(key: str) -> str:
    """Return the sender's name for the key of a registered computer."""
    return f"computer:{key[:32]}"


class EndpointClient:
    """Sends requests to the worker that holds the endpoint. Thread-safe."""

    def __init__(self, path: Path) -> None:
        self._control = HostControlClient(path, name="iroh endpoint")

    def read_status(self) -> EndpointStatus:
        """Return the state, the address and the connections of the endpoint."""
        response, _ = self._control.ask({"ask": READ_STATUS}, timeout_s=NUMBERS.peer_connect_timeout_s)
        return STATUS_ADAPTER.validate_python(response)

    def reload(self) -> None:
        """Make the endpoint read its settings and the known sites again."""
        self._control.ask({"ask": RELOAD}, timeout_s=NUMBERS.peer_connect_timeout_s)

    def open_tunnel(self, address: str, timeout_s: float, first_bytes: bytes = b"") -> socket.socket:
        """Return a socket for one HTTP request or WebSocket to a site, on which `first_bytes` have been sent."""
        return self._control.open_tunnel(address, timeout_s, first_bytes)
