"""The health of an allocation: the state machine of its checks, and the ports to wait for if it has none.

    starting   no check has passed yet; checks are frequent, so that allocations that wait for this one start soon
    healthy    the last check passed, or fewer than `retries` in a row have failed since
    unhealthy  `retries` checks in a row have failed

In state `starting`, a failed check counts at most once in an interval, and only after the start period, so that the
frequent checks do not use up the retries. In every state, a check that passes makes the allocation healthy and resets
the count.

A port is written as Docker does: `80/tcp`.
"""

import zlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.model import IMAGE, KEEP, HealthcheckSpec
from deployments.ensemble.model import NONE as OFF
from deployments.rules.ports import PortBinding
from deployments.rules.states import HealthState

UNREADY: Final[frozenset[str]] = frozenset({HealthState.STARTING, HealthState.UNHEALTHY})
EXCERPT_LENGTH: Final = 80
STARTING_DIVISOR: Final = 10.0  # while starting, checks may take at most a tenth of the time
_NS: Final = 1e9

ANY_PORT: Final = "a port"
# It stands for the ports of a service whose other copies are on other machines.
UNKNOWN: Final = "unknown"
# The states of sockets that wait for others: a listening one of TCP, and one of UDP that is not connected.
LISTENING_STATES: Final = {"0A": "tcp", "07": "udp"}
LOOPBACK_V6: Final = "00000000000000000000000001000000"


@dataclass(frozen=True, slots=True)
class HealthCheckPolicy:
    """The intervals, time limits and retries of an allocation's health check."""

    interval_s: float
    timeout_s: float
    retries: int
    start_period_s: float
    starting_s: float
    ends: bool = True  # whether an unhealthy allocation is ended

    @classmethod
    def from_spec(cls, spec: HealthcheckSpec) -> HealthCheckPolicy:
        """Return the plan of a check, with the site's defaults for what it leaves out."""
        interval = spec.interval_ns / _NS or NUMBERS.health_interval_s
        return cls(
            interval_s=max(interval, NUMBERS.health_interval_min_s),
            timeout_s=min(spec.timeout_ns / _NS or NUMBERS.health_timeout_s, NUMBERS.health_timeout_max_s),
            retries=spec.retries or NUMBERS.health_retries,
            start_period_s=spec.start_period_ns / _NS,
            starting_s=spec.start_interval_ns / _NS or NUMBERS.health_starting_s,
            ends=spec.on_unhealthy != KEEP,
        )


def resolve_health_check(
    own: Mapping[str, Any] | None, image: Mapping[str, Any] | None
) -> HealthcheckSpec | None:
    """Return the check that counts for an allocation, from the documents of the ensemble's and the image's."""
    own = own or {}
    kind = own.get("type", IMAGE)
    if kind not in (IMAGE, OFF):
        return HealthcheckSpec.load(own)
    if kind == OFF or not image:
        return None
    return HealthcheckSpec.load(dict(image) | {key: value for key, value in own.items() if key != "type"})


@dataclass(frozen=True, slots=True)
class HealthProgress:
    """The current health of an allocation. In state `starting`, failures before `counts_from` do not count."""

    state: str
    failures: int
    counts_from: float


def build_initial_health(
    policy: HealthCheckPolicy, started_at: float, *, state: str = HealthState.STARTING, failures: int = 0
) -> HealthProgress:
    """Return the health of an allocation that started at `started_at`, or whose `state` is known already."""
    return HealthProgress(
        state or HealthState.STARTING, failures, started_at + policy.start_period_s + policy.interval_s
    )


def apply_check_result(
    health: HealthProgress, policy: HealthCheckPolicy, *, good: bool, at: float
) -> HealthProgress:
    """Return the health after a check that ended at `at`."""
    if good:
        return replace(health, state=HealthState.HEALTHY, failures=0)
    if health.state == HealthState.STARTING and at < health.counts_from:
        return health
    failures = health.failures + 1
    state = HealthState.UNHEALTHY if failures >= policy.retries else health.state
    return HealthProgress(state, failures, at + policy.interval_s)


def compute_next_check_at(
    health: HealthProgress, policy: HealthCheckPolicy, *, started_at: float, finished_at: float
) -> float:
    """Return the time of the next check: one interval after the last began, but not before that has ended.

    In state `starting`, checks are more frequent. The longer an answer takes, the longer is the pause, because the
    checks of many allocations that start together must not slow them down.
    """
    pause = policy.interval_s
    if health.state == HealthState.STARTING:
        pause = min(pause, max(policy.starting_s, STARTING_DIVISOR * (finished_at - started_at)))
    return max(started_at + pause, finished_at)


def compute_first_check_at(
    health: HealthProgress, policy: HealthCheckPolicy, *, now: float, name: str
) -> float:
    """Return the time of the first check by a worker that has just started.

    Healthy allocations are spread over one interval; all others are checked at once.
    """
    if health.state != HealthState.HEALTHY:
        return now
    return now + policy.interval_s * (zlib.crc32(name.encode()) % 1000) / 1000


@dataclass(frozen=True, slots=True)
class NonBlockingAllocations:
    """Allocations that run without being healthy, and whose health no other waits for, by name.

    `kept` are those that their check never ends. A deployment does not wait for an unhealthy one of them.
    """

    names: frozenset[str] = frozenset()
    kept: frozenset[str] = frozenset()
    unhealthy: frozenset[str] = frozenset()


def is_ready_for_dependents(status: str, health: str, awaited_to_end: bool) -> bool:
    """Return whether the dependents of an allocation may start: it is healthy, runs without a check, or has ended.

    If its dependents wait for its end (`awaited_to_end`), it must have completed.
    """
    if awaited_to_end:
        return status == "completed"
    return status != "pending" and not (status == "running" and health in UNREADY)


def describe_response_mismatch(spec: HealthcheckSpec, text: bytes, *, cut: bool) -> str:
    """Return why an answer is not the expected one, or an empty text. `cut`: only the beginning of it was read."""
    if not spec.response.value and spec.response.type in ("", "string"):
        return ""
    kind = spec.response.type
    if kind in ("", "string"):
        kind = "equals" if spec.type == "http" else "contains"
    expected = spec.response.value.encode()
    if kind == "equals":
        matches = not cut and text.strip() == expected.strip()
        relation = "is not"
    elif kind == "starts_with":
        matches, relation = text.lstrip().startswith(expected), "does not start with"
    else:
        matches, relation = expected in text, "does not contain"
    return (
        "" if matches else f"{format_response_excerpt(text)} {relation} {format_response_excerpt(expected)}"
    )


def has_read_enough(spec: HealthcheckSpec, text: bytes) -> bool:
    """Return whether the text read so far is enough to judge the answer."""
    expected = spec.response.value.encode()
    if spec.response.type == "starts_with":
        return len(text.lstrip()) >= len(expected)
    contains = spec.response.type == "contains" or (
        spec.response.type in ("", "string") and spec.type != "http"
    )
    return contains and expected in text


def is_expected_status(expected: str, status: int) -> bool:
    """Return whether an HTTP status is the expected one: a number, or a class such as 3xx; default: any 2xx."""
    expected = expected or "2xx"
    return str(status)[0] == expected[0] if expected.endswith("xx") else str(status) == expected


def format_response_excerpt(text: bytes) -> str:
    """Return the beginning of an answer in quotes, without unprintable characters."""
    decoded = text[: 4 * EXCERPT_LENGTH].decode(errors="replace")
    printable = " ".join("".join(letter if letter.isprintable() else " " for letter in decoded).split())
    return (
        f'"{printable[:EXCERPT_LENGTH]}'
        f'{"…" if len(printable) > EXCERPT_LENGTH or len(text) > 4 * EXCERPT_LENGTH else ""}"'
    )


def format_check_duration(seconds: float) -> str:
    """Return a duration as text, in milliseconds if it is below 10 s."""
    return f"{max(0.0, seconds) * 1000:.0f} ms" if seconds < 10 else f"{seconds:.1f} s"


def parse_open_ports(table: str) -> frozenset[str]:
    """Return the ports that others can reach, from the kernel's tables of sockets (`/proc/net/tcp` and so on)."""
    ports = set()
    for columns in (line.split() for line in table.splitlines()):
        if len(columns) > 3 and columns[3] in LISTENING_STATES:
            address, _, port = columns[1].partition(":")
            # The words of an address are in the processor's order, so that of the loopback ends with 127.
            if not address.endswith("7F") and address != LOOPBACK_V6:
                ports.add(f"{int(port, 16)}/{LISTENING_STATES[columns[3]]}")
    return frozenset(ports)


def list_private_ports(bindings: Iterable[PortBinding]) -> set[str]:
    """Return the ports to which public ones lead."""
    return {f"{port.private}/{port.protocol}" for port in bindings}


def describe_awaited_port(
    now_open: Collection[str],
    *,
    public: Collection[str],
    exposed: Collection[str],
    predecessor_ports: Collection[str],
    public_before: Collection[str],
) -> str:
    """Return what an instance has yet to open: `port 80/tcp`, `ANY_PORT`, or "" for nothing.

    Images and compose files name ports that nothing opens, so a port that its predecessor left closed does not count.
    If the predecessor had only ports that nothing names, the successor may have others.
    """
    wanted = {port for port in public if port not in public_before}
    wanted |= {port for port in (*public, *exposed) if port in predecessor_ports}
    if closed := sorted(port for port in wanted if port not in now_open):
        return f"port {closed[0]}"
    served, serves = (any(port.endswith("/tcp") for port in ports) for ports in (predecessor_ports, now_open))
    served |= UNKNOWN in predecessor_ports and bool(exposed)
    return ANY_PORT if served and not serves and not wanted else ""
