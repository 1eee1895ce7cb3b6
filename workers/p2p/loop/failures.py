"""Failures over libp2p: the step that failed, and whether a second try is safe."""

from collections.abc import Iterable

import trio
from libp2p.exceptions import BaseLibp2pError, MultiError
from libp2p.protocol_muxer.exceptions import MultiselectClientError
from libp2p.transport.exceptions import SecurityUpgradeFailure
from multiaddr.exceptions import Error as AddressError
from multiaddr.exceptions import MultiaddrError, ResolutionError

from node.peers.rules.delivery import DeliveryStep, Unreachable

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
