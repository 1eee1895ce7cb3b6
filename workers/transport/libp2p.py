"""The transport over libp2p: this process asks the site's one host, which runs in a worker of the queue `network`.

A site without an address that can be dialled is still reachable: a connection that it has opened works both ways.
"""

import json
from pathlib import Path
from typing import Any

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PublicKey
from capabilities.rules.certificate_pins import PIN_MARK
from node.actors.rules.handle import Handle
from node.peers.rules.delivery import ResponseBytes
from node.peers.rules.multiaddr import extract_peer_id, multiaddr_check
from workers.p2p.control import HostControlClient


class Libp2pTransport:
    """Sends through the site's libp2p host. Thread-safe."""

    def __init__(self, path: Path) -> None:
        self.control = HostControlClient(path)

    def send_envelope(
        self, envelope: bytes, address: str, verb: str, timeout_s: float, connect_s: float
    ) -> bytes:
        """Have the host carry the envelope and return the answer."""
        request = {
            "ask": "carry",
            "address": address.partition(PIN_MARK)[0],
            "verb": verb,
            "timeout_s": timeout_s,
            "connect_s": connect_s,
        }
        head, response = self.control.ask(request, envelope, timeout_s=timeout_s)
        return (
            ResponseBytes.from_origin(response, source, source)
            if (source := head.get("source"))
            else response
        )

    def handle(self, address: str, timeout_s: float) -> bytes:
        """Connect, and return the handle that follows from the peer id: the peer has proved that it has this key."""
        address = multiaddr_check(address.partition(PIN_MARK)[0], peer=True)
        self.control.ask({"ask": "connect", "address": address, "timeout_s": timeout_s}, timeout_s=timeout_s)
        return json.dumps(
            Handle.from_did(encode_did_key(PublicKey.from_peer_id(extract_peer_id(address)))).document()
        ).encode()

    def publish(self, topic: str, envelope: bytes, timeout_s: float) -> None:
        """Publish a broadcast on a topic."""
        request = {"ask": "publish", "topic": topic, "timeout_s": timeout_s}
        self.control.ask(request, envelope, timeout_s=timeout_s)

    def gather(self, envelope: bytes, timeout_s: float) -> bytes:
        """Publish a broadcast on its topic, and return the replies."""
        return self.control.ask({"ask": "gather", "timeout_s": timeout_s}, envelope, timeout_s=timeout_s)[1]

    def query_host(self, what: str, timeout_s: float) -> Any:
        """Return what the host sees: peers, dht, score or counts."""
        response, _ = self.control.ask({"ask": what, "timeout_s": timeout_s}, timeout_s=timeout_s)
        return next(iter(response.values()), None)
