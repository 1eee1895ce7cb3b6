"""Opens streams to other nodes of the site. `workers.streams.server` is the other side.

The first message of a stream is `{"opened": ...}` or `{"error": problem}`. A stream that only answers goes on with
bytes and `{"notice": text}`, and ends with `{"done": true}` or an error.
"""

import json
import secrets
from collections.abc import Callable, Generator
from contextlib import closing
from dataclasses import asdict
from typing import Final

from celery import current_app
from django.utils import timezone
from kombu.exceptions import OperationalError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.models import Node
from node.wake import format_node_queue
from node.workers.rules import is_local_node
from node.workers.selectors import list_absence_reasons
from workers.streams.channel import WAIT_S, Channel, ChannelClosedError
from workers.streams.stream_requests import OneWayRequest, StreamRequest

SERVE: Final = "workers.tasks.node_streams.serve"


class NodeAwayError(Refusal):
    """A node of the site does not answer."""

    def __init__(self, node: Node, reason: str) -> None:
        hint = f"{DMS} machines shows its state; {DMS} machines worker on that machine starts it"
        super().__init__("node_away", f"the machine {node.name} {reason}", status=503, hint=hint)


def is_sibling_node(node: Node) -> bool:
    """Say whether the node belongs to this site and runs on another machine."""
    return not node.site and not is_local_node(node.pk)


def is_node_elsewhere(node: Node) -> bool:
    """Say whether the node is another one than this, of this site or of another."""
    return bool(node.site) or not is_local_node(node.pk)


def open_node_stream(node: Node, request: StreamRequest) -> Channel:
    """Ask a node of the site for a stream, and return its channel; NodeAwayError if the node cannot be asked."""
    for reason in list_absence_reasons(node.pk, timezone.now()):
        raise NodeAwayError(node, f"is away: {reason.message}")
    name = secrets.token_hex(16)
    try:
        channel = Channel(name, serves=False)
        current_app.send_task(
            SERVE,
            args=[name, type(request).__name__, asdict(request)],
            queue=format_node_queue(node.pk),
            ignore_result=True,
            retry=False,
            expires=NUMBERS.elsewhere_answer_s,
        )
    except (OSError, OperationalError) as error:
        raise NodeAwayError(node, f"cannot be asked: {error}") from error
    return channel


def never_stop() -> bool:
    """Return False, for readers that nobody stops."""
    return False


def read_node_stream(
    node: Node,
    request: OneWayRequest,
    stopped: Callable[[], bool] = never_stop,
    notify: Callable[[bytes], None] | None = None,
) -> Generator[bytes]:
    """Return the bytes of a node's answer as they come. Its notices go to `notify`.

    A refusal of the question is raised at once, and a later one by the iterator.
    """
    response = _read_response(node, open_node_stream(node, request), stopped, notify)
    next(response, None)
    return response


def request_from_node(node: Node, request: OneWayRequest) -> bytes:
    """Return the whole answer of a node."""
    return b"".join(read_node_stream(node, request))


def _read_response(
    node: Node, channel: Channel, stopped: Callable[[], bool], notify: Callable[[bytes], None] | None
) -> Generator[bytes]:
    """Yield the bytes, and empty ones when the stream has opened and after each notice."""
    with closing(channel):
        while not stopped():
            try:
                message = channel.recv(WAIT_S)
            except TimeoutError:
                continue
            except ChannelClosedError as error:
                raise NodeAwayError(node, f"does not answer: {error}") from None
            if isinstance(message, bytes):
                yield message
                continue
            match json.loads(message):
                case {"error": problem}:
                    raise Refusal.from_problem(problem)
                case {"done": True}:
                    return
                case {"notice": text} if notify:
                    notify(text.encode())
            yield b""
