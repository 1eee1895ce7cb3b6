"""Writes whole frames to libp2p streams, closes streams and connections, and classifies their failures."""

import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import trio
from libp2p.exceptions import BaseLibp2pError, MultiError
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.protocol_muxer.exceptions import MultiselectClientError
from libp2p.transport.exceptions import SecurityUpgradeFailure
from multiaddr.exceptions import Error as AddressError
from multiaddr.exceptions import MultiaddrError, ResolutionError

from capabilities.config.numbers import NUMBERS
from node.peers.rules.delivery import DeliveryStep, Unreachable

logger = logging.getLogger(__name__)
# A frame that has begun to leave may take so much longer than its writer's time limit.
GRACE_S = 1.0

TCP_PROBE_S = 2.0
SILENT = "a connection opens, but the other side does not answer in a known protocol"
# Exceptions of the library while it dials, opens, reads and writes. Many come from below it.
LIBP2P_ERRORS = (
    BaseLibp2pError,
    OSError,
    trio.TooSlowError,
    trio.BrokenResourceError,
    trio.ClosedResourceError,
    ValueError,
    AddressError,
    MultiaddrError,
)
STEP_DESCRIPTIONS: dict[str, str] = {
    "resolve": "the name does not resolve",
    "connect": "no connection",
    "tls": "no secure connection; in a private network both need the same swarm.key",
    "protocol": "it does not speak the actor protocol",
    "answer": "no answer",
}


async def write_whole_frame(
    write: Callable[[bytes], Awaitable[None]], close: Callable[[], Awaitable[None]], frame: bytes
) -> None:
    """Write a frame even if its writer is cancelled meanwhile; close a connection that does not take it in time.

    Noise numbers its messages. The peer can decrypt nothing after one that was encrypted and not sent,
    so one cancelled writer would end all streams of the connection.
    """
    now = trio.current_time()
    # Pings wait behind this frame, and they give the connection up after the same time.
    dead_at = now + NUMBERS.p2p_ping_tries * NUMBERS.p2p_ping_timeout_s
    wanted_at = max(now, trio.current_effective_deadline()) + GRACE_S
    with trio.CancelScope(shield=True, deadline=min(dead_at, wanted_at)):
        await write(frame)
        return
    with trio.CancelScope(shield=True), trio.move_on_after(0.5):
        await close()
    await trio.lowlevel.checkpoint()
    raise ConnectionClosedError("the peer takes no more bytes")


async def reset_stream(stream: Any) -> None:
    """Reset a stream, even in a task that is being cancelled; ignore one that is already broken."""
    with trio.CancelScope(shield=True), trio.move_on_after(0.5):
        try:
            await stream.reset()
        except Exception as error:  # noqa: BLE001 - it is closed already
            logger.debug("resetting a stream: %s", error)


async def close_connections(network: Any) -> None:
    """Close the connections of a host that has ended.

    The library leaves them open when it is cancelled. Peers would consider this host connected until its process ends.
    """

    async def close(connection: Any) -> None:
        try:
            await connection.muxed_conn.close()
        except Exception as error:  # noqa: BLE001 - as above
            logger.debug("closing a connection: %s", error)

    with trio.CancelScope(shield=True), trio.move_on_after(0.5):
        async with trio.open_nursery() as nursery:
            for connections in network.get_connections_map().values():
                for open_connection in connections:
                    nursery.start_soon(close, open_connection)


def build_unreachable_error(
    step: DeliveryStep, address: str, error: BaseException | str, *, again: bool
) -> Unreachable:
    """Return the exception for a failed attempt."""
    detail = format_error_chain(error)
    return Unreachable(
        step,
        f"{address} cannot be reached: {STEP_DESCRIPTIONS[step]} ({detail[:300]})",
        address=address,
        again=again,
    )


async def can_open_tcp(addresses: Iterable[str]) -> bool:
    """Say whether a plain TCP connection to one of the addresses works: then the protocols behind it differ."""
    for address in addresses:
        _, kind, host, transport, port, *_ = [*address.split("/"), "", "", "", "", ""]
        if kind in ("ip4", "ip6") and transport == "tcp":
            with trio.move_on_after(TCP_PROBE_S):
                try:
                    await (await trio.open_tcp_stream(host, int(port))).aclose()
                except OSError, ValueError:
                    continue
                return True
    return False


def is_protocol_unsupported(error: BaseException) -> bool:
    """Say whether a stream did not open because the peer does not support its protocol."""
    # The library wraps this exception in a general one.
    return isinstance(error.__cause__, MultiselectClientError) and "not supported" in str(error.__cause__)


def classify_dial_failure(error: BaseException) -> DeliveryStep:
    """Return the step at which dialling failed: the name, encryption, or the connection itself."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, SecurityUpgradeFailure):
            return "tls"
        if isinstance(cause, ResolutionError):
            return "resolve"
        cause = cause.__cause__ or cause.__context__
    return "connect"


def format_error_chain(error: BaseException | str) -> str:
    """Return a fault with its causes in one line: the library wraps faults in others, and some have no text."""
    if isinstance(error, str):
        return error
    messages: list[str] = []
    cause: BaseException | None = error
    while cause is not None and len(messages) < 3:
        if isinstance(cause, trio.TooSlowError):
            message = "it took too long"
        elif isinstance(cause, MultiError):
            message = "; ".join(str(inner) for inner in getattr(cause, "errors", ()))
        else:
            message = str(cause)
        if message and message not in messages and not any(message in earlier for earlier in messages):
            messages.append(message)
        cause = cause.__cause__
    return ": ".join(messages).replace("\n", " ") or type(error).__name__
