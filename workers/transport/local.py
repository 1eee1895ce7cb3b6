"""The transport within one site: it hands the same bytes as any other directly to the dispatcher."""

import json

from node.actors.actor import get_local_actor
from node.actors.invocation import receive


class LocalTransport:
    """Delivers envelopes to the actor of this process."""

    def send_envelope(
        self, envelope: bytes, address: str, verb: str, timeout_s: float, connect_s: float
    ) -> bytes:
        """Hand the envelope to the dispatcher. A refusal without a signed answer is raised."""
        reply = receive(envelope, remote_addr="local")
        if verb == "broadcast":
            return b"[]" if reply is None else b"[" + reply.to_json() + b"]"
        return b"{}" if reply is None else reply.to_json()

    def handle(self, address: str, timeout_s: float) -> bytes:
        """Return the handle of this site's own node."""
        return json.dumps(get_local_actor().handle.document()).encode()
