"""The type of the option `--upload`."""

from pathlib import Path
from typing import Any

import click

from deployments.formats.repository import is_repository_address


class FolderOrRepository(click.Path):
    """The value of an option: an existing folder, or the address of a repository."""

    def __init__(self) -> None:
        super().__init__(exists=True, file_okay=False, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return a Path, or an address as text."""
        return (
            value
            if isinstance(value, str) and is_repository_address(value)
            else super().convert(value, param, ctx)
        )


include_option = click.option(
    "--include",
    multiple=True,
    metavar="PATH",
    help="Send this file or folder although it would stay at home, as credentials do. May be repeated.",
)
