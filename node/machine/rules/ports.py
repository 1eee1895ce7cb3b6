"""The rules for ports: which ones an allocation may reserve, and how dynamic ones are drawn.

A range is inclusive and ends at 65535 at the latest. A refused request changes no reservation, neither of others
nor of the same allocation.

A dynamic port has a name, made of the owner, the deployment's name and the allocation. The same name leads to the same
port, so that a new version of a deployment keeps the address that people know.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import chain
from random import Random
from typing import Any, Final, Self

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal

HIGHEST_PORT: Final = 65_535
# The preferences of a node with its ranges: for people of its own site, and for other sites.
OWN_SITE, OTHER_SITES = "ports_own_site", "ports_other_sites"
NAMED_TRIES = 16  # so many ports belong to a name; if none of them is free, any port will do
_RANGE = re.compile(r"([0-9]{1,5})(?:\s*-\s*([0-9]{1,5}))?")


@dataclass(frozen=True, slots=True)
class PortRange:
    """Ports from `low` to `high`, both included, clamped to what a port can be."""

    low: int
    high: int

    def __post_init__(self) -> None:
        object.__setattr__(self, "low", max(1, self.low))
        object.__setattr__(self, "high", min(HIGHEST_PORT, self.high))
        if self.low > self.high:
            raise ValueError(f"the port range {self.low}-{self.high} is empty")

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the range of `16384-65535`, or of a single port. Raise ValueError for other text."""
        match = _RANGE.fullmatch(text.strip())
        if match is None or not 1 <= int(match[1]) <= int(match[2] or match[1]) <= HIGHEST_PORT:
            raise ValueError(f"{text[:40]!r} is no range of ports; write for example 1024-65535")
        return cls(int(match[1]), int(match[2] or match[1]))

    def __contains__(self, port: object) -> bool:
        return isinstance(port, int) and self.low <= port <= self.high

    def __str__(self) -> str:
        return f"{self.low}-{self.high}"

    def list_free(self, held: Collection[int]) -> list[int]:
        """Return the ports nobody holds, ascending."""
        return [port for port in range(self.low, self.high + 1) if port not in held]

    def count_free(self, held: Collection[int]) -> int:
        """Return how many ports nobody holds."""
        return self.high - self.low + 1 - sum(1 for port in set(held) if port in self)


LOOPBACK: Final = ("127.0.0.1", "localhost", "[::1]")
_AT = re.compile(r"(?:https?://|/ip[46]/)(?P<host>\[[^]]+\]|[^/:]+)(?::|/tcp/|/udp/)(?P<port>[0-9]{1,5})\b.*")


def extract_local_port(address: str, hosts: Collection[str]) -> int:
    """Return the port of a site's address (a URL or multiaddr) if it is on one of `hosts`, else 0."""
    match = _AT.fullmatch(address)
    return int(match["port"]) if match and match["host"] in hosts else 0


@dataclass(frozen=True, slots=True)
class PortRanges:
    """The ports that a node offers: `named` to those who name a number, `drawn` to those who take any."""

    named: PortRange
    drawn: PortRange

    @classmethod
    def from_preferences(
        cls, preferences: Mapping[str, Any], own: bool, usual: PortRange, own_from: int
    ) -> Self:
        """Return the ranges for people of the node's own site (`own`), or for other sites.

        `usual` is the range for others where the node's owner has set none, and `own_from` the first port for the own
        people. Low ports are drawn only where there are no others: people expect known services on them.
        """
        if not own:
            others = PortRange.parse(text) if (text := preferences.get(OTHER_SITES)) else usual
            return cls(others, others)
        text = preferences.get(OWN_SITE)
        named = PortRange.parse(text) if text else PortRange(min(own_from, usual.low), usual.high)
        return cls(named, PortRange(usual.low if usual.low in named else named.low, named.high))


def _describe_no_holder(port: int) -> str:
    return ""


def list_static_port_conflicts(
    ports: Sequence[int],
    *,
    allocation_id: str,
    held: Mapping[int, str],
    busy: Callable[[int], bool],
    allowed: PortRange,
    holder: Callable[[int], str] = _describe_no_holder,
) -> tuple[Reason, ...]:
    """Return why the allocation cannot reserve `ports`; empty when it can.

    `held` maps a port to the allocation that holds it. A port that this allocation holds already passes without a
    look at the host, where the allocation itself may listen. `holder` names what has a port, as far as the caller may
    know it.
    """
    reasons = []
    before: set[int] = set()
    for port in ports:
        reason, twice = "", port in before
        before.add(port)
        if twice:
            reason = f"port {port} is asked for twice"
        elif port not in allowed:
            reason = f"port {port} is outside allowed range [{allowed}]"
        elif held.get(port) == allocation_id:
            continue
        elif port in held:
            reason = f"port {port} is already reserved" + (f" by {name}" if (name := holder(port)) else "")
        elif busy(port):
            reason = f"port {port} is not free: {holder(port) or 'something on this machine'} uses it"
        if reason:
            reasons.append(
                Reason(
                    check="ports",
                    path="ports",
                    message=f"cannot allocate port {port}: {reason}",
                    needed=str(port),
                    available=str(allowed),
                    hint=("end what has it, or " if port in held else "")
                    + f"choose another port in {allowed}, or 0 for a dynamic one"
                    + ("" if port in allowed else f"; the node's owner sets the range: {DMS} preferences"),
                )
            )
    return tuple(reasons)


def derive_ports_from_name(name: str, allowed: PortRange) -> Iterator[int]:
    """Yield the ports that belong to a name, the same ones each time."""
    for turn in range(NAMED_TRIES):
        number = int.from_bytes(sha256(f"{name}\0{turn}".encode()).digest()[:8])
        yield allowed.low + number % (allowed.high - allowed.low + 1)


def choose_dynamic_ports(
    count: int,
    *,
    held: Collection[int],
    busy: Callable[[int], bool],
    allowed: PortRange,
    random: Random,
    names: Sequence[str] = (),
    inherited: Collection[int] = (),
    former: Sequence[int] = (),
) -> list[int]:
    """Return `count` ports that nobody holds and nothing on the host uses.

    Each of the first ones belongs to one of `names`, the others are drawn at random. Among the ports of a name, an
    `inherited` one comes first: a predecessor had it under that name. Before all comes its `former` number.
    """
    if count < 1:
        raise Refusal("no_ports", f"cannot allocate {count} ports", hint="ask for one port or more")
    free_count = allowed.count_free(held)
    if free_count >= count:
        rest, chosen = _iter_shuffled_free_ports(allowed, held, random), list[int]()
        for number, name in enumerate((*names[:count], *[""] * (count - len(names)))):
            name_ports = (
                sorted(
                    derive_ports_from_name(name, allowed), key=lambda candidate: candidate not in inherited
                )
                if name
                else ()
            )
            candidates = chain(
                (candidate for candidate in former[number : number + 1] if candidate in allowed),
                name_ports,
                rest,
            )
            port = next(
                (
                    candidate
                    for candidate in candidates
                    if candidate not in held and candidate not in chosen and not busy(candidate)
                ),
                0,
            )
            if not port:
                break
            chosen.append(port)
        else:
            return chosen
        free_count = len(chosen)
    raise Refusal(
        "ports_not_available",
        f"failed to allocate {count} ports: {free_count} of [{allowed}] are free",
        status=409,
        reasons=(build_port_shortage_reason(count, free_count, allowed),),
    )


def build_port_shortage_reason(count: int, free: int, allowed: PortRange) -> Reason:
    """Return the reason for too few free ports."""
    return Reason(
        check="ports",
        path="ports",
        message=f"failed to allocate {count} ports: {free} of [{allowed}] are free",
        needed=f"{count} dynamic ports",
        available=str(free),
        hint="ask for fewer ports" + (", or release some" if count <= allowed.count_free({}) else ""),
    )


def _iter_shuffled_free_ports(allowed: PortRange, held: Collection[int], random: Random) -> Iterator[int]:
    """Yield the ports nobody holds in random order, doing only as much of the work as is consumed."""
    ports = allowed.list_free(held)
    for position in range(len(ports)):
        other = random.randrange(position, len(ports))
        ports[position], ports[other] = ports[other], ports[position]
        yield ports[position]
