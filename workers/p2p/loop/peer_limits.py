"""Limits on the connections, streams and unread bytes of each peer. The library does not set them:

* It counts an incoming connection until the host ends, not until the connection does, and has no limit per address.
* An exception in the handler of a stream ends the whole host.
* A silent peer keeps its stream, and all streams, also this site's own, share the same places.
* When a peer sends more than its window allows, the library only logs it and stores the bytes.
"""

import contextlib
import functools
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from typing import Any

import trio
from libp2p.abc import IMuxedConn
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.stream_muxer.yamux.yamux import Yamux

from capabilities.config.numbers import NUMBERS
from node.actors.rules.limits import compute_rate_limit_key
from workers.p2p.loop.streams import write_whole_frame

logger = logging.getLogger(__name__)


class LimitedYamux(Yamux):  # type: ignore[misc]  # the library's types are loose
    """A connection that writes its frames whole, and ends when too many of its bytes wait to be read."""

    def __init__(self, secured_conn: Any, *more: Any, **options: Any) -> None:
        secured_conn.write = functools.partial(write_whole_frame, secured_conn.write, secured_conn.close)
        super().__init__(secured_conn, *more, **options)

    async def _read_data_body(self, length: int) -> bytes:
        waiting = sum(len(held) for held in self.stream_buffers.values())
        if waiting + length > NUMBERS.p2p_unread_max_bytes:
            # The library closes the connection after this exception.
            raise trio.TooSlowError
        return bytes(await super()._read_data_body(length))


def install_peer_limits(network: Any) -> None:
    """Make a host's network forget ended connections, limit those of each peer, and survive faults of its handlers."""
    handler = network.common_stream_handler
    streams_by_peer: Counter[str] = Counter()

    async def handle_stream(stream: Any) -> None:
        peer_id = str(stream.muxed_conn.peer_id)
        if (
            streams_by_peer[peer_id] >= NUMBERS.p2p_streams_of_peer
            or streams_by_peer.total() >= NUMBERS.p2p_streams_in_max
        ):
            await _close_quietly(stream.reset)
            return
        streams_by_peer[peer_id] += 1
        try:
            await handler(stream)
        except Exception as error:  # noqa: BLE001 - a peer sends anything, and the library raises anything
            logger.debug("a stream of %s: %s", peer_id, error)
            await _close_quietly(stream.reset)
        finally:
            streams_by_peer[peer_id] -= 1
            if not streams_by_peer[peer_id]:
                del streams_by_peer[peer_id]

    connections_by_source: Counter[str] = Counter()

    async def handle_inbound(link: Any, address: Any, _event: Any) -> None:
        source = _get_address_key(link)
        if source and connections_by_source[source] >= NUMBERS.p2p_connections_of_address:
            await _close_quietly(link.close)
            return
        connections_by_source[source] += 1
        try:
            if isinstance(link, IMuxedConn):
                connection = await network.add_conn(link, direction="inbound")
            else:
                connection = await network.upgrade_inbound_raw_conn(RawConnection(link, False), address)
            await connection.event_closed.wait()
        except Exception as error:  # noqa: BLE001 - as above
            logger.debug("a connection that came in at %s: %s", address, error)
            await _close_quietly(link.close)
        finally:
            connections_by_source[source] -= 1
            if not connections_by_source[source]:
                del connections_by_source[source]

    network.set_stream_handler(handle_stream)
    network._do_handle_inbound_connection = handle_inbound


def limit_inbound(network: Any, maximum: int) -> None:
    """Let peers open only so many connections. Without its own search for peers, the library lets them take all."""
    network._inbound_limiter.total_tokens = maximum


def _get_address_key(link: Any) -> str:
    """Return the public address for which a connection counts; empty for other addresses, which have no limit."""
    try:
        host = ip_address(link.get_remote_address()[0])
    except ValueError, TypeError, AttributeError:
        return ""
    host = getattr(host, "ipv4_mapped", None) or host
    return compute_rate_limit_key(str(host)) if host.is_global else ""


async def _close_quietly(close: Callable[[], Awaitable[Any]]) -> None:
    """End a stream or a connection, and ignore any failure: it may be broken."""
    with contextlib.suppress(Exception), trio.move_on_after(1.0):
        await close()
