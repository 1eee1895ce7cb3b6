"""GPUs in the short form of SkyPilot and dstack: `2`, `24GB`, `A100:2` or `nvidia:24GB:2`."""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from deployments.ensemble.text.shorthand import ShorthandError

# The memory of work that names none. Loading CUDA alone takes more than a gigabyte.
RAM_WITH_GPU: Final = "4GiB"
COUNT_MAX: Final = 64
TEXT_MAX: Final = 200
EXAMPLES: Final = "a number, a size or a model, such as 2, 24GB or A100:2"
_COUNT: Final = re.compile(r"[0-9]{1,3}")  # 4090 is a model
# Both tools have a mark for "or more", which a size always means here.
_SIZE: Final = re.compile(r"([0-9]{1,6}(?:\.[0-9]{1,3})?) ?([MG])(i?)B?(?:\+|\.\.)?", re.IGNORECASE)
_MODEL: Final = re.compile(
    r"(?!(?:all|any|cuda|none|true|false|yes|no)$|.*\.\.)(?:[0-9]{4,5}|(?=.*[a-z])[a-z0-9][\w ./()+-]*)",
    re.IGNORECASE | re.ASCII,
)
_VENDORS: Final = {"nvidia": "NVIDIA", "amd": "AMD", "intel": "Intel"}


def parse_gpus(text: str) -> list[dict[str, str]]:
    """Return the list `resources.gpus` of an ensemble for a short form. Raise ShorthandError."""
    if len(text) > TEXT_MAX:
        raise ShorthandError(f"it has more than {TEXT_MAX} characters: write {EXAMPLES}")
    fields: dict[str, str] = {}
    for part in text.split(":"):
        name, value = _parse_part(part.strip())
        if name in fields:
            raise ShorthandError(f"{fields[name]!r} and {value!r} exclude each other: write {EXAMPLES}")
        fields[name] = value
    count = int(fields.pop("count", 1))
    if count > COUNT_MAX:
        raise ShorthandError(f"{count} GPUs are too many: ask for up to {COUNT_MAX}")
    return [dict(fields) for _ in range(count)]


def format_gpus(gpus: Sequence[Mapping[str, object]]) -> str:
    """Return the short form of a list of equal GPUs."""
    first = gpus[0] if gpus else {}
    parts = [str(value) for name, value in first.items() if name in ("vendor", "model", "min_memory")]
    if len(gpus) != 1 or not parts:
        parts.append(str(len(gpus)))
    return ":".join(parts)


def _parse_part(part: str) -> tuple[str, str]:
    if _COUNT.fullmatch(part):
        return "count", part
    if part.isascii() and (size := _SIZE.fullmatch(part)):
        return "min_memory", f"{size[1]}{size[2].upper()}{size[3].lower()}B"
    if vendor := _VENDORS.get(part.lower()):
        return "vendor", vendor
    if _MODEL.fullmatch(part):
        return "model", part
    raise ShorthandError(f"{part!r} names no GPUs: write {EXAMPLES}")
