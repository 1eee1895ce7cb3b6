"""The parameters of a log request: streams, time range, search and length."""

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

    `omit_redraws` leaves out most states of a progress bar that a terminal would have overwritten. A bar then counts as
    one line, and `tail` is approximate. `last_bytes` reads only the end of each log file, whatever `tail` says.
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
    omit_redraws: bool = False
    last_bytes: int | None = None

    @property
    def is_attached(self) -> bool:
        """Whether one stream is followed byte by byte, as `run` does to pass it on to a file or a pipe."""
        return self.follow and self.whole and self.stream != "both" and not self.omit_redraws

    @property
    def since_ns(self) -> int | None:
        """The start of the requested time, in nanoseconds since the epoch."""
        return None if self.since is None else to_epoch_ns(self.since)

    @property
    def until_ns(self) -> int | None:
        """The end of the requested time, in nanoseconds since the epoch."""
        return None if self.until is None else to_epoch_ns(self.until)


@dataclass(frozen=True, slots=True)
class LogResponseFormat:
    """The form of the response: text, a file, a compressed file, or the frames of `rules.frames`."""

    as_file: bool = False
    gzip: bool = False
    frames: bool = False


def to_epoch_ns(moment: datetime) -> int:
    """Return the moment in nanoseconds since the epoch, exactly."""
    whole = int(moment.replace(microsecond=0).timestamp())
    return whole * 1_000_000_000 + moment.microsecond * 1_000


def parse_log_query(params: Mapping[str, str], now: datetime) -> LogQuery:
    """Return the query that URL parameters describe. Raises Refusal, which lists all invalid parameters."""
    parser = _ParamParser(params, now)
    query = LogQuery(
        stream=parser.parse_stream(),
        tail=parser.parse_number("tail", maximum=10**9),
        follow=parser.parse_flag("follow"),
        since=parser.parse_time("since"),
        until=parser.parse_time("until"),
        search=params.get("search", "")[: SEARCH_MAX + 1],
        ignore_case=parser.parse_flag("ignore_case"),
        context=parser.parse_number("context", maximum=CONTEXT_MAX) or 0,
        timestamps=parser.parse_flag("timestamps"),
        attempt=parser.parse_attempt(),
        exact=parser.parse_flag("exact"),
        omit_redraws=parser.parse_flag("omit_redraws"),
    )
    if len(query.search) > SEARCH_MAX:
        parser.add_error(
            "length", "search", f"search: longer than {SEARCH_MAX} characters", "search for a shorter text"
        )
    parser.raise_if_invalid()
    return query


def parse_log_format(params: Mapping[str, str]) -> LogResponseFormat:
    """Return the form of the response that URL parameters ask for. Raises Refusal."""
    parser = _ParamParser(params, datetime.now(UTC))
    response_format = LogResponseFormat(
        parser.parse_flag("download"), parser.parse_flag("gzip"), parser.parse_flag("frames")
    )
    if response_format.frames and response_format.gzip:
        parser.add_error("choice", "frames", "frames: not possible together with gzip", "omit one of them")
    parser.raise_if_invalid()
    return response_format


class _ParamParser:
    """Reads parameters, and collects a reason for each invalid one."""

    def __init__(self, params: Mapping[str, str], now: datetime) -> None:
        self.params, self.now = params, now
        self.reasons: list[Reason] = []

    def add_error(self, check: str, name: str, message: str, hint: str) -> None:
        self.reasons.append(Reason(check, message, name, hint=hint))

    def raise_if_invalid(self) -> None:
        if self.reasons:
            text = "; ".join(reason.message for reason in self.reasons)
            raise Refusal("invalid_request", text, reasons=tuple(self.reasons))

    def parse_stream(self) -> str:
        stream = self.params.get("stream", "") or "both"
        if stream not in STREAMS:
            self.add_error("choice", "stream", "stream: unknown", " or ".join(STREAMS))
        return stream

    def parse_number(self, name: str, *, maximum: int) -> int | None:
        text = self.params.get(name, "")
        number = int(text) if text.isascii() and text.isdigit() and len(text) < 10 else None
        if text and (number is None or number > maximum):
            self.add_error("number", name, f"{name}: not a number of lines", f"{name}=10, at most {maximum}")
        return number

    def parse_flag(self, name: str) -> bool:
        word = self.params.get(name, "").lower()
        if word not in TRUE | FALSE:
            self.add_error("boolean", name, f"{name}: neither true nor false", f"{name}=true")
        return word in TRUE

    def parse_time(self, name: str) -> datetime | None:
        text = self.params.get(name, "")
        if not text:
            return None
        try:
            return parse_time_or_span(name, text, self.now)
        except Refusal as refusal:
            self.add_error("time", name, refusal.detail, refusal.hint)
            return None

    def parse_attempt(self) -> int:
        text = self.params.get("attempt", "")
        if text in ("", "newest"):
            return 0
        if text in ("previous", str(PREVIOUS)):
            return PREVIOUS
        if text.isascii() and text.isdigit() and 0 < len(text) < 10:
            return int(text)
        self.add_error(
            "number", "attempt", "attempt: not the number of an attempt", "attempt=2, or attempt=previous"
        )
        return 0
