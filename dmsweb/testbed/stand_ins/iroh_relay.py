"""A stand-in for iroh's relay: `python -m dmsweb.testbed.stand_ins.iroh_relay ADDRESS PORT`.

It passes datagrams between endpoints over WebSockets. Unlike the real relay, it has no TLS and no rate limit, believes
the key that a client names, and does not tell clients their outside addresses.
"""

import asyncio
import secrets
import sys
from contextlib import suppress
from enum import IntEnum
from http import HTTPStatus
from urllib.parse import urlsplit

from websockets import ConnectionClosed, Request, Response, Subprotocol
from websockets.asyncio.server import ServerConnection, broadcast, serve

SUBPROTOCOL = Subprotocol("iroh-relay-v2")
KEY_BYTES, CHALLENGE_BYTES = 32, 16
BACKLOG_MAX_BYTES = 4 << 20


class Frame(IntEnum):
    """The first byte of a message."""

    CHALLENGE = 0
    AUTHENTICATED = 2
    SEND_DATAGRAM = 4
    SEND_BATCH = 5
    RECEIVE_DATAGRAM = 6
    RECEIVE_BATCH = 7
    PING = 9
    PONG = 10


FORWARDED_AS: dict[int, Frame] = {
    Frame.SEND_DATAGRAM: Frame.RECEIVE_DATAGRAM,
    Frame.SEND_BATCH: Frame.RECEIVE_BATCH,
}


class IrohRelay:
    """The connected endpoints, by their keys."""

    def __init__(self) -> None:
        self._clients: dict[bytes, ServerConnection] = {}

    async def serve_client(self, connection: ServerConnection) -> None:
        """Handle one endpoint until it disconnects."""
        with suppress(ConnectionClosed):
            await connection.send(bytes([Frame.CHALLENGE]) + secrets.token_bytes(CHALLENGE_BYTES))
            key = (await connection.recv(decode=False))[1 : 1 + KEY_BYTES]
            await connection.send(bytes([Frame.AUTHENTICATED]))
            self._clients[key] = connection
            try:
                while True:
                    message = await connection.recv(decode=False)
                    if message[0] == Frame.PING:
                        await connection.send(bytes([Frame.PONG]) + message[1:])
                    elif message[0] in FORWARDED_AS:
                        self._forward(key, message)
            finally:
                # The endpoint may have connected again before its old connection timed out.
                if self._clients.get(key) is connection:
                    del self._clients[key]

    def _forward(self, sender_key: bytes, message: bytes) -> None:
        receiver = self._clients.get(message[1 : 1 + KEY_BYTES])
        # Datagrams may get lost, but a receiver that does not read must not block the sender.
        if receiver is not None and receiver.transport.get_write_buffer_size() < BACKLOG_MAX_BYTES:
            broadcast([receiver], bytes([FORWARDED_AS[message[0]]]) + sender_key + message[1 + KEY_BYTES :])


def answer_probe(connection: ServerConnection, request: Request) -> Response | None:
    """Answer the plain requests with which an endpoint measures the latency and detects a captive portal."""
    path = urlsplit(request.path).path
    if path == "/relay":
        return None
    response = connection.respond(HTTPStatus.NO_CONTENT if path == "/generate_204" else HTTPStatus.OK, "")
    if challenge := request.headers.get("X-Iroh-Challenge"):
        response.headers["X-Iroh-Response"] = f"response {challenge}"
    return response


async def serve_forever(address: str, port: int) -> None:
    """Relay until the process is killed."""
    handler = IrohRelay().serve_client
    async with serve(
        handler, address, port, process_request=answer_probe, subprotocols=[SUBPROTOCOL], compression=None
    ) as server:
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve_forever(sys.argv[1], int(sys.argv[2])))
