"""A connection that a site carries over a WebSocket, as its client sees it: another site, or the command line."""

from websockets.asyncio.client import ClientConnection
from websockets.exceptions import ConnectionClosed, ConnectionClosedOK


class SocketCarrier:
    """The messages of a WebSocket."""

    def __init__(self, socket: ClientConnection) -> None:
        self._socket = socket

    async def receive(self) -> bytes | str | None:
        """Return the next message; None when the site has closed the socket."""
        try:
            return await self._socket.recv()
        except ConnectionClosedOK:
            return None
        except ConnectionClosed as error:
            raise ConnectionResetError(str(error)) from None

    async def send(self, message: bytes | str) -> None:
        """Send a message."""
        try:
            await self._socket.send(message)
        except ConnectionClosed as error:
            raise ConnectionResetError(str(error)) from None

    async def close(self) -> None:
        """Close the socket."""
        await self._socket.close()
