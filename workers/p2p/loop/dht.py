"""The DHT, used only for finding peers.

The library's server stores values and providers for anybody, for days and almost without limit. It serves twelve
streams at a time, and a peer that opens one and stays silent keeps its place. It also ignores the prefix for the
protocol's name. This one stores nothing, makes room for new streams, and uses the protocol name of the original.

Anybody can fill the DHT with fake hosts. The site then still dials its known sites, its bootstrap sites and the local
network.
"""

from collections import Counter
from typing import Any

import trio
from libp2p.custom_types import TProtocol
from libp2p.kad_dht import common, kad_dht, peer_routing, provider_store, routing_table, value_store
from libp2p.records.validator import NamespacedValidator

from capabilities.config.numbers import NUMBERS
from workers.p2p.loop.outside import WantedPeer
from workers.p2p.loop.streams import reset_stream

PREFIX = "/nunet"
PROTOCOL = TProtocol(f"{PREFIX}/kad/1.0.0")


class RoutingOnlyDht(kad_dht.KadDHT):  # type: ignore[misc]  # the library's types are loose
    """Answers which peers are near a key; resets the streams of peers that want to store something."""

    def __init__(self, host: Any) -> None:
        for module in (common, kad_dht, peer_routing, provider_store, routing_table, value_store):
            if hasattr(module, "PROTOCOL_ID"):
                module.PROTOCOL_ID = PROTOCOL
        kad_dht.MAX_DHT_MESSAGE_SIZE = NUMBERS.p2p_dht_question_max_bytes
        super().__init__(
            host,
            kad_dht.DHTMode.SERVER,
            protocol_prefix=TProtocol(PREFIX),
            strict_validation=True,
            # Without a validator for any kind of value the server stores none.
            validator=NamespacedValidator({}, strict_validation=True),
            validator_changed=True,
        )
        self._open: dict[Any, tuple[str, trio.CancelScope]] = {}

    async def find_neighbours(self) -> list[WantedPeer]:
        """Ask the network for the peers whose ids are nearest to this host's; return those that have an address."""
        own, store = self.host.get_id(), self.host.get_peerstore()
        nearest = await self.peer_routing.find_closest_peers_network(own.to_bytes(), NUMBERS.p2p_neighbours)
        addressed = set(store.peers_with_addrs())
        return [
            WantedPeer(str(peer), tuple(map(str, store.addrs(peer)))) for peer in nearest if peer in addressed
        ]

    async def handle_stream(self, stream: Any) -> None:
        """Answer a peer's questions. When all places are taken, the peer with the most streams loses its oldest."""
        if len(self._open) >= NUMBERS.p2p_dht_streams_max:
            ((busiest, _),) = Counter(peer_id for peer_id, _ in self._open.values()).most_common(1)
            oldest = next(
                open_stream for open_stream, (peer_id, _) in self._open.items() if peer_id == busiest
            )
            self._open.pop(oldest)[1].cancel()
        scope = trio.CancelScope()
        self._open[stream] = str(stream.muxed_conn.peer_id), scope
        try:
            with scope:
                await self._do_handle_stream(stream)
            if scope.cancelled_caught:
                await reset_stream(stream)
        finally:
            self._open.pop(stream, None)

    def _check_provider_rate_limit(self, peer_id: Any) -> bool:
        return False
