"""The library's host, gossip router, DHT and protocol negotiation, configured for this network.

These settings differ from the library's defaults:

* Only Noise and Yamux are allowed: by default a host also accepts connections without encryption.
* Gossip's limit of ten messages a second and topic is off, because it drops messages silently. `gossip.py` paces them.
* The queues to each peer and for each subscription hold more than 32 messages: the library drops the rest silently.
* The window of a stream stays small: one stream that nobody reads must not fill the memory of its connection.
* The library's own search for connections is off: `links.py` knows which sites matter.
* Peers may open half of the connections. The library reserves some for this host only together with that search.

The library waits for the peer's greeting before it names the protocol of a new stream. The specification allows sending
both at once:

https://github.com/libp2p/specs/blob/master/connections/README.md#multistream-select
"""

import contextlib
import functools
import logging
import math
from dataclasses import dataclass
from typing import Any

import multiaddr
from libp2p import new_host
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.x25519 import create_new_key_pair as create_new_x25519_key_pair
from libp2p.network.config import ConnectionConfig
from libp2p.protocol_muxer.exceptions import MultiselectCommunicatorError
from libp2p.protocol_muxer.multiselect_client import MULTISELECT_PROTOCOL_ID, MultiselectClient
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.pubsub import pubsub as pubsub_library
from libp2p.pubsub.gossipsub import PROTOCOL_ID, PROTOCOL_ID_V11, PROTOCOL_ID_V12, GossipSub
from libp2p.pubsub.rpc_queue import RpcQueue
from libp2p.pubsub.score import ScoreParams
from libp2p.rcmgr import ResourceLimits, new_resource_manager
from libp2p.rcmgr.connection_limits import ConnectionLimits
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as NoiseTransport
from libp2p.stream_muxer import muxer_multistream
from libp2p.stream_muxer.yamux import yamux as yamux_library
from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX
from libp2p.stream_muxer.yamux.yamux import Yamux
from libp2p.utils.varint import encode_delim, read_delim

from capabilities.config.numbers import NUMBERS
from node.p2p.admission import TOPICS
from workers.p2p.loop.dht import RoutingOnlyDht
from workers.p2p.loop.gossip_reader import PacedPubsub
from workers.p2p.loop.limits import raise_connection_limit
from workers.p2p.loop.peer_limits import LimitedYamux, install_peer_limits, limit_inbound
from workers.p2p.rules import HostSettings

HEARTBEAT_S = 1
NEVER_S = 365 * 86_400.0
# These libraries log the faults of peers as errors, although this host tries again.
NOISY = ("libp2p", "aioquic", "quic", "zeroconf", "multiaddr")

GREETING = MULTISELECT_PROTOCOL_ID.encode()


@dataclass(frozen=True, slots=True)
class HostComponents:
    """A host with its gossip and DHT. The library has no precise types."""

    host: Any
    pubsub: Any
    router: Any
    dht: Any


def build_host(host_settings: HostSettings) -> HostComponents:
    """Create the parts within a trio loop, without starting them."""
    # The library has no options for these: it uses what has these names in its modules.
    muxer_multistream.Yamux = LimitedYamux
    yamux_library.MAX_WINDOW_SIZE = NUMBERS.p2p_stream_window_bytes
    library: Any = pubsub_library
    library.RpcQueue = functools.partial(RpcQueue, NUMBERS.p2p_queue_max)
    library.SUBSCRIPTION_CHANNEL_SIZE = NUMBERS.p2p_queue_max
    keys, connections = create_new_key_pair(host_settings.seed), raise_connection_limit()
    inbound = min(NUMBERS.p2p_connections_in_max, connections // 2)
    host: Any = new_host(
        key_pair=keys,
        listen_addrs=[multiaddr.Multiaddr(address) for address in host_settings.listen],
        sec_opt={NOISE: NoiseTransport(keys, noise_privkey=create_new_x25519_key_pair().private_key)},
        muxer_opt={YAMUX: Yamux},
        enable_quic=any("/quic-v1" in address for address in host_settings.listen),
        enable_mDNS=host_settings.mdns,
        announce_addrs=[multiaddr.Multiaddr(address) for address in host_settings.announce] or None,
        psk=host_settings.psk or None,
        connection_config=ConnectionConfig(
            max_connections=connections,
            min_connections=0,
            low_watermark=0,
            auto_connect_interval=NEVER_S,
            high_watermark=min(NUMBERS.p2p_connections_high, connections),
            dial_timeout=NUMBERS.p2p_dial_timeout_s,
        ),
        resource_manager=new_resource_manager(
            ResourceLimits(
                # This also counts connections that are being opened, some of them twice. The limits below are exact.
                max_connections=4 * connections,
                max_memory_mb=NUMBERS.p2p_memory_max_mib,
                max_streams=NUMBERS.p2p_streams_max,
            ),
            connection_limits=ConnectionLimits(
                max_established_inbound=inbound,
                max_established_per_peer=NUMBERS.p2p_connections_of_peer,
                max_established_total=connections,
            ),
            # With it, one peer that reaches a limit would lower that limit for all.
            enable_graceful_degradation=False,
        ),
    )
    install_peer_limits(host.get_network())
    limit_inbound(host.get_network(), inbound + NUMBERS.p2p_connections_opening_max)
    host.multiselect_client = Negotiator()
    router: Any = GossipRouter(
        protocols=[PROTOCOL_ID_V12, PROTOCOL_ID_V11, PROTOCOL_ID],
        degree=6,
        degree_low=5,
        degree_high=12,
        gossip_window=3,
        gossip_history=5,
        heartbeat_interval=HEARTBEAT_S,
        do_px=True,
        score_params=ScoreParams(
            # `gossip.py` counts the deeds of peers. These are the weight of its score and the thresholds.
            p6_appl_slack_weight=1.0,
            gossip_threshold=NUMBERS.score_gossip,
            publish_threshold=NUMBERS.score_publish,
            graylist_threshold=NUMBERS.score_graylist,
            # A peer that removes this host from its mesh suggests others: ignore them.
            accept_px_threshold=math.inf,
        ),
        adaptive_gossip_enabled=False,
        spam_protection_enabled=False,
        eclipse_protection_enabled=False,
    )
    pubsub: Any = PacedPubsub(host, router, strict_signing=True, allowed_topics=frozenset(TOPICS))
    return HostComponents(host, pubsub, router, RoutingOnlyDht(host))


def silence_library_logs() -> None:
    """Keep all but critical messages of the libraries out of the site's log: they log the faults of peers as errors."""
    for name in NOISY:
        logging.getLogger(name).setLevel(logging.CRITICAL)
    with contextlib.suppress(ValueError):
        logging.captureWarnings(capture=True)


class GossipRouter(GossipSub):  # type: ignore[misc]  # the library's types are loose
    """Tells its peers that it has a message already (IDONTWANT) only when the message is large.

    https://github.com/libp2p/specs/blob/master/pubsub/gossipsub/gossipsub-v1.2.md

    For a small one, the notice costs as much as the message itself, and goes to each peer.
    """

    async def emit_idontwant(self, msg_ids: list[bytes], *more: Any, **options: Any) -> None:
        """Send the notice to a peer, unless all its messages are small."""
        messages = (self.mcache.get(message_id) for message_id in msg_ids)
        if any(
            message is None or len(message.data) >= NUMBERS.p2p_gossip_large_bytes for message in messages
        ):
            await super().emit_idontwant(msg_ids, *more, **options)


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
