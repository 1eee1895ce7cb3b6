"""The rules for ports: which ones an allocation may reserve, and how dynamic ones are drawn.

A range is inclusive and ends at 65535 at the latest. A refused request changes no reservation, neither of others
nor of the same allocation.

A dynamic port has a name, made of the owner, the deployment's name and the allocation. The same name leads to the same
port, so that a new version of a deployment keeps the address that people know.
"""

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
OWN_SITE = "ports_own_site"
OTHER_SITES = "ports_other_sites"
PORTS_PER_NAME = 16  # candidates derived from a name before falling back to a random port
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
_SITE_ADDRESS = re.compile(
    r"(?:https?://|/ip[46]/)(?P<host>\[[^]]+\]|[^/:]+)(?::|/tcp/|/udp/)(?P<port>[0-9]{1,5})\b.*"
)


def extract_local_port(address: str, hosts: Collection[str]) -> int:
    """Return the port of a site's address (a URL or multiaddr) if it is on one of `hosts`, else 0."""
    match = _SITE_ADDRESS.fullmatch(address)
    return int(match["port"]) if match and match["host"] in hosts else 0


@dataclass(frozen=True, slots=True)
class PortRanges:
    """The port ranges that a node offers: `named` for static ports, `drawn` for dynamic ones."""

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
        if text := preferences.get(OWN_SITE):
            static_range = PortRange.parse(text)
        else:
            static_range = PortRange(min(own_from, usual.low), usual.high)
        lowest_dynamic = usual.low if usual.low in static_range else static_range.low
        return cls(static_range, PortRange(lowest_dynamic, static_range.high))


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
    """Return the reasons why the allocation cannot reserve `ports`, if any.

    `held` maps each port to its allocation. A port that this allocation already holds is not probed, because the
    allocation itself may be listening on it. `holder` describes a port's user, if the caller may see it.
    """
    reasons = []
    seen: set[int] = set()
    for port in ports:
        reason = ""
        is_duplicate = port in seen
        seen.add(port)
        if is_duplicate:
            reason = f"port {port} is asked for twice"
        elif port not in allowed:
            reason = f"port {port} is outside allowed range [{allowed}]"
        elif held.get(port) == allocation_id:
            continue
        elif port in held:
            reason = f"port {port} is already reserved"
            if holder_name := holder(port):
                reason += f" by {holder_name}"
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
                    hint=_build_conflict_hint(port, held, allowed),
                )
            )
    return tuple(reasons)


def _build_conflict_hint(port: int, held: Collection[int], allowed: PortRange) -> str:
    hint = f"choose another port in {allowed}, or 0 for a dynamic one"
    if port in held:
        hint = f"end what has it, or {hint}"
    if port not in allowed:
        hint += f"; the machine's owner sets the range: {DMS} machines preferences"
    return hint


def derive_ports_from_name(name: str, allowed: PortRange) -> Iterator[int]:
    """Yield a deterministic sequence of candidate ports for a name."""
    for turn in range(PORTS_PER_NAME):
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
    """Return `count` ports that are neither reserved nor in use on the host.

    For the port at each index, try its `former` number, then the ports derived from its entry in `names`, then
    random ports. Among derived ports, `inherited` ones go first, because a predecessor had them under that name.
    """
    if count < 1:
        raise Refusal("no_ports", f"cannot allocate {count} ports", hint="ask for one port or more")
    free_count = allowed.count_free(held)
    if free_count >= count:
        random_ports = _iter_shuffled_free_ports(allowed, held, random)
        chosen: list[int] = []

        def is_free(port: int) -> bool:
            return port not in held and port not in chosen and not busy(port)

        for index in range(count):
            preferred = []
            if index < len(former) and former[index] in allowed:
                preferred.append(former[index])
            if index < len(names) and names[index]:
                derived = derive_ports_from_name(names[index], allowed)
                preferred += sorted(derived, key=lambda candidate: candidate not in inherited)
            port = next(filter(is_free, chain(preferred, random_ports)), None)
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
