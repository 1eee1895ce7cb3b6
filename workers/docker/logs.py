"""Reads the log of a container from the engine: separated by stream, with times, live or from the beginning.

The engine's log driver `local` keeps bytes. Containers of release 0.1 use `json-file`, which keeps text and replaces a
byte that is not UTF-8 by U+FFFD.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import chain

from docker.errors import NotFound

from capabilities.config.numbers import NUMBERS
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.redraws import drop_overdrawn_pieces
from deployments.logs.rules.text import SECOND_NS, STREAM_NUMBERS, LogPiece, build_log_notice
from workers.docker.engine import Engine
from workers.docker.rules.documents import Container
from workers.docker.streams import iter_frame_batches, stream_response_batches
from workers.executors.base import Cause, ExecutorError

CHUNK_BYTES = 65_536
WIDEN = 4
WHOLE_SECONDS = 19  # 2026-01-31T12:00:00
TENTHS = WHOLE_SECONDS + 2
Entries = list[tuple[int, bytes]]
_STAMP = re.compile(rb"[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]{8,18}(?:Z|[+-][0-9:]{5}) ")


def read_engine_log(
    engine: Engine,
    container: str,
    query: LogQuery,
    stopped: Callable[[], bool],
    begins: datetime | None = None,
) -> Iterator[list[LogPiece]]:
    """Yield the log in pieces; with `follow` until the container ends or `stopped()` is true.

    Lines before `begins` belong to earlier attempts. ExecutorError `gone` when the container does not exist.
    """
    everything = query.tail is None and query.since is None and query.until is None and not query.follow
    if begins is not None:
        query = replace(query, since=max(begins, query.since or begins))
    wanted = resolve_stream_numbers(query)
    tail, skip = query.tail, 0
    if tail is not None and len(wanted) == 1:
        tail, skip = _widen_tail(engine, container, wanted, tail, query.since)
    params = _build_params(wanted, tail, query)
    source = _follow_entries if query.follow else _stream_entries
    times = TimestampParser()
    size = 0
    for entries in source(engine, container, params, stopped):
        if everything:
            size += sum(len(entry) for _, entry in entries)
        if skip:
            entries, skip = entries[skip:], max(skip - len(entries), 0)
        if entries:
            pieces = times.build_pieces(entries, per_line=query.timestamps)
            yield drop_overdrawn_pieces(pieces) if query.omit_redraws else pieces
    if stopped():
        return
    document = _require_container(engine, container)
    if everything and is_log_full(document, size):
        # `is_gap_notice` recognises such a notice by the words " not kept: ".
        yield [build_log_notice("perhaps older lines not kept: the engine's log is full")]


def is_log_full(document: Container, size: int) -> bool:
    """Say whether `size` bytes fill the files that the engine keeps for a log, so that older lines may be deleted.

    None is deleted yet when the engine is filling the last file for the first time.
    """
    config = ((document.get("HostConfig") or {}).get("LogConfig") or {}).get("Config") or {}
    max_size, files = str(config.get("max-size", "")), str(config.get("max-file", ""))
    return max_size.isdecimal() and files.isdecimal() and size >= int(max_size) * (int(files) - 1) > 0


def resolve_stream_numbers(query: LogQuery) -> tuple[int, ...]:
    """Return the numbers of the requested streams. ExecutorError for a stream that does not exist."""
    if query.stream not in STREAM_NUMBERS:
        raise ExecutorError(
            Cause.START_FAILED, f"stream {query.stream!r} is not one of {', '.join(STREAM_NUMBERS)}"
        )
    return STREAM_NUMBERS[query.stream]


def _require_container(engine: Engine, container: str) -> Container:
    """Return the container's document. ExecutorError `gone` when its removal may have cut off the log."""
    document: Container = {"State": {"Dead": True}}
    with engine.translate_errors("looking for the container", Cause.ENGINE_UNREACHABLE), suppress(NotFound):
        document = engine.client().inspect_container(container)
    state = document["State"]
    if state.get("Dead") or state.get("Status") in ("removing", "dead"):
        raise ExecutorError(Cause.GONE, "the container is gone, and its log with it")
    return document


def _build_params(wanted: tuple[int, ...], tail: int | None, query: LogQuery) -> dict[str, str]:
    params = {
        "stdout": str(int(1 in wanted)),
        "stderr": str(int(2 in wanted)),
        "follow": str(int(query.follow)),
        "tail": "all" if tail is None else str(max(tail, 0)),
        "timestamps": "1",
    }
    for name, at_ns in (("since", query.since_ns), ("until", query.until_ns)):
        if at_ns is not None:
            params[name] = f"{at_ns // SECOND_NS}.{at_ns % SECOND_NS:09d}"
    return params


def _widen_tail(
    engine: Engine, container: str, wanted: tuple[int, ...], tail: int, since: datetime | None
) -> tuple[int | None, int]:
    """Return how many last lines of both streams contain `tail` lines of the wanted stream, and the frames to skip.

    The engine counts the tail over both streams, and drops the unwanted stream only afterwards. For Docker each frame
    is a line. Podman sends a frame for each piece in which a line was written.
    """
    requested_tail: int | None = tail
    while requested_tail:
        params = _build_params((1, 2), requested_tail, LogQuery(since=since))
        frames = [
            (number, not engine.traits.podman or entry.endswith(b"\n"))
            for batch in _stream_entries(engine, container, params, _never)
            for number, entry in batch
        ]
        line_ends = [ends_line for number, ends_line in frames if number in wanted]
        line_starts = [index for index in range(len(line_ends)) if index == 0 or line_ends[index - 1]]
        if len(line_starts) >= tail:
            return requested_tail, line_starts[-tail]
        if len(frames) < requested_tail:
            break
        requested_tail *= WIDEN
    return requested_tail, 0


def _never() -> bool:
    return False


@dataclass(slots=True)
class TimestampParser:
    """Reads the engine's times, and parses each second only once."""

    second: bytes = b""
    at_ns: int = 0

    def build_pieces(self, entries: Entries, *, per_line: bool) -> list[LogPiece]:
        """Turn entries that begin with their time into pieces.

        With `per_line` each line becomes a piece, else all lines of a tenth of a second.
        """
        pieces: list[LogPiece] = []
        lines: list[bytes] = []
        stream, tenth, at_ns = 0, b"", 0
        for number, entry in entries:
            stamp, _, payload = entry.partition(b" ")
            if per_line or number != stream or stamp[:TENTHS] != tenth:
                if lines:
                    pieces.append((at_ns, stream, b"".join(lines)))
                    lines = []
                stream, tenth, at_ns = number, stamp[:TENTHS], self.parse_timestamp(stamp)
            lines.append(payload)
        pieces.append((at_ns, stream, b"".join(lines)))
        return pieces

    def parse_timestamp(self, stamp: bytes) -> int:
        """Return an RFC 3339 time as nanoseconds since the epoch, or 0 when `stamp` is no such time."""
        try:
            if stamp[:WHOLE_SECONDS] != self.second or not stamp.endswith(b"Z"):
                moment = datetime.fromisoformat(stamp.decode())
                moment = moment if moment.tzinfo else moment.replace(tzinfo=UTC)
                self.at_ns = int(moment.replace(microsecond=0).timestamp()) * SECOND_NS
                self.second = stamp[:WHOLE_SECONDS]
            fraction = stamp[WHOLE_SECONDS + 1 :].partition(b"Z")[0].partition(b"+")[0]
            return self.at_ns + int(fraction[:9].ljust(9, b"0") or b"0")
        except ValueError:
            return 0


def _follow_entries(
    engine: Engine, container: str, params: dict[str, str], stopped: Callable[[], bool]
) -> Iterator[Entries]:
    """Follow the log, then read what the engine left out.

    A busy engine ends the stream when the container ends, before it has sent the whole log. Each entry therefore comes
    with its time, and after the end the entries since the last time are read again.
    """
    last, seen = b"", 0
    for entries in _stream_entries(engine, container, params, stopped):
        before, last = last, _get_timestamp(entries[-1])
        same = next(
            (n for n, entry in enumerate(reversed(entries)) if _get_timestamp(entry) != last), len(entries)
        )
        seen = same + (seen if same == len(entries) and before == last else 0)
        yield entries
    if not stopped():
        yield from _read_missed_entries(engine, container, params, stopped, last, seen)


def _get_timestamp(entry: tuple[int, bytes]) -> bytes:
    return entry[1][: entry[1].find(b" ")]


def _read_missed_entries(
    engine: Engine,
    container: str,
    params: dict[str, str],
    stopped: Callable[[], bool],
    last: bytes,
    seen: int,
) -> Iterator[Entries]:
    rest = params | {"follow": "0"}
    if last:
        rest |= {"tail": "all", "since": _format_unix_time(last)}
    for entries in _stream_entries(engine, container, rest, stopped):
        left: Entries = []
        for number, entry in entries:
            stamp = entry[: entry.find(b" ")]
            if stamp < last:
                continue
            if stamp == last and seen:
                seen -= 1
                continue
            left.append((number, entry))
        if left:
            yield left


def _format_unix_time(stamp: bytes) -> str:
    """Return the engine's RFC 3339 time (nanoseconds, UTC) as seconds and nanoseconds since the epoch."""
    whole, _, fraction = stamp.decode().rstrip("Z").partition(".")
    moment = datetime.fromisoformat(whole).replace(tzinfo=UTC)
    return f"{int(moment.timestamp())}.{fraction or 0}"


def parse_log_entries(chunks: Iterable[bytes]) -> Iterator[Entries]:
    """Yield the entries of a log with times. The log of a terminal has no frames, so it begins with a time."""
    rest = filter(None, chunks)
    first = next(rest, b"")
    yield from (_parse_tty_entries if first[:1].isdigit() else iter_frame_batches)(chain([first], rest))


def _parse_tty_entries(chunks: Iterable[bytes]) -> Iterator[Entries]:
    """Yield the lines of a terminal as stdout. Each part of a long line begins a chunk, and has a time of its own."""
    partial_line = b""
    for chunk in chunks:
        complete_lines = [partial_line] if partial_line and _STAMP.match(chunk) else []
        *lines, partial_line = (chunk if complete_lines else partial_line + chunk).split(b"\n")
        if complete_lines := [*complete_lines, *(line + b"\n" for line in lines)]:
            yield [(1, line) for line in complete_lines]
    if partial_line:
        yield [(1, partial_line)]


def _stream_entries(
    engine: Engine, container: str, params: dict[str, str], stopped: Callable[[], bool]
) -> Iterator[Entries]:
    with engine.translate_errors("reading the log"):
        try:
            response = engine.open_stream(
                "GET",
                f"/containers/{container}/logs",
                params=params,
                read_timeout_s=None if params["follow"] == "1" else NUMBERS.docker_timeout_s,
            )
        except NotFound as error:
            raise ExecutorError(Cause.GONE, "the container is gone, and its log with it") from error
        # Each line of the log is a chunk of the response.
        for arrived in stream_response_batches(
            response, parse_log_entries(response.iter_content(CHUNK_BYTES)), stopped
        ):
            yield [entry for entries in arrived for entry in entries]
