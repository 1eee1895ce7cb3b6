"""The kinds of notices, and where each goes until a person chooses."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

# Every person has this capability. One who has lost it gets no notices.
LISTENS: Final = "/dms/notice/list"
# Operators and admins have this one.
OPERATES: Final = "/dms/node/drain"


class Kind(StrEnum):
    """The event that a notice tells of. Webhooks and the command line use the values."""

    ENDED = "ended"
    FAILED = "failed"
    RESTARTING = "restarting"
    WENT_BACK = "went_back"
    LEFT_QUEUE = "left_queue"
    NEARLY_USED = "nearly_used"
    MUST_MOVE = "must_move"
    SHARED = "shared"
    BUDGET = "budget"
    NODE_LOST = "node_lost"
    NEW_LEADER = "new_leader"
    SITE_LOST = "site_lost"
    BACK_ONLINE = "back_online"
    SITE_LATE = "site_late"
    DISK_FULL = "disk_full"
    GPU_FAULTY = "gpu_faulty"
    FIREWALL_DOWN = "firewall_down"
    BACKUP_FAILED = "backup_failed"
    EXPIRING = "expiring"
    CONTRACT = "contract"
    STATEMENT = "statement"


class Way(StrEnum):
    """How a channel reaches its person. Everybody has one bell and one mail channel."""

    BELL = "bell"
    MAIL = "mail"
    APPRISE = "apprise"
    WEBHOOK = "webhook"


@dataclass(frozen=True, slots=True)
class About:
    """How pages show a kind. `operators`: it concerns the site, and not a person's work."""

    label: str
    icon: str
    colour: str
    operators: bool = False

    @property
    def trouble(self) -> bool:
        """Whether somebody may have to act."""
        return self.colour in ("orange", "red")


ABOUT: Final[Mapping[Kind, About]] = {
    Kind.ENDED: About("Work has ended", "circle-check", "green"),
    Kind.FAILED: About("Work has failed", "circle-x", "red"),
    Kind.RESTARTING: About("A service keeps restarting", "refresh", "orange"),
    Kind.WENT_BACK: About("A change went back to an earlier version", "history", "orange"),
    Kind.LEFT_QUEUE: About("Work has left the queue", "player-play", "blue"),
    Kind.NEARLY_USED: About("Time or quota is nearly used", "clock", "orange"),
    Kind.MUST_MOVE: About("Work has to move", "arrows-exchange", "orange"),
    Kind.SHARED: About("Something is shared with you", "user-plus", "blue"),
    Kind.BUDGET: About("A budget is nearly or wholly spent", "coins", "orange"),
    Kind.NODE_LOST: About("A machine is offline", "server-2", "orange"),
    Kind.NEW_LEADER: About("Another host leads the site", "arrows-exchange", "orange", operators=True),
    Kind.SITE_LOST: About("A site is offline", "world", "orange"),
    Kind.BACK_ONLINE: About("A machine or site is back", "circle-check", "green"),
    Kind.SITE_LATE: About("This site is late", "clock", "orange", operators=True),
    Kind.DISK_FULL: About("A disk is nearly full", "database", "orange", operators=True),
    Kind.GPU_FAULTY: About("A GPU is faulty", "cpu", "red", operators=True),
    Kind.FIREWALL_DOWN: About("A firewall is down", "shield-lock", "red", operators=True),
    Kind.BACKUP_FAILED: About("A backup or its proof has failed", "archive", "red", operators=True),
    Kind.EXPIRING: About("A certificate or grant is about to end", "certificate", "orange", operators=True),
    Kind.CONTRACT: About(
        "A site proposes, accepts or ends a contract", "certificate", "orange", operators=True
    ),
    Kind.STATEMENT: About("A statement is signed, or marked as paid", "coins", "orange", operators=True),
}


def wanted(way: Way, choices: Mapping[str, bool], kind: Kind) -> bool:
    """Say whether a channel takes a kind. Nobody has asked for mail, so it begins with trouble and ends of work."""
    return choices.get(kind, way != Way.MAIL or ABOUT[kind].trouble or kind == Kind.ENDED)
