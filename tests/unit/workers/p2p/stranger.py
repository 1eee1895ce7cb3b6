"""A bare host of the library in a thread of the test: somebody who does what no site would."""

import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import multiaddr
import trio
from libp2p import new_host
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.x25519 import create_new_key_pair as create_new_x25519_key_pair
from libp2p.exceptions import BaseLibp2pError
from libp2p.peer.id import ID
from libp2p.peer.peerstore import create_signed_peer_record
from libp2p.pubsub.gossipsub import PROTOCOL_ID_V12 as GOSSIP
from libp2p.pubsub.pb import rpc_pb2
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as NoiseTransport
from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX
from libp2p.stream_muxer.yamux.yamux import Yamux
from libp2p.utils.varint import encode_varint_prefixed

__all__ = ["GOSSIP", "ended", "named", "pruning", "stranger", "unwanted"]
PATIENCE_S = 30.0


async def ended(stream: Any) -> None:
    """Return when the other side has ended a stream."""
    with contextlib.suppress(BaseLibp2pError):
        while await stream.read(64):
            pass


def named(seed: bytes, address: str) -> rpc_pb2.PeerInfo:
    """Return how gossip names a host with this key at an address."""
    keys = create_new_key_pair(seed)
    peer = ID.from_pubkey(keys.public_key)
    where = multiaddr.Multiaddr(address.partition("/p2p/")[0])
    record = create_signed_peer_record(peer, [where], keys.private_key)
    return rpc_pb2.PeerInfo(peerID=peer.to_bytes(), signedPeerRecord=record.marshal_envelope())


def pruning(topics: Sequence[str], *others: rpc_pb2.PeerInfo) -> bytes:
    """Return a piece of gossip by which a peer lets go of another on these topics, and names others instead."""
    prunes = [rpc_pb2.ControlPrune(topicID=topic, peers=others, backoff=60) for topic in topics]
    piece = rpc_pb2.RPC(control=rpc_pb2.ControlMessage(prune=prunes)).SerializeToString()
    return bytes(encode_varint_prefixed(piece))


def unwanted(message: bytes) -> bytes:
    """Return a piece of gossip by which a peer says that a message is not to be sent to it any more."""
    control = rpc_pb2.ControlMessage(idontwant=[rpc_pb2.ControlIDontWant(messageIDs=[message])])
    return bytes(encode_varint_prefixed(rpc_pb2.RPC(control=control).SerializeToString()))


def stranger(address: str, acts: Callable[[Any, ID, Any], Awaitable[None]]) -> None:
    """Connect with a host and act, until disconnected: `acts` is given this host, the other's id, the connection."""
    where, _, peer = address.partition("/p2p/")
    keys = create_new_key_pair()
    noise = NoiseTransport(keys, noise_privkey=create_new_x25519_key_pair().private_key)
    host: Any = new_host(
        key_pair=keys, sec_opt={NOISE: noise}, muxer_opt={YAMUX: Yamux}, enable_quic="/quic-v1" in where
    )

    async def run() -> None:
        with trio.fail_after(PATIENCE_S):
            async with host.run(listen_addrs=[multiaddr.Multiaddr("/ip4/127.0.0.1/tcp/0")]):
                connection = await host.get_network().dial_addr(
                    multiaddr.Multiaddr(where), ID.from_string(peer)
                )
                with contextlib.suppress(BaseLibp2pError):
                    await acts(host, ID.from_string(peer), connection)

    trio.run(run)
