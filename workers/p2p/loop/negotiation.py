"""Agrees on the protocol of a new stream in one round trip. The library takes two, for every message and its answer.

It waits for the peer's greeting before it names the protocol. The specification allows sending both at once:

https://github.com/libp2p/specs/blob/master/connections/README.md#multistream-select
"""

from typing import Any

from libp2p.protocol_muxer.exceptions import MultiselectCommunicatorError
from libp2p.protocol_muxer.multiselect_client import MULTISELECT_PROTOCOL_ID, MultiselectClient
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.utils.varint import encode_delim, read_delim

GREETING = MULTISELECT_PROTOCOL_ID.encode()


class Negotiator(MultiselectClient):  # type: ignore[misc]  # the library's types are loose
    """The library's client, which greets together with its first proposal."""

    async def select_one_of(self, protocols: Any, communicator: Any, *more: Any, **options: Any) -> Any:
        """Return the first of the protocols that the peer speaks."""
        greeted = MultiselectCommunicator(GreetingStream(communicator.read_writer))
        return await super().select_one_of(protocols, greeted, *more, **options)

    async def handshake(self, communicator: Any) -> None:
        """Do nothing: `GreetingStream` exchanges the greetings."""


class GreetingStream:
    """A stream that puts the greeting in front of its first write, and takes the peer's before its first read."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self._unsent: bytes = encode_delim(GREETING)
        self._greeting_read = False

    async def write(self, data: bytes) -> None:
        """Send `data`."""
        data, self._unsent = self._unsent + data, b""
        await self._stream.write(data)

    async def read(self, max_bytes: int) -> bytes:
        """Return up to `max_bytes` bytes."""
        if not self._greeting_read:
            self._greeting_read = True
            if await read_delim(self._stream) != GREETING:
                raise MultiselectCommunicatorError("the peer does not speak multistream-select 1.0.0")
        return bytes(await self._stream.read(max_bytes))
