"""Finds the `# /// script` block, in which a script names its own dependencies (PEP 723).

The installer imports this module, so it needs only the standard library of Python 3.8.
"""

from __future__ import annotations

from itertools import dropwhile, takewhile
from typing import Final

OPENING: Final = "# /// script"
CLOSING: Final = "# ///"


def find_script_block(source: str) -> str | None:
    """Return the TOML in a script's block, or None if it has none."""
    from_opening = dropwhile(lambda line: line != OPENING, source.splitlines())
    comments = list(takewhile(lambda line: line == "#" or line.startswith("# "), from_opening))
    if CLOSING not in comments:
        return None
    end = len(comments) - 1 - comments[::-1].index(CLOSING)
    return "\n".join(line[2:] for line in comments[1:end])
