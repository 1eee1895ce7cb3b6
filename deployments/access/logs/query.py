"""The parameters of a log request: streams, time range, search and length."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.times import parse_time_or_span

STREAMS = ("both", "stdout", "stderr")
PREVIOUS = -1
SEARCH_MAX = 200
CONTEXT_MAX = 50
TRUE, FALSE = frozenset({"1", "true", "yes"}), frozenset({"", "0", "false", "no"})


@dataclass(frozen=True, slots=True, kw_only=True)
class LogQuery:
    """A request for a part of a log.

    `attempt` is 0 for the newest attempt, -1 for the one before it, or its number. `tail` counts lines of the log, and
    `search` then selects from these. `context` is the number of lines around each match. With `whole`, a follower gets
    the complete log even if it reads more slowly than the log grows. With `exact`, the log has the secrets that the
    workload has printed.
    """

    stream: str = "both"
    tail: int | None = None
    follow: bool = False
    since: datetime | None = None
    until: datetime | None = None
    search: str = ""
    ignore_case: bool = False
    context: int = 0
    timestamps: bool = False
    attempt: int = 0
    whole: bool = False
    exact: bool = False

    @property
    def since_ns(self) -> int | None:
        """The start of the requested time, in nanoseconds since the epoch."""
        return None if self.since is None else nanoseconds(self.since)

    @property
    def until_ns(self) -> int | None:
        """The end of the requested time, in nanoseconds since the epoch."""
        return None if self.until is None else nanoseconds(self.until)


@dataclass(frozen=True, slots=True)
class Download:
    """The form of the response: text, a file, a compressed file, or the frames of `rules.frames`."""

    as_file: bool = False
    gzip: bool = False
    frames: bool = False


def nanoseconds(moment: datetime) -> int:
    """Return the moment in nanoseconds since the epoch, exactly."""
    whole = int(moment.replace(microsecond=0).timestamp())
    return whole * 1_000_000_000 + moment.microsecond * 1_000


def from_params(params: Mapping[str, str], now: datetime) -> LogQuery:
    """Return the query that URL parameters describe. Raises Refusal, which lists all invalid parameters."""
    reading = _Reading(params, now)
    query = LogQuery(
        stream=reading.stream(),
        tail=reading.number("tail", most=10**9),
        follow=reading.flag("follow"),
        since=reading.point("since"),
        until=reading.point("until"),
        search=params.get("search", "")[: SEARCH_MAX + 1],
        ignore_case=reading.flag("ignore_case"),
        context=reading.number("context", most=CONTEXT_MAX) or 0,
        timestamps=reading.flag("timestamps"),
        attempt=reading.attempt(),
        exact=reading.flag("exact"),
    )
    if len(query.search) > SEARCH_MAX:
        reading.wrong(
            "length", "search", f"search: longer than {SEARCH_MAX} characters", "search for a shorter text"
        )
    reading.refuse()
    return query


def download(params: Mapping[str, str]) -> Download:
    """Return the form of the response that URL parameters ask for. Raises Refusal."""
    reading = _Reading(params, datetime.now(UTC))
    found = Download(reading.flag("download"), reading.flag("gzip"), reading.flag("frames"))
    if found.frames and found.gzip:
        reading.wrong("choice", "frames", "frames: not possible together with gzip", "omit one of them")
    reading.refuse()
    return found


class _Reading:
    """Reads parameters, and collects a reason for each invalid one."""

    def __init__(self, params: Mapping[str, str], now: datetime) -> None:
        self.params, self.now = params, now
        self.reasons: list[Reason] = []

    def wrong(self, check: str, name: str, message: str, hint: str) -> None:
        self.reasons.append(Reason(check, message, name, hint=hint))

    def refuse(self) -> None:
        if self.reasons:
            text = "; ".join(reason.message for reason in self.reasons)
            raise Refusal("invalid_request", text, reasons=tuple(self.reasons))

    def stream(self) -> str:
        found = self.params.get("stream", "") or "both"
        if found not in STREAMS:
            self.wrong("choice", "stream", "stream: unknown", " or ".join(STREAMS))
        return found

    def number(self, name: str, *, most: int) -> int | None:
        text = self.params.get(name, "")
        found = int(text) if text.isascii() and text.isdigit() and len(text) < 10 else None
        if text and (found is None or found > most):
            self.wrong("number", name, f"{name}: not a number of lines", f"{name}=10, at most {most}")
        return found

    def flag(self, name: str) -> bool:
        word = self.params.get(name, "").lower()
        if word not in TRUE | FALSE:
            self.wrong("boolean", name, f"{name}: neither true nor false", f"{name}=true")
        return word in TRUE

    def point(self, name: str) -> datetime | None:
        text = self.params.get(name, "")
        if not text:
            return None
        try:
            return parse_time_or_span(name, text, self.now)
        except Refusal as refusal:
            self.wrong("time", name, refusal.detail, refusal.hint)
            return None

    def attempt(self) -> int:
        text = self.params.get("attempt", "")
        if text in ("", "newest"):
            return 0
        if text in ("previous", str(PREVIOUS)):
            return PREVIOUS
        if text.isascii() and text.isdigit() and 0 < len(text) < 10:
            return int(text)
        self.wrong(
            "number", "attempt", "attempt: not the number of an attempt", "attempt=2, or attempt=previous"
        )
        return 0
