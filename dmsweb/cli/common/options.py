"""Types of option values: finite numbers, and durations such as 10m."""

import math
from collections.abc import Callable
from typing import Any

import click

from capabilities.rules.times import parse_span_seconds
lazy from node.machines.rules.quantities import parse_bytes


class FiniteNumber(click.ParamType[float]):
    """A number that is neither NaN nor infinite, and not below `minimum`."""

    name = "number"

    def __init__(self, minimum: float | None = None) -> None:
        self._range = click.FloatRange(min=minimum)

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Return the number. Any other value is a usage error."""
        try:
            number = float(str(value))
        except ValueError:
            number = math.nan
        if not math.isfinite(number):
            self.fail(f"{value!r} is not a number", param, ctx)
        return float(self._range.convert(number, param, ctx))


class RenewedTimeout(float):
    """The seconds of a wait that begin again while a start makes progress. A timeout that was typed is fixed."""


class Seconds(FiniteNumber):
    """A duration: a number of seconds, or a text such as 10m."""

    name = "seconds"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Return the duration in seconds. Any other value is a usage error."""
        if isinstance(value, RenewedTimeout):
            return value
        span = parse_span_seconds(str(value))
        return super().convert(value if span is None else span, param, ctx)


deadline_option = click.option(
    "--deadline",
    "-t",
    type=Seconds(),
    default=None,
    help="Fail if its start makes no progress for this many seconds; default: 600.",
)
queue_option = click.option(
    "--queue", is_flag=True, help="If no node has enough free capacity now, wait in the queue."
)


def make_wait_timeout_option[Command: Callable[..., Any]](default_s: float) -> Callable[[Command], Command]:
    """Return the option --timeout of a verb that waits for a start."""
    return click.option(
        "--timeout",
        type=Seconds(0),
        default=RenewedTimeout(default_s),
        help=f"With --wait: seconds to wait; then exit code 3. Default: {default_s:g} without progress.",
    )


class Size(click.ParamType[int]):
    """A size as in an ensemble: 512MiB, or a bare number of GiB."""

    name = "size"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the number of bytes. Any other value is a usage error."""
        try:
            return parse_bytes(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)
