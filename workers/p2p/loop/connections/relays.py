"""Circuit relay v2: two sites that cannot reach each other connect through a third one that both can reach.

https://github.com/libp2p/specs/blob/master/relay/circuit-v2.md

The two sites encrypt the relayed connection from end to end: Noise runs over the circuit as over any connection. A site
relays only between sites that it knows. These need no reservation, because being connected is enough. Requests for one
are still answered, for other implementations.

The messages are the library's, but not the relay: the library's keeps only one circuit for each peer, and closing one
closes another.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import multiaddr
import trio
from libp2p.connection_types import ConnectionType
from libp2p.custom_types import TProtocol
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.peer.id import ID
from libp2p.relay.circuit_v2.pb.circuit_pb2 import HopMessage, PeerId, Reservation, StopMessage
from libp2p.relay.circuit_v2.protocol_buffer import StatusCode as Status
from libp2p.relay.circuit_v2.utils import read_delimited_msg, write_delimited_msg

from capabilities.config.numbers import NUMBERS
from workers.p2p.loop.connections.streams import reset_stream

logger = logging.getLogger(__name__)
HOP = TProtocol("/libp2p/circuit/relay/0.2.0/hop")
STOP = TProtocol("/libp2p/circuit/relay/0.2.0/stop")
CIRCUIT = "/p2p-circuit"
CHUNK_BYTES = 65_536


class Relay:
    """Answers requests to relay a connection (with `carries`), and accepts connections that come through a relay.

    `known`: says whether a peer is a site that this one knows; `direct`: whether it is connected without a relay.
    """

    def __init__(
        self, host: Any, known: Callable[[str], bool], direct: Callable[[str], bool], *, carries: bool
    ) -> None:
        self._host, self._known, self._direct = host, known, direct
        self.circuits: Counter[str] = Counter()
        host.set_stream_handler(STOP, self._stop)
        if carries:
            host.set_stream_handler(HOP, self._hop)

    async def _hop(self, stream: Any) -> None:
        """Handle a peer's request for a reservation or for a connection to another peer."""
        who = str(stream.muxed_conn.peer_id)
        try:
            with trio.fail_after(NUMBERS.p2p_relay_timeout_s):
                said = await read_delimited_msg(stream, HopMessage)
            if said.type == HopMessage.RESERVE and not said.HasField("reservation"):
                await self._reserve(stream, who)
            elif said.type == HopMessage.CONNECT:
                await self._carry(stream, who, ID(said.peer.id))
            else:
                await _status(stream, HopMessage, Status.MALFORMED_MESSAGE)
        except Exception as fault:  # noqa: BLE001 - a peer sends anything, and the library raises anything
            logger.debug("a circuit of %s: %s", who, fault)
            await reset_stream(stream)

    async def _reserve(self, stream: Any, who: str) -> None:
        if not (self._known(who) and self._direct(who)):
            await _status(stream, HopMessage, Status.PERMISSION_DENIED)
            return
        until = int(time.time() + NUMBERS.p2p_relay_reservation_s)
        own = [f"{address}".partition("/p2p/")[0] for address in self._host.get_addrs()]
        addresses = [
            multiaddr.Multiaddr(f"{one}/p2p/{self._host.get_id()}").to_bytes() for one in dict.fromkeys(own)
        ]
        granted = Reservation(expire=until, addrs=addresses)
        await _status(stream, HopMessage, Status.OK, reservation=granted)
        await stream.close()

    async def _carry(self, stream: Any, who: str, to: ID) -> None:
        refused = self._refused(who, str(to))
        if refused is not None:
            await _status(stream, HopMessage, refused)
            return
        ends = (who, str(to))
        self.circuits.update(ends)
        far = None
        try:
            try:
                with trio.fail_after(NUMBERS.p2p_relay_timeout_s):
                    far = await self._host.new_stream(to, [STOP])
                    asked = StopMessage(
                        type=StopMessage.CONNECT, peer=PeerId(id=ID.from_string(who).to_bytes())
                    )
                    await write_delimited_msg(far, asked)
                    said = await read_delimited_msg(far, StopMessage)
            except Exception as fault:  # noqa: BLE001 - after any fault the other peer cannot be connected
                logger.debug("a circuit from %s to %s: %s", who, to, fault)
                await _status(stream, HopMessage, Status.CONNECTION_FAILED)
                return
            await _status(stream, HopMessage, Status(said.status))
            if said.status == Status.OK:
                await _joined(stream, far, lambda: self._known(who) and self._known(str(to)))
                await reset_stream(stream)
        finally:
            self.circuits.subtract(ends)
            self.circuits += Counter()
            if far is not None:
                await reset_stream(far)

    def _refused(self, who: str, to: str) -> Status | None:
        """Return the status that refuses a circuit; None when it is allowed."""
        if not self._direct(who) or not self._known(who):
            return Status.PERMISSION_DENIED
        if who == to or not self._direct(to) or not self._known(to):
            return Status.NO_RESERVATION
        full = self.circuits.total() >= 2 * NUMBERS.p2p_relay_circuits_max
        most = max(self.circuits[who], self.circuits[to])
        return Status.RESOURCE_LIMIT_EXCEEDED if full or most >= NUMBERS.p2p_relay_circuits_of_peer else None

    async def _stop(self, stream: Any) -> None:
        """Accept a connection through a relay. The peer proves its identity with its key, as on any connection."""
        relay = str(stream.muxed_conn.peer_id)
        try:
            with trio.fail_after(NUMBERS.p2p_relay_timeout_s):
                said = await read_delimited_msg(stream, StopMessage)
                if said.type != StopMessage.CONNECT or not self._direct(relay):
                    await _status(stream, StopMessage, Status.PERMISSION_DENIED)
                    return
                await _status(stream, StopMessage, Status.OK)
                who = ID(said.peer.id)
                way = circuit(relay, str(who))
                muxed = await self._host.upgrade_inbound_connection(_raw(stream, way, initiator=False), way)
                _tag(self._host, who, muxed, way)
        except Exception as fault:  # noqa: BLE001 - a peer sends anything, and the library raises anything
            logger.debug("a circuit through %s: %s", relay, fault)
            await reset_stream(stream)


async def through(host: Any, relay: str, peer: str) -> None:
    """Connect to a peer through a relay that is connected with both; ConnectionError gives the reason of a failure."""
    stream = await host.new_stream(ID.from_string(relay), [HOP])
    try:
        asked = HopMessage(type=HopMessage.CONNECT, peer=PeerId(id=ID.from_string(peer).to_bytes()))
        await write_delimited_msg(stream, asked)
        said = await read_delimited_msg(stream, HopMessage)
        if said.status != Status.OK:
            raise ConnectionRefusedError(
                f"the relay says {Status(said.status).name.lower().replace('_', ' ')}"
            )
        way = circuit(relay, peer)
        connection = await host.upgrade_outbound_connection(
            _raw(stream, way, initiator=True), ID.from_string(peer)
        )
        connection.set_transport_info([way], ConnectionType.RELAYED)
        await connection.event_started.wait()
    except BaseException:
        await reset_stream(stream)
        raise


def circuit(relay: str, peer: str) -> multiaddr.Multiaddr:
    """Return the address of a peer behind a relay."""
    return multiaddr.Multiaddr(f"/p2p/{relay}{CIRCUIT}/p2p/{peer}")


def relay_of(address: str) -> str:
    """Return the peer id of the relay in an address; empty when there is none."""
    before, found, _ = address.partition(CIRCUIT)
    return before.rpartition("/p2p/")[2] if found else ""


def _raw(stream: Any, way: multiaddr.Multiaddr, *, initiator: bool) -> RawConnection:
    kind = ConnectionType.RELAYED
    return RawConnection(stream=stream, initiator=initiator, connection_type=kind, addresses=[way])


def _tag(host: Any, peer: ID, muxed: Any, way: multiaddr.Multiaddr) -> None:
    """Mark the connection as relayed: the library does so only for connections that this host opens."""
    for one in host.get_network().get_connections(peer):
        if one.muxed_conn is muxed:
            one.set_transport_info([way], ConnectionType.RELAYED)


async def _status(stream: Any, kind: Any, status: Status, **more: Any) -> None:
    with trio.move_on_after(NUMBERS.p2p_relay_timeout_s):
        await write_delimited_msg(stream, kind(type=kind.STATUS, status=int(status), **more))
        if status != Status.OK:
            # A reset could overtake the message.
            await stream.close()


async def _joined(one: Any, other: Any, allowed: Callable[[], bool]) -> None:
    """Relay bytes in both directions until either side closes, or this site blocks one or ends the agreement."""
    async with trio.open_nursery() as nursery:

        async def carried(source: Any, target: Any) -> None:
            try:
                while (data := await source.read(CHUNK_BYTES)) and allowed():
                    await target.write(data)
                    # Limit the bandwidth of each circuit, because this site relays it without own benefit.
                    await trio.sleep(len(data) / NUMBERS.p2p_relay_bytes_per_s)
            except Exception as fault:  # noqa: BLE001 - the library raises anything when a side closes
                logger.debug("a circuit ends: %s", fault)
            nursery.cancel_scope.cancel()

        nursery.start_soon(carried, one, other)
        nursery.start_soon(carried, other, one)
