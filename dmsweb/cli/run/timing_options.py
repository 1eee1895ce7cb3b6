"""The options with which `run` and `deploy` make a schedule."""

from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from deployments.ensemble.choices import IfMissed, IfRunning
from dmsweb.cli.common.session import Session


def timing_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of a schedule to a verb, which gets the given ones as `times`, the members of a request."""

    @wraps(command)
    def wrapper(session: Session, **values: Any) -> Any:
        line, every = values.pop("cron"), values.pop("every")
        if line and every:
            raise click.UsageError("give either --schedule or --every")
        times = {
            "When": f"every {every}" if every else line,
            "TimeZone": values.pop("time_zone"),
            "IfRunning": values.pop("if_running"),
            "IfMissed": values.pop("if_missed"),
        }
        return command(session, times={name: value for name, value in times.items() if value}, **values)

    for option in (
        click.option(
            "--if-missed",
            type=click.Choice(list(map(str, IfMissed))),
            help="Which missed runs a schedule starts after the site was down; default: once.",
        ),
        click.option(
            "--if-running",
            type=click.Choice(list(map(str, IfRunning))),
            help="How to handle a run that is due while the previous run is still active; default: skip.",
        ),
        click.option(
            "--time-zone",
            metavar="ZONE",
            help="The time zone of --schedule, such as Europe/Berlin; default: UTC.",
        ),
        click.option("--every", metavar="SPAN", help="Run it at this interval, such as 10m or 1h."),
        click.option(
            "--schedule",
            "cron",
            metavar="CRON",
            help="Run it at the times of a cron line, such as '0 3 * * *'.",
        ),
    ):
        wrapper = option(wrapper)
    return wrapper
