"""Describes the results that an attempt has left, and those that are missing."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from deployments.spec.formats.paths import rooted

# The sentence about a path that the workload never wrote begins like this, in all releases.
ABSENT: Final = "there is no "
# The sentence about a path that is whole only where the allocation ran; `still_held` makes it.
HELD: Final = re.compile(r"cp can still fetch all of (.+) from where it ran", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Left:
    """The results of an attempt.

    `places` has the absolute path for each path in the ensemble, empty if there was nothing. `left_out` has a sentence
    about all that is missing. `sifted` is false for the archives of release 0.2, which may have harmful entries.
    """

    size: int = 0
    places: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    sifted: bool = False

    @property
    def held(self) -> list[str]:
        """The paths that are whole only where the allocation ran. One is relative if its node could not resolve it."""
        return [found[1] for text in self.left_out if (found := HELD.fullmatch(text))]

    def held_as(self, path: str) -> str:
        """Return the name that the executor has for a path at or below a held one; empty for any other path."""
        wanted = rooted(path)
        for one in self.held:
            if f"{wanted}/".startswith(rooted(one).rstrip("/") + "/"):
                return wanted if one.startswith("/") else wanted[1:] or "."
        return ""

    def lost_below(self, path: str) -> list[str]:
        """Return the sentences about lost content that a copy of the folder at `path` may lack."""
        folder = rooted(path).rstrip("/") + "/"
        others = [
            one
            for one in filter(None, self.places)
            if not (folder.startswith(f"{one}/") or one.startswith(folder))
        ]
        return [text for text in lost(self.left_out) if not any(f" {one} " in text for one in others)]


def still_held(path: str) -> str:
    """Return the sentence that tells people, other nodes and other sites where the whole of a path is."""
    return f"cp can still fetch all of {path} from where it ran"


def lost(left_out: Iterable[str]) -> list[str]:
    """Return the sentences about content that a workload has written, and that the site does not have."""
    return [text for text in left_out if not text.startswith(ABSENT)]
