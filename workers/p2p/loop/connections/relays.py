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


class CircuitRelay:
    """Answers requests to relay a connection (with `carries`), and accepts connections that come through a relay.

    `is_known`: says whether a peer is a site that this one knows; `is_direct`: whether it is connected without a relay.
    """

    def __init__(
        self, host: Any, is_known: Callable[[str], bool], is_direct: Callable[[str], bool], *, carries: bool
    ) -> None:
        self._host, self._is_known, self._is_direct = host, is_known, is_direct
        self.circuits: Counter[str] = Counter()
        host.set_stream_handler(STOP, self._handle_stop)
        if carries:
            host.set_stream_handler(HOP, self._handle_hop)

    async def _handle_hop(self, stream: Any) -> None:
        """Handle a peer's request for a reservation or for a connection to another peer."""
        peer_id = str(stream.muxed_conn.peer_id)
        try:
            with trio.fail_after(NUMBERS.p2p_relay_timeout_s):
                message = await read_delimited_msg(stream, HopMessage)
            if message.type == HopMessage.RESERVE and not message.HasField("reservation"):
                await self._reserve(stream, peer_id)
            elif message.type == HopMessage.CONNECT:
                await self._relay_circuit(stream, peer_id, ID(message.peer.id))
            else:
                await _send_status(stream, HopMessage, Status.MALFORMED_MESSAGE)
        except Exception as error:  # noqa: BLE001 - a peer sends anything, and the library raises anything
            logger.debug("a circuit of %s: %s", peer_id, error)
            await reset_stream(stream)

    async def _reserve(self, stream: Any, peer_id: str) -> None:
        if not (self._is_known(peer_id) and self._is_direct(peer_id)):
            await _send_status(stream, HopMessage, Status.PERMISSION_DENIED)
            return
        until = int(time.time() + NUMBERS.p2p_relay_reservation_s)
        own = [f"{address}".partition("/p2p/")[0] for address in self._host.get_addrs()]
        addresses = [
            multiaddr.Multiaddr(f"{own_address}/p2p/{self._host.get_id()}").to_bytes()
            for own_address in dict.fromkeys(own)
        ]
        granted = Reservation(expire=until, addrs=addresses)
        await _send_status(stream, HopMessage, Status.OK, reservation=granted)
        await stream.close()

    async def _relay_circuit(self, stream: Any, peer_id: str, to: ID) -> None:
        refused = self._find_refusal_status(peer_id, str(to))
        if refused is not None:
            await _send_status(stream, HopMessage, refused)
            return
        ends = (peer_id, str(to))
        self.circuits.update(ends)
        far = None
        try:
            try:
                with trio.fail_after(NUMBERS.p2p_relay_timeout_s):
                    far = await self._host.new_stream(to, [STOP])
                    request = StopMessage(
                        type=StopMessage.CONNECT, peer=PeerId(id=ID.from_string(peer_id).to_bytes())
                    )
                    await write_delimited_msg(far, request)
                    message = await read_delimited_msg(far, StopMessage)
            except Exception as error:  # noqa: BLE001 - after any fault the other peer cannot be connected
                logger.debug("a circuit from %s to %s: %s", peer_id, to, error)
                await _send_status(stream, HopMessage, Status.CONNECTION_FAILED)
                return
            await _send_status(stream, HopMessage, Status(message.status))
            if message.status == Status.OK:
                await _splice_streams(
                    stream, far, lambda: self._is_known(peer_id) and self._is_known(str(to))
                )
                await reset_stream(stream)
        finally:
            self.circuits.subtract(ends)
            self.circuits += Counter()
            if far is not None:
                await reset_stream(far)

    def _find_refusal_status(self, peer_id: str, to: str) -> Status | None:
        """Return the status that refuses a circuit; None when it is allowed."""
        if not self._is_direct(peer_id) or not self._is_known(peer_id):
            return Status.PERMISSION_DENIED
        if peer_id == to or not self._is_direct(to) or not self._is_known(to):
            return Status.NO_RESERVATION
        full = self.circuits.total() >= 2 * NUMBERS.p2p_relay_circuits_max
        busiest = max(self.circuits[peer_id], self.circuits[to])
        return (
            Status.RESOURCE_LIMIT_EXCEEDED if full or busiest >= NUMBERS.p2p_relay_circuits_of_peer else None
        )

    async def _handle_stop(self, stream: Any) -> None:
        """Accept a connection through a relay. The peer proves its identity with its key, as on any connection."""
        relay = str(stream.muxed_conn.peer_id)
        try:
            with trio.fail_after(NUMBERS.p2p_relay_timeout_s):
                message = await read_delimited_msg(stream, StopMessage)
                if message.type != StopMessage.CONNECT or not self._is_direct(relay):
                    await _send_status(stream, StopMessage, Status.PERMISSION_DENIED)
                    return
                await _send_status(stream, StopMessage, Status.OK)
                peer_id = ID(message.peer.id)
                address = build_circuit_address(relay, str(peer_id))
                muxed = await self._host.upgrade_inbound_connection(
                    _build_raw_connection(stream, address, initiator=False), address
                )
                _mark_relayed(self._host, peer_id, muxed, address)
        except Exception as error:  # noqa: BLE001 - a peer sends anything, and the library raises anything
            logger.debug("a circuit through %s: %s", relay, error)
            await reset_stream(stream)


async def connect_through_relay(host: Any, relay: str, peer: str) -> None:
    """Connect to a peer through a relay that is connected with both; ConnectionError gives the reason of a failure."""
    stream = await host.new_stream(ID.from_string(relay), [HOP])
    try:
        request = HopMessage(type=HopMessage.CONNECT, peer=PeerId(id=ID.from_string(peer).to_bytes()))
        await write_delimited_msg(stream, request)
        message = await read_delimited_msg(stream, HopMessage)
        if message.status != Status.OK:
            raise ConnectionRefusedError(
                f"the relay says {Status(message.status).name.lower().replace('_', ' ')}"
            )
        address = build_circuit_address(relay, peer)
        connection = await host.upgrade_outbound_connection(
            _build_raw_connection(stream, address, initiator=True), ID.from_string(peer)
        )
        connection.set_transport_info([address], ConnectionType.RELAYED)
        await connection.event_started.wait()
    except BaseException:
        await reset_stream(stream)
        raise


def build_circuit_address(relay: str, peer: str) -> multiaddr.Multiaddr:
    """Return the address of a peer behind a relay."""
    return multiaddr.Multiaddr(f"/p2p/{relay}{CIRCUIT}/p2p/{peer}")


def parse_relay_id(address: str) -> str:
    """Return the peer id of the relay in an address; empty when there is none."""
    before, separator, _ = address.partition(CIRCUIT)
    return before.rpartition("/p2p/")[2] if separator else ""


def _build_raw_connection(stream: Any, address: multiaddr.Multiaddr, *, initiator: bool) -> RawConnection:
    kind = ConnectionType.RELAYED
    return RawConnection(stream=stream, initiator=initiator, connection_type=kind, addresses=[address])


def _mark_relayed(host: Any, peer: ID, muxed: Any, address: multiaddr.Multiaddr) -> None:
    """Mark the connection as relayed: the library does so only for connections that this host opens."""
    for connection in host.get_network().get_connections(peer):
        if connection.muxed_conn is muxed:
            connection.set_transport_info([address], ConnectionType.RELAYED)


async def _send_status(stream: Any, kind: Any, status: Status, **more: Any) -> None:
    with trio.move_on_after(NUMBERS.p2p_relay_timeout_s):
        await write_delimited_msg(stream, kind(type=kind.STATUS, status=int(status), **more))
        if status != Status.OK:
            # A reset could overtake the message.
            await stream.close()


async def _splice_streams(first: Any, second: Any, allowed: Callable[[], bool]) -> None:
    """Relay bytes in both directions until either side closes, or this site blocks one or ends the agreement."""
    async with trio.open_nursery() as nursery:

        async def copy(source: Any, target: Any) -> None:
            try:
                while (data := await source.read(CHUNK_BYTES)) and allowed():
                    await target.write(data)
                    # Limit the bandwidth of each circuit, because this site relays it without own benefit.
                    await trio.sleep(len(data) / NUMBERS.p2p_relay_bytes_per_s)
            except Exception as error:  # noqa: BLE001 - the library raises anything when a side closes
                logger.debug("a circuit ends: %s", error)
            nursery.cancel_scope.cancel()

        nursery.start_soon(copy, first, second)
        nursery.start_soon(copy, second, first)
