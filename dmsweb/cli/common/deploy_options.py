"""The options `--on` and `--reset`, which set the placement of a deployment, or remove it or a limit."""

from collections.abc import Collection
from typing import Final

import click

OWN_MACHINES: Final = "own-machines"
SETTING_BY_OPTION: Final = {"on": "placement", "max-runtime": "max_runtime", "resize": "resources"}

reset_option = click.option(
    "--reset",
    "resets",
    multiple=True,
    type=click.Choice([*SETTING_BY_OPTION, OWN_MACHINES]),
    help="Remove what this option or command has set earlier, so that only the file counts. May be repeated.",
)


def _reject_empty_name(context: click.Context, option: click.Parameter, name: str | None) -> str:
    # An unset shell variable must not let the work run anywhere.
    if name is not None and not name.strip():
        raise click.BadParameter("the name is empty; give one that `machines` lists")
    return name or ""


on_option = click.option(
    "--on",
    metavar="NAME",
    callback=_reject_empty_name,
    help="Run only on the named machine, or on the machines of the named site. `machines` lists the names.",
)


def build_reset_fields(
    resets: Collection[str], *, on: str, own_machines: bool, max_runtime: float | None
) -> dict[str, object]:
    """Return the fields of a request for `--reset`."""
    for option, value in {"on": on, OWN_MACHINES: own_machines, "max-runtime": max_runtime}.items():
        if value and option in resets:
            raise click.UsageError(f"give either --{option} or --reset {option}")
    fields: dict[str, object] = {}
    if OWN_MACHINES in resets:
        fields["Machines"] = "any"
    if settings := [setting for option, setting in SETTING_BY_OPTION.items() if option in resets]:
        fields["Reset"] = settings
    return fields
