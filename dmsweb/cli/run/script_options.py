"""The options of `run` that only a script has."""

from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from dmsweb.client.scripts.script_run import ScriptOptions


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
    @click.option(
        "--python",
        default="",
        metavar="VERSION",
        help="Run the script with this Python, such as 3.11; default: the project's.",
    )
    @click.option(
        "--image",
        "script_image",
        default="",
        metavar="IMAGE",
        help="Run the script in this image, which needs python3. The project's packages are added to its own.",
    )
    @wraps(command)
    def collect(
        *arguments: object,
        project: bool,
        additions: tuple[str, ...],
        extras: tuple[str, ...],
        groups: tuple[str, ...],
        python: str,
        script_image: str,
        **others: Any,
    ) -> None:
        options = ScriptOptions(project, extras, groups, additions, python, script_image)
        command(*arguments, script_options=options, **others)

    return collect
