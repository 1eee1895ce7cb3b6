"""Hole punching (DCUtR): two sites that a relay has connected then connect directly, through both NATs.

https://github.com/libp2p/specs/blob/master/relay/DCUtR.md

The library does this: both sites dial at the same moment, from the ports on which they listen. This class limits it:

* Only known sites can start it, because the library dials any address that the other site names.
* Only the site with the lower id starts it. If both do so at once, they take the same role in the handshake, and their
  next tries come at the same moment again.
* It uses only TCP: the library dials all addresses at once and would leave a second connection over QUIC.
* It may be repeated later: the library stops after three tries in all.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from libp2p.peer.id import ID
from libp2p.relay.circuit_v2.dcutr import PROTOCOL_ID as PROTOCOL
from libp2p.relay.circuit_v2.dcutr import DCUtRProtocol

from capabilities.config.numbers import NUMBERS
from workers.p2p.loop.connections.streams import reset_stream


class HolePuncher(DCUtRProtocol):  # type: ignore[misc]  # the library's types are loose
    """The library's protocol with these limits. `is_known`: says whether a peer is a site that this one knows."""

    def __init__(self, host: Any, is_known: Callable[[str], bool]) -> None:
        super().__init__(host)
        self._is_known = is_known
        # The service itself would do this later. A peer that connects before and finds no protocol does not ask again.
        host.set_stream_handler(PROTOCOL, self._handle_dcutr_stream)

    async def _handle_dcutr_stream(self, stream: Any) -> None:
        if self._is_known(str(stream.muxed_conn.peer_id)):
            await super()._handle_dcutr_stream(stream)
        else:
            await reset_stream(stream)

    async def initiate_hole_punch(self, peer_id: ID) -> bool:
        """Try once to connect to a peer without its relay; return whether that worked."""
        begins = str(self.host.get_id()) < str(peer_id) and self._is_known(str(peer_id))
        return begins and bool(await super().initiate_hole_punch(peer_id))

    async def _try_unilateral_upgrade(self, peer_id: ID) -> bool:
        """Do nothing: `links` tries direct connections itself."""
        return False

    async def _dial_peer(self, peer_id: ID, addr: Any, *more: Any, **options: Any) -> None:
        if "/tcp/" in f"{addr}/":
            await super()._dial_peer(peer_id, addr, *more, **options)

    async def _close_relayed_conns_after_grace(
        self, peer_id: ID, grace: float = NUMBERS.p2p_relay_kept_s
    ) -> None:
        await super()._close_relayed_conns_after_grace(peer_id, grace)

    def reset_attempts(self, peer_id: str) -> None:
        """Allow new tries with a peer after failed ones."""
        self._hole_punch_attempts.pop(ID.from_string(peer_id), None)
