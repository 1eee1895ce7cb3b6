"""The reference of environment variables. The default of a number is the one that the code uses."""

from __future__ import annotations

from capabilities.config.numbers import Numbers
from devtools.references.variables import GROUPS, Variable

INTRODUCTION = """\
# Environment variables

These are the settings that an operator may want to change. A site reads them when it starts; [Settings](../operating/settings.md)
says where to write them. `python manage.py manual` generates this page.

A name that ends in `_S` takes seconds, and one that ends in `_BYTES` takes bytes. `DATABASE_URL_FILE`, `REDIS_URL_FILE`
and `DMS_SECRET_KEY_FILE` name a file that contains the value. Every further number of `capabilities/config/numbers.py`
works in the same way, as `DMS_` and its name in capitals; the pages of the topics name some of them."""
UNITS = {
    "_S": ((86_400, "day"), (3_600, "hour"), (60, "minute")),
    "_BYTES": ((1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")),
}


def environment_page() -> str:
    """Return the page in Markdown."""
    blocks = [INTRODUCTION]
    for title, variables in GROUPS.items():
        rows = [
            f"| `{variable.name}` | {variable.default or _default(variable)} | {variable.meaning} |"
            for variable in variables
        ]
        blocks += [f"## {title}", "\n".join(["| variable | default | meaning |", "|---|---|---|", *rows])]
    return "\n\n".join(blocks) + "\n"


def _default(variable: Variable) -> str:
    """Return the default of a number as one writes it, and in a larger unit; empty for other variables."""
    value = getattr(Numbers, variable.name.removeprefix("DMS_").lower(), None)
    if value is None:
        return ""
    written = f"{value:.15g}"
    units = next((units for end, units in UNITS.items() if variable.name.endswith(end)), ())
    for size, unit in units:
        if value >= size and value % size == 0:
            plural = "s" if unit.islower() and value > size else ""
            return f"{written} ({value // size:g} {unit}{plural})"
    return written
