"""The progress of an instance before its start or its end: a text for people, and a kind for programs."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final


class ProgressKind(StrEnum):
    """The meaning of a progress text for those who wait."""

    WORKING = "working"
    BUILDING = "building"  # its image is being built, so its log has output already
    WAITING = "waiting"  # its start is tried again later
    BLOCKED = "blocked"  # there is an obstacle that more time alone may not remove


@dataclass(frozen=True, slots=True)
class Progress:
    """A progress text with its kind. Those who report ordinary work may give only the text."""

    text: str = ""
    kind: ProgressKind = ProgressKind.WORKING

    def __str__(self) -> str:
        return self.text

    @property
    def is_work(self) -> bool:
        """Whether the machine is working on the start, and does not wait to try it again."""
        return self.kind in (ProgressKind.WORKING, ProgressKind.BUILDING)

    def has_advanced_from(self, earlier: Progress) -> bool:
        """Say whether work has gone on since the `earlier` report. Whoever works shows that by changing the text.

        A new try is no advance, or a start that keeps failing would never reach its deadline.
        """
        return self.is_work and earlier.is_work and self.text not in ("", earlier.text)


NO_PROGRESS: Final = Progress()


def build_image_progress(step: str = "") -> Progress:
    """Return the progress of an image's build."""
    return Progress(f"building its image: {step}" if step else "building its image", ProgressKind.BUILDING)


def build_blocked_progress(obstacle: str) -> Progress:
    """Return the progress of a start or an end that cannot go on."""
    return Progress(f"waits: {obstacle}", ProgressKind.BLOCKED)


def parse_progress_kind(kind: str | None) -> ProgressKind:
    """Return the kind of a stored or received progress. None, or one of a later release, counts as ordinary work."""
    return next((known for known in ProgressKind if known == kind), ProgressKind.WORKING)
