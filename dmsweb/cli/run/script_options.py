"""The options of `run` that only a script has."""

from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from dmsweb.client.script.script_run import ScriptOptions


def script_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options, and pass them to the command as `script_options`."""

    @click.option(
        "--project",
        is_flag=True,
        help="Run any command in the environment of this folder's project, as in --project torchrun train.py.",
    )
    @click.option(
        "--with",
        "additions",
        multiple=True,
        metavar="PACKAGE",
        help="Install this package for the script, too. May be repeated.",
    )
    @click.option(
        "--extra",
        "extras",
        multiple=True,
        metavar="NAME",
        help="Install this extra of the project. May be repeated.",
    )
    @click.option(
        "--group",
        "groups",
        multiple=True,
        metavar="NAME",
        help="Install this dependency group. May be repeated.",
    )
    @wraps(command)
    def collect(
        *arguments: object,
        project: bool,
        additions: tuple[str, ...],
        extras: tuple[str, ...],
        groups: tuple[str, ...],
        **others: Any,
    ) -> None:
        command(*arguments, script_options=ScriptOptions(project, extras, groups, additions), **others)

    return collect
