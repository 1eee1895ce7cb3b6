"""Serves logs, terminals, ports, files and secrets of this node to other nodes of the site."""

from functools import cache, partial

from celery import shared_task
from pydantic import TypeAdapter

from workers.runtime.threads import run_in_thread
from workers.streams import server
from workers.streams.node import KINDS, SERVE, StreamRequest


@cache
def _get_request_adapter(kind: str) -> TypeAdapter[StreamRequest]:
    return TypeAdapter(KINDS[kind])


@shared_task(name=SERVE)
def serve_stream(channel: str, kind: str, members: object) -> None:
    """Answer a question in a thread of its own, because a stream may last for hours."""
    run_in_thread(
        "stream",
        partial(server.serve_node_stream, channel, _get_request_adapter(kind).validate_python(members)),
    )
