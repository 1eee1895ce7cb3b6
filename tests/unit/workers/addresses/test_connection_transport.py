"""Connections carried by messages: all bytes arrive in order, nobody sends beyond the window, and ends are told."""

import asyncio
import json
import os

import pytest

from workers.addresses.streams import StreamPair, StreamPairProtocol, splice
from workers.addresses.transport import CarriedTransport

pytestmark = pytest.mark.asyncio
WINDOW = 1 << 20
PATIENCE_S = 10.0


class Wire:
    """One end of a connection in memory, which counts the bytes that the other end has not taken."""

    def __init__(self):
        self.arriving: asyncio.Queue[bytes | str | None] = asyncio.Queue()
        self.other: Wire = self
        self.untaken = self.most = 0
        self.closed = False

    async def receive(self):
        return await self.arriving.get()

    async def send(self, message):
        await asyncio.sleep(0)
        if self.other.closed:
            raise ConnectionResetError
        if isinstance(message, bytes):
            self.untaken += len(message)
            self.most = max(self.most, self.untaken)
        elif taken := json.loads(message).get("taken"):
            self.other.untaken -= taken
        self.other.arriving.put_nowait(message)

    async def close(self):
        self.closed = True
        self.other.arriving.put_nowait(None)


def pair() -> tuple[Wire, StreamPair, StreamPair]:
    wires = Wire(), Wire()
    wires[0].other, wires[1].other = wires[1], wires[0]
    ends = []
    for wire in wires:
        protocol = StreamPairProtocol()
        ends.append(protocol.build_streams(CarriedTransport(wire, protocol, WINDOW)))
    return wires[0], ends[0], ends[1]


async def sent(streams: StreamPair, data: bytes) -> None:
    streams.writer.write(data)
    await streams.writer.drain()
    streams.writer.write_eof()


async def test_bytes_pass_both_ways_at_once_and_each_direction_ends_by_itself():
    async with asyncio.timeout(PATIENCE_S):
        _, here, there = pair()
        one, other = os.urandom(5 * WINDOW), os.urandom(3 * WINDOW)
        found = await asyncio.gather(
            sent(here, one), sent(there, other), there.reader.read(), here.reader.read()
        )
        assert found[2:] == [one, other]
        here.writer.close()
        await there.writer.wait_closed()


async def test_a_reader_that_pauses_is_not_sent_more_than_the_window():
    async with asyncio.timeout(PATIENCE_S):
        wire, here, there = pair()
        data = os.urandom(4 * WINDOW)
        sending = asyncio.ensure_future(sent(here, data))
        while wire.untaken < WINDOW // 2:
            await asyncio.sleep(0)
        for _ in range(1000):
            await asyncio.sleep(0)
        assert not sending.done()
        assert wire.most <= WINDOW
        assert await there.reader.read() == data
        await sending
        assert wire.most <= WINDOW


async def test_data_sent_before_close_arrives_and_the_idle_service_connection_ends():
    """A client that closes its socket leaves a service that would never say a word: its connection must end."""
    async with asyncio.timeout(PATIENCE_S):
        _, client, site = pair()
        _, allocation, service = pair()
        carrying = asyncio.ensure_future(splice(allocation, site))
        client.writer.write(b"last words")
        client.writer.close()
        assert await service.reader.read() == b"last words"
        await carrying


async def test_malformed_message_ends_the_connection():
    async with asyncio.timeout(PATIENCE_S):
        wire, here, there = pair()
        wire.other.arriving.put_nowait("[1]")
        with pytest.raises(ConnectionError):
            await there.reader.read()
        assert await here.reader.read() == b""
