"""Reads the values of `--after`, for the command line and the form."""

from collections.abc import Iterable
from typing import Final

AFTER_MAX: Final = 100


def parse_after_options(texts: Iterable[str], *, any_end: bool) -> list[dict[str, object]]:
    """Return the member `After` of a request, for texts of the form `NAME` or `NAME:/PATH`."""
    parts = (text.partition(":/") for text in texts)
    return [{"Name": name, "AnyEnd": any_end, "Results": colon and f"/{path}"} for name, colon, path in parts]
