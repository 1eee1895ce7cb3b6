"""The stages of a recovery, the pause after a failed one, and the name under which a lost volume is kept.

The volumes on the lost machine stay the valid ones until all their backups are restored. One transaction then lets the
restored ones take their place. So a machine that returns before that has lost nothing.
"""

from collections.abc import Container
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from itertools import count
from typing import Final
from uuid import UUID

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from node.pages.rules.formats import format_time_span

# With its ending, a kept name has at most 128 characters like any other.
STEM_MAX: Final = 100


class RecoveryStage(StrEnum):
    """How far a recovery is."""

    WANTED = "wanted"  # a restore has yet to be opened
    RESTORING = "restoring"
    RESTORED = "restored"
    FAILED = "failed"
    NEEDLESS = "needless"  # the machine with the volumes is back


@dataclass(frozen=True, slots=True)
class RecoveryTarget:
    """The machine on which the new instances of an ensemble node wait. `familiar`: it has run there last."""

    id: UUID
    name: str
    familiar: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Recovery:
    """An ensemble node on its way from the machine `origin`, which has the volumes with these ids."""

    node: str
    origin: str
    target: RecoveryTarget
    volumes: tuple[int, ...]
    stage: RecoveryStage
    fault: str = ""


def is_node_lease_expired(lost_at: datetime | None, now: datetime) -> bool:
    """Say whether a node of this site has been lost for longer than its lease."""
    return lost_at is not None and now - lost_at > timedelta(seconds=NUMBERS.part_lost_s)


def compute_recovery_retry_at(failed_at: datetime, failures: int) -> datetime:
    """Return when a recovery may begin again. A damaged backup fails each time, so the pause grows."""
    pause_s = compute_backoff_s(failures - 1, NUMBERS.recovery_again_s, NUMBERS.recovery_again_max_s)
    return failed_at + timedelta(seconds=pause_s)


def build_lost_volume_name(name: str, now: datetime, taken: Container[str]) -> str:
    """Return the name under which the volume of a lost machine is kept."""
    first = f"{name[:STEM_MAX]}-lost-{now.astimezone(UTC):%Y%m%d-%H%M}"
    names = (first if number == 1 else f"{first}-{number}" for number in count(1))
    return next(candidate for candidate in names if candidate not in taken)


def format_recovery_time(at: datetime) -> str:
    """Return a time as a sentence about a recovery has it."""
    return f"{at.astimezone(UTC):%Y-%m-%d %H:%M} UTC"


def describe_backup_age(saved_at: datetime | None, now: datetime) -> str:
    """Return how a sentence names a backup, with its age."""
    if saved_at is None:
        return "a backup that has been deleted since"
    return (
        f"its backup of {format_recovery_time(saved_at)}, "
        f"which is {format_time_span((now - saved_at).total_seconds())} old"
    )
