"""The rules of notices: their kinds, causes and thresholds, the addresses of channels, and what is sent there."""

import base64
import hashlib
import hmac
import json
import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import IntEnum, StrEnum, auto
from typing import Final
from urllib.parse import urlsplit

from capabilities.config.numbers import NUMBERS
from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.refusal import Reason, Refusal

# Every person has this capability. One who has lost it gets no notices.
RECIPIENT_CAPABILITY: Final = "/dms/notice/list"
# Operators and admins have this one.
OPERATOR_CAPABILITY: Final = "/dms/node/drain"


FIELD: Final = "SecretURL"
ADDRESS_MAX: Final = 2_000
SCHEME: Final = re.compile(r"[a-z0-9]{1,32}")
HOST: Final = re.compile(r"[a-z0-9_.:-]{1,253}")
WEB: Final = ("http", "https")
# Other options of Apprise read files of this machine (template, keyfile), or name another server (smtp).
PLAIN_OPTIONS: Final = frozenset(
    {
        "auth",
        "avatar",
        "format",
        "image",
        "mode",
        "overflow",
        "priority",
        "silent",
        "sound",
        "tags",
        "thread",
        "to",
    }
    | {"token", "topic"}
)

SECRET_PREFIX: Final = "whsec_"  # noqa: S105 - the specification's prefix
SECRET_BYTES: Final = 32
# The type of the letter that the test button sends.
TEST: Final = "test"

DISK_FULL_PERCENT: Final = 85
# The gap keeps a disk that swings around the mark from making a notice each time.
DISK_RESOLVED_PERCENT: Final = 80
CERTIFICATE_WARNING: Final = timedelta(days=14)
# Proxies renew a certificate when a third of its time is left, and some certificates last only hours.
CERTIFICATE_DIVISOR: Final = 6

# Sizes, times and ids differ from try to try, and so do the words of a program, which stand in parentheses.
VOLATILE_PARTS: Final = re.compile(r"\(.*\)|\b\d[\w.,:]*|\b[0-9a-f]{8,}\b")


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
    JOINED = "joined"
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
    Kind.JOINED: NoticeKindInfo("A site or computer has joined", "user-plus", Severity.INFO),
    Kind.AGREEMENT_ENDED: NoticeKindInfo(
        "The agreement with a site or a guest has ended", "world", Severity.WARNING, operators=True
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


@dataclass(frozen=True, slots=True)
class ChannelAddress:
    """A checked address. `shown` is the part that pages may show."""

    way: Way
    shown: str
    text: str = field(repr=False)


def _build_address_refusal(message: str, hint: str, status: int = 422) -> Refusal:
    reason = Reason("address", message, FIELD, hint=hint)
    return Refusal("invalid_address", message, status=status, hint=hint, reasons=(reason,))


def parse_channel_address(text: str, schemes: Collection[str] | None) -> ChannelAddress:
    """Return the address of a webhook or of a service of Apprise; raise Refusal if it is none, or not allowed.

    `schemes` are those of Apprise that the person may use. None allows all of them, with all options.
    """
    text = text.strip()
    if len(text) > ADDRESS_MAX:
        raise _build_address_refusal(f"the address has {len(text)} characters", f"use at most {ADDRESS_MAX}")
    scheme, separator, rest = text.partition("://")
    scheme = scheme.lower()
    if not separator or not SCHEME.fullmatch(scheme):
        raise _build_address_refusal(
            "the address does not begin with a scheme",
            "write https://.. for a webhook, or an address of Apprise such as ntfy://topic",
        )
    if not text.isprintable() or " " in text:
        raise _build_address_refusal(
            "the address contains a space or a control character", "give one address; write %20 for a space"
        )
    if scheme in WEB:
        return ChannelAddress(Way.WEBHOOK, f"{scheme}://{_parse_host(text)}", text)
    if schemes is not None:
        _require_allowed_scheme(scheme, rest, schemes)
    return ChannelAddress(Way.APPRISE, f"{scheme}://", text)


def _parse_host(text: str) -> str:
    if not text.isascii():
        raise _build_address_refusal(
            "the address has characters beyond ASCII", "write the host as xn--.., and the rest with %"
        )
    try:
        parts = urlsplit(text)
        valid = parts.port != 0 and HOST.fullmatch(parts.hostname or "")
    except ValueError:
        valid = None
    if not valid:
        raise _build_address_refusal(
            "the address has no valid host and port", "write it as in https://example.org:8443/hook"
        )
    return parts.netloc.rpartition("@")[2].lower()


def _require_allowed_scheme(scheme: str, rest: str, schemes: Collection[str]) -> None:
    if scheme not in schemes:
        allowed = (
            f"use {', '.join(f'{allowed_scheme}://' for allowed_scheme in schemes)} or a webhook"
            if schemes
            else "use a webhook"
        )
        raise _build_address_refusal(
            f"this site does not allow {scheme}:// for its members",
            f"{allowed}, or ask an administrator to allow it in Settings",
            403,
        )
    options = [part for part in re.split(r"[&;?]", rest.partition("?")[2]) if part]
    for number, option in enumerate(options, 1):
        if option.partition("=")[0].lower() not in PLAIN_OPTIONS:
            raise _build_address_refusal(
                f"option {number} of the address is only for administrators",
                f"members may use {', '.join(sorted(PLAIN_OPTIONS))}",
                403,
            )


def parse_scheme_list(text: str) -> list[str]:
    """Return the schemes in a list such as `ntfy, tgram://`."""
    return list(
        dict.fromkeys(scheme.removesuffix("://") for scheme in text.lower().replace(",", " ").split())
    )


def validate_scheme_list(text: str) -> str:
    """Return the list of schemes that members may use, in its usual form."""
    for scheme in parse_scheme_list(text):
        if scheme in WEB:
            raise Refusal(
                "invalid_settings", f"{scheme}:// is a webhook, which everybody may use", hint="leave it out"
            )
        if not SCHEME.fullmatch(scheme):
            raise Refusal(
                "invalid_settings", f"{scheme[:40]!r} is no scheme", hint="write them as in slack, tgram"
            )
    return ", ".join(parse_scheme_list(text))


@dataclass(frozen=True, slots=True)
class OutboundNotice:
    """The content of a delivery. `id` is the same for every try and every channel."""

    id: str
    kind: str
    title: str
    text: str
    url: str
    site: str
    to: str
    at: datetime
    trouble: bool

    @property
    def subject(self) -> str:
        """The title for people who hear from several sites."""
        return f"[{self.site}] {self.title}"

    @property
    def body(self) -> str:
        """The text with its link."""
        return "\n\n".join(part for part in (self.text or self.title, self.url) if part)

    def payload(self) -> bytes:
        """Return the body of a webhook."""
        data = {
            "id": self.id,
            "title": self.title,
            "text": self.text,
            "url": self.url,
            "site": self.site,
            "to": self.to,
        }
        return json.dumps({"type": self.kind, "timestamp": self.at.isoformat(), "data": data}).encode()


@dataclass(frozen=True, slots=True)
class DeliveryTarget:
    """Where a delivery goes: a mailbox or an address, and the secrets that sign a webhook."""

    address: str = field(repr=False)
    secrets: tuple[str, ...] = field(default=(), repr=False)


@dataclass(frozen=True, slots=True)
class DeliveryOutcome:
    """The outcome of one try, in words that hold no secret.

    `gone`: the receiver wants no more. `final`: it will never take this letter. `wait_s`: it asks for this pause.
    """

    taken: bool
    said: str
    gone: bool = False
    wait_s: float = 0.0
    final: bool = False


def format_signing_secret(randomness: bytes) -> str:
    """Return a signing secret in the form that the specification's libraries read."""
    return SECRET_PREFIX + base64.b64encode(randomness).decode()


def build_signed_webhook_headers(
    notice: OutboundNotice, secrets: Iterable[str], now: datetime
) -> dict[str, str]:
    """Return the headers of one try, with a signature by each secret."""
    stamp = str(int(now.timestamp()))
    content = f"{notice.id}.{stamp}.".encode() + notice.payload()
    keys = (base64.b64decode(secret.removeprefix(SECRET_PREFIX)) for secret in secrets)
    signatures = (base64.b64encode(hmac.digest(key, content, "sha256")).decode() for key in keys)
    return {
        "webhook-id": notice.id,
        "webhook-timestamp": stamp,
        "webhook-signature": " ".join(f"v1,{signature}" for signature in signatures),
    }


def compute_delivery_backoff_s(tries: int, retry_after_s: float = 0.0) -> float:
    """Return the pause after so many tries. It doubles each time, and a receiver may ask for a longer one."""
    pause_s = compute_backoff_s(tries - 1, NUMBERS.notice_retry_s)
    return min(max(pause_s, retry_after_s), NUMBERS.notice_retry_max_s)


def compute_disk_used_percent(used_bytes: int, free_bytes: int) -> int:
    """Return how full a disk is. As for `df`, blocks that are reserved for root are no room."""
    return used_bytes * 100 // (used_bytes + free_bytes) if used_bytes else 0


@dataclass(frozen=True, slots=True)
class CertificateValidity:
    """The time in which a certificate is valid."""

    begins_at: datetime
    ends_at: datetime

    def expires_soon(self, now: datetime) -> bool:
        """Say whether it should have been renewed by now."""
        lifetime = self.ends_at - self.begins_at
        return self.ends_at - now <= min(CERTIFICATE_WARNING, lifetime / CERTIFICATE_DIVISOR)


def fingerprint_errors(*errors: str) -> str:
    """Return a part of a notice's key that is the same for faults with the same causes."""
    causes = sorted({VOLATILE_PARTS.sub("", error) for error in errors})
    return hashlib.sha256("\n".join(causes).encode(errors="replace")).hexdigest()[:16]
