"""Reads the text files that people name on the command line."""

from pathlib import Path
from typing import Final

import click

from capabilities.rules.refusal import Refusal
from capabilities.rules.text import UndecodableTextError, decode_text_file

MAX_BYTES: Final = 16 << 20
TEXT_FILE: Final = click.Path(exists=True, dir_okay=False, allow_dash=True)


def read_text(name: str | Path, *, max_bytes: int = MAX_BYTES, hint: str = "") -> str:
    """Return the text of a file, or of standard input for `-`. Raise Refusal, with `hint` if it is absent or large."""
    try:
        with click.open_file(name, "rb") as file:
            data = file.read(max_bytes + 1)
    except OSError as error:
        raise _build_unreadable_refusal(name, error.strerror or "it cannot be read", hint) from None
    if len(data) > max_bytes:
        raise _build_unreadable_refusal(name, f"it has more than {max_bytes >> 10} KiB", hint)
    try:
        return decode_text_file(data)
    except UndecodableTextError as error:
        raise _build_unreadable_refusal(name, f"line {error.line}: {error}", error.hint) from None


def _build_unreadable_refusal(name: str | Path, reason: str, hint: str) -> Refusal:
    return Refusal("unreadable_file", f"{str(name)[:200]}: {reason}", hint=hint)
