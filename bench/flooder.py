"""Two peers that misbehave: one in every way at once, one by good envelopes alone, far too many. Bare hosts of the
library, in a process of their own.

    python -m bench.flooder ADDRESS SECONDS

One line of JSON on stdout says who they are, one when it is over how much they have sent.
"""

import contextlib
import json
import secrets
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import multiaddr
import trio
from libp2p import new_host
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.x25519 import create_new_key_pair as create_new_x25519_key_pair
from libp2p.peer.id import ID
from libp2p.pubsub.gossipsub import PROTOCOL_ID_V12
from libp2p.pubsub.pb import rpc_pb2
from libp2p.pubsub.validators import PUBSUB_SIGNING_PREFIX
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as NoiseTransport
from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX
from libp2p.stream_muxer.yamux.yamux import Yamux

from bench.hosts import Site
from capabilities.key.rules.keys import KeyType, PrivateKey

PER_S = 1_000.0
HALF_OPEN = 500
# Envelopes that are made before it begins: signing is slower than sending.
GOOD = 5_000
ACTORS = "actor/root/messages/0.0.1"


class Flooder:
    """`kinds`: of pieces on the gossip stream, sent in turn, a thousand a second together."""

    def __init__(self, address: str, seconds: float) -> None:
        self.where, _, peer = address.partition("/p2p/")
        self.peer, self.seconds = ID.from_string(peer), seconds
        self.seed = secrets.token_bytes(32)
        self.keys = create_new_key_pair(self.seed)
        self.host: Any = new_host(
            key_pair=self.keys,
            sec_opt={
                NOISE: NoiseTransport(self.keys, noise_privkey=create_new_x25519_key_pair().private_key)
            },
            muxer_opt={YAMUX: Yamux},
        )
        self.sent: Counter[str] = Counter()
        self.number = 0

    def signed(self, topic: str, data: bytes) -> Any:
        """Return a message signed as the library does."""
        self.number += 1
        message = rpc_pb2.Message(
            from_id=self.host.get_id().to_bytes(),
            seqno=self.number.to_bytes(8, "big"),
            data=data,
            topicIDs=[topic],
        )
        to_sign = PUBSUB_SIGNING_PREFIX.encode() + message.SerializeToString()
        message.signature = self.keys.private_key.sign(to_sign)
        return message

    async def run(self) -> None:
        """Misbehave as long as it was told to."""
        async with self.host.run(listen_addrs=[multiaddr.Multiaddr("/ip4/127.0.0.1/tcp/0")]):
            with trio.move_on_after(self.seconds):
                async with trio.open_nursery() as nursery:
                    for way in self.ways():
                        nursery.start_soon(way)

    def ways(self) -> list[Callable[[], Awaitable[None]]]:
        """Return what it does at once."""
        return [self.half_open, self.streams, self.for_ever]

    async def for_ever(self) -> None:
        """Gossip over one stream after the other."""
        while True:
            try:
                await self.gossip()
            except Exception:  # noqa: BLE001 - whatever ends one stream, another is opened
                self.sent["broken"] += 1
            await trio.sleep(0.2)

    async def gossip(self) -> None:
        """Send pieces of gossip until the stream breaks."""
        await self.host.get_network().dial_addr(multiaddr.Multiaddr(self.where), self.peer)
        stream = await self.host.new_stream(self.peer, [PROTOCOL_ID_V12])
        replayed = self.signed("/nunet/hello", b"the same again")
        unsigned = rpc_pb2.Message(
            from_id=self.host.get_id().to_bytes(), seqno=b"1", data=b"x", topicIDs=["/nunet/status"]
        )
        begun, number = time.monotonic(), 0
        while True:
            kinds = (
                ("replayed", replayed),
                ("malformed", self.signed("/nunet/hello", b"{" + secrets.token_bytes(8))),
                ("replayed", replayed),
                ("unknown topic", self.signed("/nunet/other", b"x")),
                ("forged", unsigned),
            )
            for kind, message in kinds:
                await self.send(stream, kind, message)
                number += 1
            await trio.sleep(max(0.0, begun + number / PER_S - time.monotonic()))
            if not number % 1_000:
                await self.oversized()

    async def send(self, stream: Any, kind: str, message: Any) -> None:
        """Publish a message to the peer alone."""
        piece = rpc_pb2.RPC(publish=[message]).SerializeToString()
        await stream.write(_varint(len(piece)) + piece)
        self.sent[kind] += 1

    async def oversized(self) -> None:
        """Send what claims to be a gibibyte, and what is no message at all."""
        other = await self.host.new_stream(self.peer, [PROTOCOL_ID_V12])
        await other.write(_varint(1 << 30) + b"x" * 65_536)
        broken = await self.host.new_stream(self.peer, [PROTOCOL_ID_V12])
        await broken.write(_varint(64) + b"\xff" * 64)
        self.sent["oversized"] += 1

    async def streams(self) -> None:
        """Send messages that are none, each on a stream of its own, as fast as they can be opened."""
        while True:
            try:
                stream = await self.host.new_stream(self.peer, [ACTORS])
                await stream.write((5).to_bytes(8, "little") + b"wrong")
                if not self.sent["messages"] % 10:
                    await stream.write((1 << 40).to_bytes(8, "little"))
                self.sent["messages"] += 1
                await stream.close()
            except Exception:  # noqa: BLE001 - it is to go on
                await trio.sleep(0.1)

    async def half_open(self) -> None:
        """Hold connections that say nothing."""
        _, _, ip, _, port, *_ = self.where.split("/")
        async with contextlib.AsyncExitStack() as held:
            for _ in range(HALF_OPEN):
                await held.enter_async_context(await trio.open_tcp_stream(ip, int(port)))
                self.sent["half open"] += 1
            await trio.sleep_forever()


class Chatterer(Flooder):
    """Says hello a thousand times a second, each time rightly."""

    def __init__(self, address: str, seconds: float) -> None:
        super().__init__(address, seconds)
        author = Site(0, Path(), PrivateKey(KeyType.Ed25519, self.seed))
        self.good = [author.envelope() for _ in range(GOOD)]

    def ways(self) -> list[Callable[[], Awaitable[None]]]:
        """Return what it does at once."""
        return [self.for_ever]

    async def gossip(self) -> None:
        """Send good envelopes until the stream breaks."""
        await self.host.get_network().dial_addr(multiaddr.Multiaddr(self.where), self.peer)
        stream = await self.host.new_stream(self.peer, [PROTOCOL_ID_V12])
        begun, number = time.monotonic(), 0
        while self.good:
            await self.send(stream, "good", self.signed("/nunet/hello", self.good.pop()))
            number += 1
            await trio.sleep(max(0.0, begun + number / PER_S - time.monotonic()))


def _varint(number: int) -> bytes:
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    out.append(number)
    return bytes(out)


def main() -> None:
    """Tell who they are, flood, tell how much."""
    flooders = [kind(sys.argv[1], float(sys.argv[2])) for kind in (Flooder, Chatterer)]
    print(json.dumps({"ids": [str(flooder.host.get_id()) for flooder in flooders]}), flush=True)
    trio.run(_together, flooders)
    print(json.dumps(sum((flooder.sent for flooder in flooders), Counter[str]())), flush=True)


async def _together(flooders: list[Flooder]) -> None:
    async with trio.open_nursery() as nursery:
        for flooder in flooders:
            nursery.start_soon(flooder.run)


if __name__ == "__main__":
    main()
