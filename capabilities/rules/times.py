"""Times and spans as people write them, and the nanosecond counts of envelopes and tokens.

7d, 1h30m, 250ms        a span; for a point in time, so long ago or from now on
2026-01-31T12:00Z       a point in time, in UTC unless it names a zone
2026-01-31              the beginning of a day
"""

import re
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Final

from capabilities.rules.refusal import Reason, Refusal

UNITS_NS: Final = {
    "ns": 1, "us": 10**3, "µs": 10**3, "ms": 10**6, "s": 10**9, "m": 60 * 10**9, "h": 3_600 * 10**9,
    "d": 86_400 * 10**9, "w": 604_800 * 10**9,
}  # fmt: skip
TEXT_MAX: Final = 64
HINT: Final = "a time such as 2026-01-31T12:00:00Z, a day such as 2026-01-31, or how long ago: 10m, 1h30m, 7d"
HINT_AHEAD: Final = (
    "a time such as 2027-01-31T12:00Z, a day such as 2027-01-31, or how long from now on: 12h, 30d"
)
_PART = re.compile(r"(\d+(?:\.\d+)?)(ns|us|µs|ms|s|m|h|d|w)")
_WHOLE = re.compile(rf"(?:{_PART.pattern})+")
# Besides ISO 8601, these forms are valid too: numbers of one digit, and a blank before the zone.
_LOOSE = re.compile(
    r"(\d{4})-(\d{1,2})-(\d{1,2})[T ](\d{1,2}):(\d{1,2})(?::(\d{1,2})(?:[.,](\d{1,6})\d{0,6})?)?"
    r"\s*(Z|[+-]\d{2}(?::?\d{2})?)?"
)


def parse_span_ns(text: str) -> Decimal | None:
    """Return the exact length of the span in `text`; None if it is not a span."""
    text = text.strip()
    if len(text) > TEXT_MAX or not _WHOLE.fullmatch(text):
        return None
    return sum((Decimal(number) * UNITS_NS[unit] for number, unit in _PART.findall(text)), Decimal(0))


def parse_span_seconds(text: str) -> float | None:
    """Return the length of the span in `text` in seconds; None if it is not a span."""
    span_ns = parse_span_ns(text)
    return None if span_ns is None else float(span_ns / 10**9)


def parse_timestamp(text: str) -> datetime | None:
    """Return the point in time in `text`; None if it is not one."""
    text = text.strip()
    if len(text) > TEXT_MAX or not text[:4].isdigit():
        return None
    try:
        timestamp = datetime.fromisoformat(text)
    except ValueError:
        match = _LOOSE.fullmatch(text)
        if match is None:
            return None
        year, month, day, hour, minute, second, part, zone = match.groups()
        plain = f"{year}-{month:0>2}-{day:0>2}T{hour:0>2}:{minute:0>2}:{second or '0':0>2}.{part or '0':0<6}"
        try:
            timestamp = datetime.fromisoformat(f"{plain}{zone or ''}")
        except ValueError:
            return None
    return timestamp if timestamp.tzinfo else timestamp.replace(tzinfo=UTC)


def parse_time_or_span(name: str, text: str, now: datetime, *, ahead: bool = False) -> datetime:
    """Return the point in time in `text`, in UTC. Raises Refusal that names the member `name`.

    A span means so long before `now`, or after it with `ahead`.
    """
    span = parse_span_seconds(text)
    try:
        if span is not None:
            return (now + timedelta(seconds=span if ahead else -span)).astimezone(UTC)
        if (timestamp := parse_timestamp(text)) is not None:
            return timestamp.astimezone(UTC)
    except OverflowError:
        pass
    message, hint = f"{name}: {text[:TEXT_MAX]!r} is neither a time nor a span", HINT_AHEAD if ahead else HINT
    raise Refusal("invalid_request", message, hint=hint, reasons=(Reason("time", message, name, hint=hint),))


NS = 1_000_000_000
DAY_S = 86_400.0
# Python's calendar ends with the year 9999, and numbers from other sites may be larger.
LAST_S = 253_402_300_799


def ns_to_datetime(ns: int) -> datetime:
    """Return a number of nanoseconds since 1970 as a time in UTC, at most the last second of Python's calendar."""
    return datetime.fromtimestamp(min(ns / NS, LAST_S), UTC)
