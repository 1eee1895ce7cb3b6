"""Describes the results that an attempt has left, and those that are missing."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

# The sentence about a path that the workload never wrote begins like this, in all releases.
ABSENT: Final = "there is no "


@dataclass(frozen=True, slots=True)
class Left:
    """The results of an attempt.

    `places` has the absolute path for each path in the ensemble, empty if there was nothing. `left_out` has a sentence
    about all that is missing.
    """

    size: int = 0
    places: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()

    def lost_below(self, path: str) -> list[str]:
        """Return the sentences about lost content that a copy of the folder at `path` may lack."""
        folder = posixpath.normpath(f"/{path.lstrip('/')}").rstrip("/") + "/"
        others = [
            one
            for one in filter(None, self.places)
            if not (folder.startswith(f"{one}/") or one.startswith(folder))
        ]
        return [text for text in lost(self.left_out) if not any(f" {one} " in text for one in others)]


def lost(left_out: Iterable[str]) -> list[str]:
    """Return the sentences about content that a workload has written, and that the site does not have."""
    return [text for text in left_out if not text.startswith(ABSENT)]
