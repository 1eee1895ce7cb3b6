"""The kinds of notices, and where each goes until a person chooses."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum, StrEnum, auto
from typing import Final

# Every person has this capability. One who has lost it gets no notices.
RECIPIENT_CAPABILITY: Final = "/dms/notice/list"
# Operators and admins have this one.
OPERATOR_CAPABILITY: Final = "/dms/node/drain"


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
    AGREEMENT_ENDED = "agreement_ended"
    CONTRACT = "contract"
    STATEMENT = "statement"


class Way(StrEnum):
    """How a channel reaches its person. Everybody has one bell and one mail channel."""

    BELL = "bell"
    MAIL = "mail"
    APPRISE = "apprise"
    WEBHOOK = "webhook"


class Severity(IntEnum):
    """How much attention a kind of notice needs."""

    INFO = auto()
    SUCCESS = auto()
    WARNING = auto()
    ERROR = auto()


SEVERITY_COLOURS: Final = {
    Severity.INFO: "blue",
    Severity.SUCCESS: "green",
    Severity.WARNING: "orange",
    Severity.ERROR: "red",
}


@dataclass(frozen=True, slots=True)
class NoticeKindInfo:
    """How pages show a kind. `operators`: it concerns the site, and not a person's work."""

    label: str
    icon: str
    severity: Severity
    operators: bool = False

    @property
    def colour(self) -> str:
        """The colour of its icon."""
        return SEVERITY_COLOURS[self.severity]

    @property
    def needs_attention(self) -> bool:
        """Whether somebody may have to act."""
        return self.severity >= Severity.WARNING


NOTICE_KIND_INFO: Final[Mapping[Kind, NoticeKindInfo]] = {
    Kind.ENDED: NoticeKindInfo("Work has ended", "circle-check", Severity.SUCCESS),
    Kind.FAILED: NoticeKindInfo("Work has failed", "circle-x", Severity.ERROR),
    Kind.RESTARTING: NoticeKindInfo("A service keeps restarting", "refresh", Severity.WARNING),
    Kind.WENT_BACK: NoticeKindInfo("A change went back to an earlier version", "history", Severity.WARNING),
    Kind.LEFT_QUEUE: NoticeKindInfo("Work has left the queue", "player-play", Severity.INFO),
    Kind.NEARLY_USED: NoticeKindInfo("Time or quota is nearly used", "clock", Severity.WARNING),
    Kind.MUST_MOVE: NoticeKindInfo("Work has to move", "arrows-exchange", Severity.WARNING),
    Kind.SHARED: NoticeKindInfo("Something is shared with you", "user-plus", Severity.INFO),
    Kind.BUDGET: NoticeKindInfo("A budget is nearly or wholly spent", "coins", Severity.WARNING),
    Kind.NODE_LOST: NoticeKindInfo("A machine is offline", "server-2", Severity.WARNING),
    Kind.NEW_LEADER: NoticeKindInfo(
        "Another host leads the site", "arrows-exchange", Severity.WARNING, operators=True
    ),
    Kind.SITE_LOST: NoticeKindInfo("A site is offline or unreachable", "world", Severity.WARNING),
    Kind.BACK_ONLINE: NoticeKindInfo("A machine or site is back", "circle-check", Severity.SUCCESS),
    Kind.SITE_LATE: NoticeKindInfo("This site is late", "clock", Severity.WARNING, operators=True),
    Kind.DISK_FULL: NoticeKindInfo("A disk is nearly full", "database", Severity.WARNING, operators=True),
    Kind.GPU_FAULTY: NoticeKindInfo("A GPU is faulty", "cpu", Severity.ERROR, operators=True),
    Kind.FIREWALL_DOWN: NoticeKindInfo("A firewall is down", "shield-lock", Severity.ERROR, operators=True),
    Kind.BACKUP_FAILED: NoticeKindInfo(
        "A backup or its restore test has failed", "archive", Severity.ERROR, operators=True
    ),
    Kind.EXPIRING: NoticeKindInfo(
        "A certificate or grant is about to end", "certificate", Severity.WARNING, operators=True
    ),
    Kind.AGREEMENT_ENDED: NoticeKindInfo(
        "A site has ended its agreement", "world", Severity.WARNING, operators=True
    ),
    Kind.CONTRACT: NoticeKindInfo(
        "A site proposes, accepts or ends a contract", "certificate", Severity.WARNING, operators=True
    ),
    Kind.STATEMENT: NoticeKindInfo(
        "A statement is signed, or marked as paid", "coins", Severity.WARNING, operators=True
    ),
}


def is_kind_enabled(transport: Way, choices: Mapping[str, bool], kind: Kind) -> bool:
    """Say whether a channel takes a kind. Nobody has asked for mail, so it begins with trouble and ends of work."""
    is_worth_a_mail = NOTICE_KIND_INFO[kind].needs_attention or kind == Kind.ENDED
    return choices.get(kind, transport != Way.MAIL or is_worth_a_mail)
