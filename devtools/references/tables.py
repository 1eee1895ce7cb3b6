"""The pieces that the generated pages share: tables, declared texts, and numbers with their units."""

import tomllib
from collections.abc import Iterable, Sequence
from pathlib import Path

from capabilities.config.numbers import Numbers

FOOTER = "*`python manage.py manual` generates this page from the code.*"
UNITS = {
    "s": ((86_400, "day"), (3_600, "hour"), (60, "minute"), (1, "second")),
    "bytes": ((1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")),
}


def page(*blocks: str) -> str:
    """Join the blocks into a page that ends with the note that it is generated."""
    return "\n\n".join([*blocks, FOOTER]) + "\n"


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table in Markdown. A cell may have line breaks, which become spaces."""
    lines = ["| " + " | ".join(" ".join(cell.split()) for cell in row) + " |" for row in (head, *rows)]
    return "\n".join([lines[0], "|---" * len(head) + "|", *lines[1:]])


def declared(name: str) -> dict[str, list[dict[str, str]]]:
    """Return the lists of a TOML file beside this module."""
    return tomllib.loads(Path(__file__).with_name(f"{name}.toml").read_text(encoding="utf-8"))


def amount(name: str) -> str:
    """Return the default of a field of `Numbers`, in the largest unit that divides it."""
    value = getattr(Numbers, name)
    ending = "" if name.endswith("_per_s") else name.rpartition("_")[2]
    for size, unit in UNITS.get(ending, ()):
        if value >= size and value % size == 0:
            return f"{value // size:,.0f} {unit}{'s' if unit.islower() and value > size else ''}"
    return f"{value:,.15g}"


def variable(name: str) -> str:
    """Return the environment variable that overrides a field of `Numbers`."""
    return f"`DMS_{name.upper()}`"
