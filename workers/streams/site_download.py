"""Downloads chunks from another site as raw bytes. `dmsweb.sockets.download` describes the messages."""

import json
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from websockets.exceptions import ConnectionClosed

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import decode_chunk_frames
from deployments.remote.services.routing import RoutedResponse, route_to_destination
from node.peers.services.sending import Destination
from node.workers.stopping import raise_if_stopping, shut_down_socket_on_stop
from workers.transport.sockets import SiteSocket

logger = logging.getLogger(__name__)
PATH: Final = "/ws/site/download/"
# A message ends with the chunk that brings it to this size.
MESSAGE_BYTES: Final = 1 << 20


def request_download_ticket(to: Destination, behavior: str, request: Mapping[str, object]) -> RoutedResponse:
    """Ask a site for a stream. Raise Refusal if it refuses, or does not answer."""
    return route_to_destination(to, behavior, {**request, "Stream": True}, timeout_s=NUMBERS.files_answer_s)


def read_download(
    response: RoutedResponse, chunks: Sequence[str], *, fallback: Iterable[bytes]
) -> Iterator[bytes]:
    """Yield the content of the stream whose ticket is in `response`. Raise Refusal if it breaks off.

    If it gives nothing, yield `fallback`: signed messages also pass a proxy that lets no WebSocket through.
    """
    has_begun = False
    try:
        for data in _read_socket(response, chunks):
            has_begun = True
            yield data
    except Refusal as refusal:
        raise_if_stopping()
        if has_begun:
            raise
        logger.info("files travel in messages, because their stream has failed: %s", refusal.detail)
        yield from fallback


def _read_socket(response: RoutedResponse, chunks: Sequence[str]) -> Iterator[bytes]:
    socket = SiteSocket(
        response.places,
        PATH,
        timeout_s=NUMBERS.stream_open_timeout_s,
        alive_s=NUMBERS.transfer_silent_s,
        max_size=2 * MESSAGE_BYTES,
        ticket=str(response.payload.get("Ticket", "")),
    )
    try:
        with socket.open() as connection:
            shut_down_socket_on_stop(connection.socket)
            connection.send(json.dumps({"Parts": list(chunks)}))
            while isinstance(message := connection.recv(NUMBERS.files_answer_s), bytes):
                # An empty message only keeps the stream alive. The reader must still get the chance to give up.
                yield from decode_chunk_frames(message) or [b""]
        ending = json.loads(message)
    except (ConnectionClosed, OSError, ValueError) as error:
        raise Refusal("unreachable", f"the download broke off: {error}", status=502) from None
    if isinstance(ending, dict) and "error" in ending:
        raise Refusal.from_problem(ending["error"])
