"""The reference of environment variables. The default of a number is the one that the code uses."""

from capabilities.config.numbers import Numbers
from devtools.references.tables import page
from devtools.references.variables import GROUPS, Variable

INTRODUCTION = """\
# Environment variables

Environment variables configure a site. The site reads them when it starts, so restart it after a change. This example
uses another port, and keeps logs for 60 days:

    DMS_PORT=9000 DMS_LOG_KEPT_S=5184000 dms up

For a site that is installed as a service, write the variables into `/etc/dms/environment`. For a site in containers,
write them into `deploy/.env`. Some values can also be set in the browser: see [Settings](../site/server.md#settings).

A name that ends in `_S` takes seconds, and a name that ends in `_BYTES` takes bytes. To keep a password out of the
environment, set `DATABASE_URL_FILE`, `REDIS_URL_FILE` or `DMS_SECRET_KEY_FILE` to a file that contains the value.

[Default limits](numeric-limits.md) lists more variables. You can also override every other number in
`capabilities/config/numbers.py`, with `DMS_` followed by its name in capitals."""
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
    return page(*blocks)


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
