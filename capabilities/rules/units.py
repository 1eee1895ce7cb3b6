"""Numbers with units: sizes in bytes, clock speeds in hertz, durations in nanoseconds, all exact integers."""

import re
from collections.abc import Mapping
from decimal import ROUND_CEILING, Decimal
from typing import Final

from capabilities.rules.times import parse_span_ns

GIB: Final = 1 << 30
GHZ: Final = 10**9
MAX_INTEGER: Final = (1 << 63) - 1

SIZES: Final = {
    "B": 1,
    **{f"{prefix}iB": 1024**power for power, prefix in enumerate("KMGTP", 1)},
    **{f"{prefix}B": 1000**power for power, prefix in enumerate("KMGTP", 1)},
}
# Docker and Linux count in 1024 however the unit is spelled, so their GB is larger than that of an ensemble.
BINARY_SIZES: Final = {
    "B": 1,
    **{prefix + end: SIZES[f"{prefix}iB"] for prefix in "KMGTP" for end in ("", "B", "i", "iB")},
}
CLOCKS: Final = {"Hz": 1, "kHz": 10**3, "MHz": 10**6, "GHz": 10**9}

_QUANTITY = re.compile(
    r"\s*([-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]{1,4})?)\s*([A-Za-zµ]*)\s*"
)
_LONGEST = 64


class InvalidQuantityError(ValueError):
    """The text is no quantity. The message says why."""


def split_quantity(text: str, units: Mapping[str, int]) -> tuple[Decimal, int | None]:
    """Return the number in `text` and the factor of its unit, or None without a unit. Raises InvalidQuantityError.

    The case of a unit does not matter.
    """
    shown = repr(text.strip()[:_LONGEST])
    match = _QUANTITY.fullmatch(text) if len(text) <= _LONGEST else None
    if match is None:
        raise InvalidQuantityError(f"{shown} must be a valid number")
    number, unit = Decimal(match[1]), match[2]
    if number and not -30 < number.adjusted() < 30:
        raise InvalidQuantityError("the number is too large or too small")
    if not unit:
        return number, None
    if not units:
        raise InvalidQuantityError(f"{shown} must be a number without a unit")
    for name, factor in units.items():
        if name.lower() == unit.lower():
            return number, factor
    raise InvalidQuantityError(f"unknown unit {unit[:20]!r}; known: {', '.join(units)}")


def parse_bare_number(text: str) -> Decimal:
    """Return the bare number `text`. Raise InvalidQuantityError for other text."""
    return split_quantity(text, {})[0]


def parse_quantity(text: str, units: Mapping[str, int], default: int) -> int:
    """Return `text` (a number, perhaps with one of `units`) in the base unit, rounded up to a whole one.

    `default` is the factor of a bare number. Raises InvalidQuantityError.
    """
    number, factor = split_quantity(text, units)
    return ceil_to_int64(number * (factor or default))


def parse_binary_size(text: str) -> int | None:
    """Return the bytes of a size as Docker reads it, such as 512m, rounded down; None if it is not a size."""
    try:
        number, factor = split_quantity(text, BINARY_SIZES)
    except InvalidQuantityError:
        return None
    size = number * (factor or 1)
    return int(size) if 0 <= size <= MAX_INTEGER else None


def format_exact_size(size_bytes: int) -> str:
    """Return a size as an ensemble writes it, in the largest unit that needs no fraction."""
    unit = next(unit for unit in ("GiB", "MiB", "KiB", "B") if size_bytes % SIZES[unit] == 0)
    return f"{size_bytes // SIZES[unit]}{unit}"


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
