"""The options with which `run` and `deploy` make an array, or wait for other work."""

import functools
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.chains.rules import parse_after_options
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.text_files import read_text
from dmsweb.client.arrays import build_array_fields

LINES_MAX_BYTES: Final = NUMBERS.request_max_bytes // 2
_OPTIONS: Final = (
    click.option(
        "--array",
        "indices",
        default=None,
        metavar="INDICES",
        help="Run a task for each index, such as 0-999, 1,5,7 or 0-99:10; %20 at the end lets 20 run at once. A task "
        "has its index in DMS_ARRAY_INDEX.",
    ),
    click.option(
        "--array-file",
        default=None,
        metavar="FILE",
        help="Run a task for each line of this file, or of standard input (-). A task has its line in "
        "DMS_ARRAY_LINE, and its number as index.",
    ),
    click.option(
        "--grid",
        multiple=True,
        metavar="NAME=A,B",
        help="Run a task for each combination of these values, which it has as variables, and in place of "
        "{NAME} in its command. May be repeated.",
    ),
    click.option(
        "--retries",
        type=click.IntRange(0),
        default=None,
        help="How often a failed task of an array runs again.",
    ),
    click.option(
        "--retry-pause",
        type=Seconds(),
        default=None,
        help="Seconds before the first retry; default: 10. The pause doubles each time.",
    ),
    click.option(
        "--into",
        type=click.Path(file_okay=False, path_type=Path),
        default=None,
        help="Bring the log and the results of each task of an array into a folder below this one.",
    ),
)


@dataclass(frozen=True, slots=True)
class ArrayOptions:
    """The members of the request for an array, and the folder for its logs and results."""

    members: Mapping[str, object]
    into: Path | None


def array_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options to a verb. It gets them as `array`, which is None for a single deployment."""

    @functools.wraps(command)
    def wrapper(
        *args: Any,
        indices: str | None,
        array_file: str | None,
        grid: tuple[str, ...],
        retries: int | None,
        retry_pause: float | None,
        into: Path | None,
        **others: Any,
    ) -> Any:
        if indices is None and array_file is None and not grid:
            if (retries, retry_pause, into) != (None, None, None):
                raise click.UsageError(
                    "--retries, --retry-pause and --into need --array, --array-file or --grid"
                )
            return command(*args, array=None, **others)
        lines = None if array_file is None else _read_array_file(array_file)
        request_fields = build_array_fields(
            indices, lines=lines, grid=grid, retries=retries, retry_pause_s=retry_pause
        )
        return command(*args, array=ArrayOptions(request_fields, into), **others)

    return functools.reduce(lambda so_far, option: option(so_far), reversed(_OPTIONS), wrapper)


def after_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options to a verb. It gets them as `after`: the members of its request."""

    @click.option(
        "--after",
        multiple=True,
        metavar="NAME[:/PATH]",
        help="Start when this deployment or array has succeeded, with its results at PATH. May be repeated.",
    )
    @click.option(
        "--after-end",
        multiple=True,
        metavar="NAME[:/PATH]",
        help="Like --after, but also start if that deployment or array has not succeeded.",
    )
    @functools.wraps(command)
    def wrapper(*args: Any, after: tuple[str, ...], after_end: tuple[str, ...], **others: Any) -> Any:
        dependencies = [
            *parse_after_options(after, any_end=False),
            *parse_after_options(after_end, any_end=True),
        ]
        return command(*args, after={"After": dependencies} if dependencies else {}, **others)

    return wrapper


def _read_array_file(name: str) -> list[str]:
    hint = "a large file can be uploaded, so that each task of --array reads the line of its index"
    try:
        return read_text(name, max_bytes=LINES_MAX_BYTES, hint=hint).removesuffix("\n").split("\n")
    except Refusal as refusal:
        raise click.UsageError(f"--array-file {refusal.detail_with_hint}") from None
