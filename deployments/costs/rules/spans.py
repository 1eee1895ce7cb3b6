"""Spans of whole seconds since 1970, the months that divide them, and clocks that are set while they last.

A span includes its start and not its end. So each second lies in one month, and in one statement.
"""

import math
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from typing import Final, NamedTuple

from capabilities.rules.refusal import Refusal

DAY_S: Final = 86_400
# The end of a span that goes on.
OPEN: Final = 2**53 - 1
# Sites whose clocks differ by more than this cannot exchange messages.
CLOCK_SKEW_MAX_S: Final = 60
# Two readings of the clocks differ a little although nobody has set them.
JITTER_S: Final = 0.5


class SpanEnd(StrEnum):
    """Why a span has ended although its work was to go on."""

    EVICTED = "evicted"
    OFFLINE = "offline"  # its machine was shut down or suspended


class Span(NamedTuple):
    """The seconds from `start` to `end`."""

    start: int
    end: int = OPEN

    @property
    def seconds(self) -> int:
        """Its length."""
        return self.end - self.start


def to_epoch_second(moment: datetime) -> int:
    """Return the second in which a moment lies."""
    return math.floor(moment.timestamp())


def from_epoch_second(at: int) -> datetime:
    """Return the beginning of a second."""
    return datetime.fromtimestamp(at, UTC)


def compute_month_span(at: int) -> Span:
    """Return the calendar month (UTC) in which a second lies."""
    first = from_epoch_second(at).replace(day=1, hour=0, minute=0, second=0)
    following = first.replace(year=first.year + first.month // 12, month=first.month % 12 + 1)
    return Span(to_epoch_second(first), to_epoch_second(following))


def parse_month(text: str, now: datetime) -> Span:
    """Return the month of a text such as `2026-03`; an empty one means this month. Raise Refusal."""
    if not text:
        return compute_month_span(to_epoch_second(now))
    match = re.fullmatch(r"(2\d{3})-(0[1-9]|1[0-2])", text, re.ASCII)
    if match is None:
        raise Refusal("invalid_request", f"{text[:40]!r} is no month", hint=f"write it as {now:%Y-%m}")
    return compute_month_span(to_epoch_second(datetime(int(match[1]), int(match[2]), 1, tzinfo=UTC)))


def format_month(month: Span) -> str:
    """Return the text that `parse_month` reads."""
    return f"{from_epoch_second(month.start):%Y-%m}"


def split_into_days(month: Span) -> list[Span]:
    """Return the days of a month."""
    return [Span(start, start + DAY_S) for start in range(month.start, month.end, DAY_S)]


def merge_spans(spans: Iterable[Span]) -> Iterator[Span]:
    """Yield the spans in which at least one of these lasts."""
    last = None
    for span in sorted(spans):
        if last is not None and span.start > last.end:
            yield last
            last = None
        last = span if last is None else Span(last.start, max(last.end, span.end))
    if last is not None:
        yield last


@dataclass(frozen=True, slots=True)
class ClockReading:
    """A reading of a machine's clocks: the time of day, and the seconds since the boot with the id `boot`.

    Nobody can set `uptime`. So `booted` changes only when the time of day is set, and by just that step.
    """

    now: float
    boot: str
    uptime: float

    @property
    def booted(self) -> float:
        """The time of day at the boot."""
        return self.now - self.uptime

    def compute_step_s(self, boot: str, booted: float) -> float:
        """Return by how much the clock was set forward since an earlier reading; 0 if it is of another boot."""
        step = self.booted - booted
        return step if boot == self.boot and abs(step) >= JITTER_S else 0.0


def compute_span_start(at: float, floor: int, clock: ClockReading) -> tuple[int, float]:
    """Return the start of a span, and the `booted` against which its end is read.

    A span that would begin before `floor` begins there. It then ends later by as much, so it keeps its length.
    """
    start = max(math.floor(at), floor)
    return start, clock.booted + start - math.floor(at)


def clamp_reported_spans(reported: Sequence[Span], placed: int, latest: int) -> list[Span]:
    """Return the spans of one instance as its orchestrator counts them.

    Together they cannot be longer than the time from `placed` to `latest`, which the orchestrator has from its own
    clock. A span that begins outside that time is moved into it, because the provider's clock may be wrong.
    """
    clamped, used = [], 0
    for position, span in enumerate(reported, 1):
        # A provider ends a span before it begins the next, so only the last one can go on.
        if span.end == OPEN and position == len(reported):
            clamped.append(Span(max(min(span.start, latest), placed + used)))
        else:
            length = 0 if span.end == OPEN else max(0, min(span.seconds, latest - placed - used))
            start = max(span.start if span.start <= latest else latest - length, placed)
            clamped.append(Span(start, start + length))
            used += length
    return clamped
