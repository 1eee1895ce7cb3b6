"""The short forms that people type: ports and volumes as in Docker, and GPUs as in SkyPilot and dstack."""

import re
from collections.abc import Mapping, Sequence
from typing import Final

_PORT: Final = re.compile(
    r"(?:(?P<address>(?:[0-9]+(?:\.[0-9]+){3}|\[[0-9A-Fa-f:.]+\]):)?(?P<public>[0-9]{1,5}):)?"
    r"(?P<private>[0-9]{1,5})(?:/(?P<protocol>tcp|udp))?"
)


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


class ShorthandError(ValueError):
    """A typed value cannot be read. The message says what to write."""


def parse_port_shorthand(text: str, allocation: str) -> dict[str, object]:
    """Return the port for `[[ADDRESS:]PUBLIC:]PRIVATE[/udp]`.

    Without PUBLIC, the node chooses one. Raise ShorthandError.
    """
    match = _PORT.fullmatch(text)
    if match is None:
        raise ShorthandError(
            f"{text}: write [[ADDRESS:]PUBLIC:]PRIVATE[/udp], such as 8080, 20000:8080 or 53/udp"
        )
    return {
        "public": match["address"] + match["public"] if match["address"] else int(match["public"] or 0),
        "private": int(match["private"]),
        "allocation": allocation,
        "protocol": match["protocol"] or "tcp",
    }


def parse_volume_shorthand(text: str) -> dict[str, object]:
    """Return the volume for `NAME:/path[:ro]`. NAME may be an absolute path on the host. Raise ShorthandError."""
    name, _, rest = text.partition(":")
    destination, _, mode = rest.partition(":")
    if not name or not destination.startswith("/") or mode not in ("", "ro", "rw"):
        raise ShorthandError(f"{text}: write NAME:/path, or NAME:/path:ro for a read-only volume")
    volume: dict[str, object] = {"type": "local", "src": name, "mount_destination": destination}
    return volume | ({"read_only": True} if mode == "ro" else {})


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
