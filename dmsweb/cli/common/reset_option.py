"""The option `--reset`, which removes the placement or a limit that an earlier command has set."""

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
