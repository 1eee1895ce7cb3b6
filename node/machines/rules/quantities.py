"""Sizes and cores in requests and forms, read from text exactly and written as text.

Sizes are bytes: GiB when no unit is given; KiB, MiB, GiB, TiB count in 1024, KB, MB, GB, TB in 1000.
Cores are centicores (1.25 cores = 125).
"""

from collections.abc import Mapping
from decimal import ROUND_CEILING, Decimal
from typing import Final

from capabilities.rules.refusal import describe_value
from capabilities.rules.units import GIB, SIZES, InvalidQuantityError, split_quantity

# A number without a unit means GiB, but from here on it means bytes, as the original sends them: nobody has a million
# GiB, and nobody offers less than 1 MiB.
BARE_BYTES_FROM: Final = 1 << 20
# In any unit. The limits refuse what does not fit the 64 bits of the database.
LARGEST: Final = 1 << 62


def _split_value(
    value: object, what: str, units: Mapping[str, int], example: str
) -> tuple[Decimal, int | None]:
    """Return the number and the factor of its unit. Raise ValueError, which names the value as `what`."""
    if isinstance(value, bool) or not isinstance(value, int | float | str | Decimal):
        raise ValueError(f"{what} must be a number or a text such as {example}, not {describe_value(value)}")
    try:
        number, factor = split_quantity(str(value), units)
    except InvalidQuantityError as error:
        raise ValueError(f"{what}: {error}; write for example {example}") from None
    if number > LARGEST:
        raise ValueError(f"{what} {describe_value(value)} is too large")
    if number < 0:
        raise ValueError(f"{what} {describe_value(value)} is negative")
    return number, factor


def parse_bytes(value: object, what: str = "size") -> int:
    """Return the size in bytes, rounded down; a bare number is GiB (from 2^20 on, bytes)."""
    number, factor = _split_value(value, what, SIZES, example='"4GiB"')
    if factor is None:
        factor = 1 if number >= BARE_BYTES_FROM else GIB
    return int(number * factor)


def parse_centicores(value: object, what: str = "cores") -> int:
    """Return cores times 100, rounded up to the next hundredth: a demand never gets less than it asks for."""
    number, _ = _split_value(value, what, {}, example="1.5")
    return int((number * 100).to_integral_value(ROUND_CEILING))


def format_byte_size(size: int, *, up: bool = False) -> str:
    """Return a size for people, two decimals at most; rounded down (what there is) or `up` (what is needed)."""
    for power, unit in ((4, "TiB"), (3, "GiB"), (2, "MiB"), (1, "KiB")):
        if size >= 1 << (10 * power):
            hundredths = -(-size * 100 >> (10 * power)) if up else size * 100 >> (10 * power)
            return f"{_format_hundredths(hundredths)} {unit}"
    return f"{size} B"


def format_mebibytes(size: int) -> str:
    """Return a size in a fixed unit, which suits a column and is small enough to show slow progress."""
    return f"{size / (1 << 20):,.1f} MiB"


def format_cores(centicores: int) -> str:
    """Return cores for people: `1 core`, `0.25 cores`."""
    return f"{_format_hundredths(centicores)} {'core' if centicores == 100 else 'cores'}"


def centicores_to_cores(centicores: int) -> int | float:
    """Return cores as a JSON number: an integer when whole, else two decimals."""
    whole, rest = divmod(centicores, 100)
    return whole if rest == 0 else float(f"{whole}.{rest:02d}")


def _format_hundredths(hundredths: int) -> str:
    whole, rest = divmod(hundredths, 100)
    return str(whole) if rest == 0 else f"{whole}.{rest:02d}".rstrip("0")
