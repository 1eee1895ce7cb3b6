"""Numbers with units: sizes in bytes, clock speeds in hertz, durations in nanoseconds, all exact integers."""

from __future__ import annotations

import re
from decimal import ROUND_CEILING, Decimal
from typing import Final

from capabilities.rules.times import parse_span_ns

GIB: Final = 1 << 30
GHZ: Final = 10**9
MAX_INTEGER: Final = (1 << 63) - 1

SIZES: Final = {
    "b": 1,
    "kib": 1 << 10,
    "mib": 1 << 20,
    "gib": 1 << 30,
    "tib": 1 << 40,
    "kb": 10**3,
    "mb": 10**6,
    "gb": 10**9,
    "tb": 10**12,
}
CLOCKS: Final = {"hz": 1, "khz": 10**3, "mhz": 10**6, "ghz": 10**9}

_QUANTITY = re.compile(
    r"\s*([-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]{1,4})?)\s*([A-Za-zµ]*)\s*"
)
_LONGEST = 64


class InvalidQuantityError(ValueError):
    """The text is no quantity. The message says why."""


def parse_bare_number(text: str) -> Decimal:
    """Return the bare number `text`. Raise InvalidQuantityError for other text."""
    value, unit = _split(text)
    if unit:
        raise InvalidQuantityError(f"{text.strip()!r} must be a number without a unit")
    return value


def parse_quantity(text: str, units: dict[str, int], default: int) -> int:
    """Return `text` (a number, perhaps with one of `units`) in the base unit, rounded up to a whole one.

    `default` is the factor of a bare number. Raises InvalidQuantityError.
    """
    value, unit = _split(text)
    factor = default if not unit else units.get(unit.lower())
    if factor is None:
        names = ", ".join(sorted(units, key=lambda name: units[name]))
        raise InvalidQuantityError(f"unknown unit {unit[:20]!r}; known: {names}")
    return ceil_to_int64(value * factor)


def ceil_to_int64(value: Decimal) -> int:
    """Return `value` rounded up to an integer. Raises InvalidQuantityError when it exceeds 64 bits."""
    if value.adjusted() > 18 or abs(value) > MAX_INTEGER:
        raise InvalidQuantityError("the number is too large")
    return int(value.to_integral_value(rounding=ROUND_CEILING))


def to_centicores(cores: Decimal) -> int:
    """Return hundredths of a core, rounded up: two decimals are exact."""
    return ceil_to_int64(cores * 100)


def parse_duration_ns(text: str) -> int:
    """Return a duration such as `30s` or `1m30s` in nanoseconds. Raises InvalidQuantityError."""
    total = parse_span_ns(text)
    if total is None:
        raise InvalidQuantityError(f"{text.strip()[:_LONGEST]!r} is not a duration")
    return ceil_to_int64(total)


def _split(text: str) -> tuple[Decimal, str]:
    match = _QUANTITY.fullmatch(text) if len(text) <= _LONGEST else None
    if match is None:
        raise InvalidQuantityError(f"{text.strip()[:_LONGEST]!r} must be a valid number")
    value = Decimal(match[1])
    if value and not -30 < value.adjusted() < 30:
        raise InvalidQuantityError("the number is too large or too small")
    return value, match[2]
