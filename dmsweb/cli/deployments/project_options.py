"""The options of `compose`, which its verbs read from the context of click."""

from dataclasses import dataclass
from pathlib import Path

import click

PROJECT = "compose project"  # its key in the `meta` of click


@dataclass(frozen=True, slots=True)
class ProjectOptions:
    """The options that stand between `compose` and its verb, and what the verb has learned about the deployment.

    `prefix` is the name with which its volumes begin, unless its files say that. `staying` are deployed services of
    other profiles.
    """

    files: tuple[str, ...] = ()
    name: str = ""
    profiles: tuple[str, ...] = ()
    env_files: tuple[str, ...] = ()
    directory: Path | None = None
    prefix: str = ""
    staying: tuple[str, ...] = ()


def get_project_options() -> ProjectOptions:
    """Return the options of the `compose` that runs this verb; empty ones without it."""
    ctx = click.get_current_context(silent=True)
    options: ProjectOptions = ctx.meta.get(PROJECT, ProjectOptions()) if ctx else ProjectOptions()
    return options
