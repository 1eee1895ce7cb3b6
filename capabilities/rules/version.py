"""The version of this software, and its comparison with the versions of other sites."""

from __future__ import annotations

import re
from typing import Final

# Sites tell it to each other. `deploy/package.py` refuses a git tag that differs.
RELEASE: Final = "0.5.0"
NUMBERS = re.compile(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})", re.ASCII)


def version() -> str:
    """Return the version of this software."""
    return RELEASE


def same(one: str, other: str) -> bool:
    """Say whether two nodes of a site can work together. The hash of the code counts only where both have one."""
    (here, _, code_here), (there, _, code_there) = one.partition("-"), other.partition("-")
    return here == there and (code_here == code_there or "" in (code_here, code_there))


def reaches(theirs: str, least: str) -> bool:
    """Say whether `theirs`, the version that another site reported, is at least `least`.

    A missing or invalid version counts as old, so that the site gets only messages that every release understands.
    """
    there, needed = NUMBERS.match(theirs), NUMBERS.match(least)
    assert needed, least
    return there is not None and tuple(map(int, there.groups())) >= tuple(map(int, needed.groups()))
