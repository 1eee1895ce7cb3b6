"""A provider's report on one instance. It comes from another site, so reading it bounds every member."""

from collections.abc import Mapping
from dataclasses import dataclass, fields
from datetime import UTC, datetime
from typing import Any, Final, TypedDict

from capabilities.rules.statements import PlainText, Statement
from deployments.jobs.rules.progress import ProgressBar, dump_progress_bar, load_progress_bar
from deployments.rules.events import TEXT_MAX
from deployments.rules.node_notices import NoticeDocument, parse_notice_documents
from deployments.rules.pins import PinsDocument, dump_pins, load_pins
from deployments.rules.progress import ProgressKind
from deployments.rules.received_statements import load_received_statement
from deployments.rules.states import ALLOCATION_TERMINAL, AllocationStatus, Interruption
from deployments.scripts.pins import Pins

MAX_LENGTHS: Final = {
    "reason": 40,
    "progress": 120,
    "execution_id": 80,
    "priv_addr": 64,
    "exposed": 200,
    "health": 9,
    "gap": 120,
    "must_leave": 160,
}
COUNT_MAX: Final = 2**31 - 1
# Attempts are counted on, also by other sites, so they stay far below what a column holds.
ATTEMPTS_MAX: Final = 2**30 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedState:
    """The facts of an instance, under the attribute names of `Allocation`."""

    status: str = ""
    reason: str = ""
    detail: str = ""
    had_oom_kill: bool | None = None
    progress: str = ""
    progress_kind: str | None = None
    health: str = ""
    health_detail: str = ""
    execution_id: str = ""
    priv_addr: str = ""
    exposed: str = ""
    warnings: str = ""
    timeline_lines: str = ""
    timeline_statements: list[NoticeDocument] | None = None
    image: str = ""
    leave_reason: str = ""
    attempt: int = 0
    health_failures: int = 0
    early_ends: int = 0
    exit_code: int | None = None
    prepared_at: datetime | None = None
    started_at: datetime | None = None
    ended_at: datetime | None = None
    health_checked_at: datetime | None = None
    up_at: datetime | None = None

    @property
    def ended(self) -> bool:
        """Whether it has ended."""
        return self.status in ALLOCATION_TERMINAL

    def to_columns(self) -> dict[str, object]:
        """Return the values by name."""
        return {name: getattr(self, name) for name in COLUMNS}


COLUMNS: Final = tuple(field.name for field in fields(ObservedState))
# The released names under which other sites send and expect these attributes.
WIRE_NAMES: Final = {
    "warnings": "notes",
    "timeline_lines": "notices",
    "timeline_statements": "notice_statements",
    "leave_reason": "must_leave",
}
TIMES: Final = tuple(name for name in COLUMNS if name.endswith("_at"))


class InstanceDocument(TypedDict, total=False):
    """A `RemoteInstanceReport` as JSON. A time that has not come is an empty text."""

    name: str
    node: str
    node_lost: bool
    status: str
    reason: str
    detail: str
    had_oom_kill: bool | None
    progress: str
    progress_kind: str | None
    health: str
    health_detail: str
    execution_id: str
    priv_addr: str
    exposed: str
    notes: str
    notices: str
    notice_statements: list[NoticeDocument]
    image: str
    must_leave: str
    attempt: int
    health_failures: int
    early_ends: int
    exit_code: int | None
    prepared_at: str
    started_at: str
    ended_at: str
    health_checked_at: str
    up_at: str
    round: int
    wanted: bool
    given_back: str
    stop_reason_code: str
    stop_reason_fields: dict[str, Any]
    paused: bool
    interruption: str
    ports: list[int]
    ports_closed: bool
    host: str
    in_way: list[str]
    gap: str
    progress_bar: ProgressBar
    pins: PinsDocument


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteInstanceReport:
    """An instance and its facts."""

    name: str
    node: str
    round: int
    observed: ObservedState
    node_lost: bool = False
    wanted: bool = False  # the provider has no wish to stop it
    given_back: str = ""  # why the provider has retired or paused it
    stop_reason: Statement | None = None  # why the provider has stopped it
    paused: bool = False  # it may start again in its container
    interruption: Interruption | None = None
    ports: tuple[int, ...] = ()
    ports_closed: bool = False  # they listen only on the provider's loopback address
    host: str = ""
    blocked_by: tuple[str, ...] = ()  # the allocations whose outdated instances have to end before it starts
    blocked_reason: str = ""
    progress_bar: ProgressBar | None = None
    pins: Pins | None = None

    @classmethod
    def parse(cls, body: Mapping[str, object]) -> RemoteInstanceReport:
        """Return the report of a JSON object. A member that makes no sense counts as empty."""

        def read_text(name: str) -> str:
            return str(body.get(name) or "").replace("\x00", "")[: MAX_LENGTHS.get(name, TEXT_MAX)]

        code, ports, blocked_by = body.get("exit_code"), body.get("ports"), body.get("in_way")
        had_oom_kill = body.get("had_oom_kill")
        observed = ObservedState(
            status=read_text("status") if read_text("status") in tuple(AllocationStatus) else "",
            reason=read_text("reason"),
            detail=read_text("detail"),
            had_oom_kill=had_oom_kill if isinstance(had_oom_kill, bool) else None,
            progress=read_text("progress"),
            progress_kind=next((kind for kind in ProgressKind if kind == body.get("progress_kind")), None),
            health=read_text("health"),
            health_detail=read_text("health_detail"),
            execution_id=read_text("execution_id"),
            priv_addr=read_text("priv_addr"),
            exposed=read_text("exposed"),
            warnings=read_text("notes"),
            timeline_lines=read_text("notices"),
            timeline_statements=parse_notice_documents(body.get("notice_statements")),
            image=read_text("image"),
            leave_reason=read_text("must_leave"),
            attempt=min(_parse_count(body.get("attempt")), ATTEMPTS_MAX),
            health_failures=_parse_count(body.get("health_failures")),
            early_ends=_parse_count(body.get("early_ends")),
            exit_code=int(code) if isinstance(code, int) and abs(code) <= COUNT_MAX else None,
            prepared_at=_parse_time(read_text("prepared_at")),
            started_at=_parse_time(read_text("started_at")),
            ended_at=_parse_time(read_text("ended_at")),
            health_checked_at=_parse_time(read_text("health_checked_at")),
            up_at=_parse_time(read_text("up_at")),
        )
        return cls(
            name=read_text("name"),
            node=read_text("node"),
            round=_parse_count(body.get("round")),
            observed=observed,
            node_lost=body.get("node_lost") is True,
            wanted=body.get("wanted") is True,
            given_back=read_text("given_back"),
            stop_reason=_parse_stop_reason(body),
            paused=body.get("paused") is True,
            interruption=next((kind for kind in Interruption if kind == body.get("interruption")), None),
            ports=tuple(map(_parse_count, ports)) if isinstance(ports, list) else (),
            ports_closed=body.get("ports_closed") is True,
            host=read_text("host")[:255],
            blocked_by=tuple(name for name in blocked_by if isinstance(name, str))
            if isinstance(blocked_by, list)
            else (),
            blocked_reason=read_text("gap"),
            progress_bar=load_progress_bar(body.get("progress_bar")),
            pins=load_pins(body.get("pins")),
        )

    def document(self) -> dict[str, object]:
        """Return the JSON object."""
        body = {
            "name": self.name,
            "node": self.node,
            "node_lost": self.node_lost,
            "round": self.round,
            "wanted": self.wanted,
            "given_back": self.given_back,
            "ports": list(self.ports),
            "host": self.host,
            "in_way": list(self.blocked_by),
            "gap": self.blocked_reason,
        } | {WIRE_NAMES.get(name, name): value for name, value in self.observed.to_columns().items()}
        body |= {name: at.isoformat() if (at := getattr(self.observed, name)) else "" for name in TIMES}
        if self.observed.timeline_statements is None:
            del body["notice_statements"]
        if self.stop_reason:
            body |= {
                "stop_reason_code": self.stop_reason.code,
                "stop_reason_fields": self.stop_reason.dump()["fields"],
            }
        if self.progress_bar:
            body["progress_bar"] = dump_progress_bar(self.progress_bar)
        if self.pins:
            body["pins"] = dump_pins(self.pins)
        if self.paused:
            body["paused"] = True
        if self.ports_closed:
            body["ports_closed"] = True
        if self.interruption:
            body["interruption"] = self.interruption.value
        return body


def _parse_stop_reason(body: Mapping[str, object]) -> Statement | None:
    """Return the reason of a stop if its code is known. Otherwise only the texts of the report count."""
    reason = load_received_statement(body.get("stop_reason_code"), body.get("stop_reason_fields"), "")
    return None if isinstance(reason, PlainText) else reason


def _parse_count(value: object) -> int:
    return min(max(0, int(value)), COUNT_MAX) if isinstance(value, int) else 0


def _parse_time(text: str) -> datetime | None:
    try:
        moment = datetime.fromisoformat(text) if text else None
        return moment.astimezone(UTC) if moment and moment.tzinfo else None
    except ValueError, OverflowError:
        return None
