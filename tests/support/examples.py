"""How many examples a property test tries: all of them in `.ci/release`, a fifth in `./dms test`."""

from __future__ import annotations

import os

from dmsweb.launch.testing.run import LONG_VARIABLE

PART = 5


def tries_all() -> bool:
    """Say whether this is a part of `.ci/release`, or `./dms test --long`."""
    return bool(os.environ.get(LONG_VARIABLE))


def examples(count: int) -> int:
    """Return `count` if this run tries all, else a fifth of it."""
    return count if tries_all() else max(1, count // PART)
