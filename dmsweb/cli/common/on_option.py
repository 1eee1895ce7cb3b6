"""The option `--on`, which becomes the field `On` of a request."""

import click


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
