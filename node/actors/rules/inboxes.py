"""Inboxes beside the node's own: those of allocations, and those that wait for one reply.

A handle names a node's key and an inbox. `root` is the node itself; an allocation's inbox is its id.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any

from capabilities.rules.refusal import Refusal
from node.actors.rules.envelope import Envelope, EnvelopeError, Payload
from node.peers.rules.delivery import Unreachable

# A route turns an inbox, a behavior and a payload into the behavior and payload to run. It returns None when the
# inbox is not of its kind.
Route = Callable[[str, str, Payload], tuple[str, Payload] | None]
ROUTES: list[Route] = []


def route_inbox_message(inbox: str, behavior: str, payload: Payload) -> tuple[str, Payload]:
    """Return the behavior and payload to run for a message to an inbox. Raise Refusal `unknown_receiver` when no
    route knows the inbox."""
    for route in ROUTES:
        target = route(inbox, behavior, payload)
        if target is not None:
            return target
    raise Refusal(
        "unknown_receiver",
        f"this node has no inbox {inbox[:300]}",
        status=404,
        hint="`root` is the node itself; an allocation's handle is in its deployment's manifest",
    )


REPLY_TO = "/dms/actor/replyto/"


def parse_signed_reply(data: bytes) -> tuple[Envelope, Any]:
    """Return a signed reply and its payload. Raise Unreachable when the bytes are not one. The caller checks the
    sender."""
    try:
        reply = Envelope.parse(data)
        reply.verify()
        return reply, reply.payload()
    except EnvelopeError as error:
        raise Unreachable("http", f"the answer is not a signed reply: {error.detail}") from None


def extract_verified_reply(data: bytes, request: Envelope) -> Any:
    """Return the content of the reply in `data`, after checking that it is from the receiver of `request`."""
    reply, payload = parse_signed_reply(data)
    if (
        reply.sender.public_key != request.to.public_key
        or reply.to != request.sender
        or reply.behavior != request.reply_to
    ):
        raise Unreachable(
            "http",
            f"the answer is from {reply.sender} to {reply.to}: somebody else answers at this address",
        )
    return payload


@dataclass(frozen=True, slots=True)
class PendingReply:
    """A reply that an actor waits for: from which sender, and until when."""

    sender: str
    expires_ns: int
    future: Future[Envelope] = field(default_factory=Future)


class PendingReplies:
    """The replies an actor waits for, by path."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._awaited: dict[str, PendingReply] = {}

    def __len__(self) -> int:
        return len(self._awaited)

    def expect(self, request: Envelope) -> Future[Envelope]:
        """Wait for the one reply to `request`, from its receiver, until it expires."""
        awaited = PendingReply(request.to.encode_id(), request.expires_ns)
        with self._lock:
            self._awaited[request.reply_to] = awaited
        return awaited.future

    def forget(self, path: str) -> None:
        """Stop waiting for the reply at `path`."""
        with self._lock:
            self._awaited.pop(path, None)

    def deliver(self, reply: Envelope, now_ns: int) -> None:
        """Give a verified reply to the caller that waits for it. Raise Refusal when none waits, or it waits for
        another sender.

        Only the receiver of the question may answer it. A reply from anybody else does not end the wait.
        """
        with self._lock:
            self._drop_expired(now_ns)
            awaited = self._awaited.get(reply.behavior)
            if awaited is None:
                raise Refusal(
                    "unknown_behavior",
                    f"no reply is awaited at {reply.behavior}",
                    status=404,
                    hint="it has been answered already, or its question has expired",
                )
            if awaited.sender != reply.sender.encode_id():
                raise Refusal(
                    "not_authorized",
                    f"{reply.sender.id_did} is not the actor whose reply is awaited at {reply.behavior}",
                    status=403,
                    hint="only the receiver of the question may reply",
                    capability=reply.behavior,
                )
            del self._awaited[reply.behavior]
        if awaited.future.set_running_or_notify_cancel():
            awaited.future.set_result(reply)

    def _drop_expired(self, now_ns: int) -> None:
        expired_paths = [path for path, awaited in self._awaited.items() if awaited.expires_ns < now_ns]
        for path in expired_paths:
            self._awaited.pop(path).future.cancel()
