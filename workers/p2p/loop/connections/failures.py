"""Failures over libp2p: the step that failed, and whether a second try is safe."""

from __future__ import annotations

from collections.abc import Iterable

import trio
from libp2p.exceptions import BaseLibp2pError, MultiError
from libp2p.protocol_muxer.exceptions import MultiselectClientError
from libp2p.transport.exceptions import SecurityUpgradeFailure
from multiaddr.exceptions import Error as AddressError
from multiaddr.exceptions import MultiaddrError, ResolutionError

from node.peers.rules.delivery import DeliveryStep, Unreachable

OPENS_S = 2.0
SILENT = "a connection opens, but the other side does not answer in a known protocol"
# Exceptions of the library while it dials, opens, reads and writes. Many come from below it.
FAULTS = (
    BaseLibp2pError,
    OSError,
    trio.TooSlowError,
    trio.BrokenResourceError,
    trio.ClosedResourceError,
    ValueError,
    AddressError,
    MultiaddrError,
)
SAYS: dict[str, str] = {
    "resolve": "the name does not resolve",
    "connect": "no connection",
    "tls": "no secure connection; in a private network both need the same swarm.key",
    "protocol": "it does not speak the actor protocol",
    "answer": "no answer",
}


def failed(step: DeliveryStep, address: str, fault: BaseException | str, *, again: bool) -> Unreachable:
    """Return the exception for a failed attempt."""
    said = words(fault)
    return Unreachable(
        step, f"{address} cannot be reached: {SAYS[step]} ({said[:300]})", address=address, again=again
    )


async def opens(addresses: Iterable[str]) -> bool:
    """Say whether a plain TCP connection to one of the addresses works: then the protocols behind it differ."""
    for address in addresses:
        _, kind, host, way, port, *_ = [*address.split("/"), "", "", "", "", ""]
        if kind in ("ip4", "ip6") and way == "tcp":
            with trio.move_on_after(OPENS_S):
                try:
                    await (await trio.open_tcp_stream(host, int(port))).aclose()
                except (OSError, ValueError):
                    continue
                return True
    return False


def unspoken(fault: BaseException) -> bool:
    """Say whether a stream did not open because the peer does not support its protocol."""
    # The library wraps this exception in a general one.
    return isinstance(fault.__cause__, MultiselectClientError) and "not supported" in str(fault.__cause__)


def step_of(fault: BaseException) -> DeliveryStep:
    """Return the step at which dialling failed: the name, encryption, or the connection itself."""
    seen: BaseException | None = fault
    while seen is not None:
        if isinstance(seen, SecurityUpgradeFailure):
            return "tls"
        if isinstance(seen, ResolutionError):
            return "resolve"
        seen = seen.__cause__ or seen.__context__
    return "connect"


def words(fault: BaseException | str) -> str:
    """Return a fault with its causes in one line: the library wraps faults in others, and some have no text."""
    if isinstance(fault, str):
        return fault
    found: list[str] = []
    seen: BaseException | None = fault
    while seen is not None and len(found) < 3:
        if isinstance(seen, trio.TooSlowError):
            said = "it took too long"
        elif isinstance(seen, MultiError):
            said = "; ".join(str(one) for one in getattr(seen, "errors", ()))
        else:
            said = str(seen)
        if said and said not in found and not any(said in one for one in found):
            found.append(said)
        seen = seen.__cause__
    return ": ".join(found).replace("\n", " ") or type(fault).__name__
