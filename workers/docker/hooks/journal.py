"""The journal of one attempt's hooks: how far each has come, and their output, which is part of the attempt's log."""

import shutil
import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from capabilities.rules.atomic_files import write_atomically
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import STREAM_NUMBERS, LogPiece
from workers.docker.streams import HEADER_BYTES, iter_frames
from workers.logs.files import skip_first_lines

OUTPUT: Final = "output"
OUTPUT_MAX_BYTES: Final = 1 << 20
TRUNCATION_NOTICE: Final = b"\ndms: further output of the hooks is not kept\n"
# The head of one of the engine's frames, and the time with which the payload begins here.
_HEAD: Final = struct.Struct(">BxxxIQ")
_TIME_BYTES: Final = _HEAD.size - HEADER_BYTES

Reader = Callable[[LogQuery], Iterator[list[LogPiece]]]


class HookJournal:
    """A folder with a note for each hook that has begun, so that the next worker runs none of them twice."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def open(self) -> None:
        """Make the folder. From then on, readers of the log look for the output of hooks."""
        self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)

    def record_progress(self, hook: str, text: str) -> None:
        """Store how far a hook has come."""
        self.open()
        write_atomically(self.folder / hook, text)

    def read_progress(self, hook: str) -> str:
        """Return the note about a hook; an empty text if it has not begun."""
        try:
            return (self.folder / hook).read_text()
        except FileNotFoundError:
            return ""

    def list_started_hooks(self, kind: str) -> list[str]:
        """Return the hooks of one kind that have a note."""
        return [path.name for path in self.folder.glob(f"{kind}*")]

    def remove(self) -> None:
        """Delete the notes and the output."""
        shutil.rmtree(self.folder, ignore_errors=True)

    def write(self, batches: Iterable[list[LogPiece]]) -> None:
        """Append the output of one hook while it arrives, and end its last lines."""
        last: dict[int, LogPiece] = {}
        with (self.folder / OUTPUT).open("ab", buffering=0) as file:

            def append(at_ns: int, stream: int, text: bytes) -> None:
                if (free_bytes := OUTPUT_MAX_BYTES - file.tell()) > 0:
                    text = (
                        text if len(text) + _HEAD.size < free_bytes else text[:free_bytes] + TRUNCATION_NOTICE
                    )
                    file.write(_HEAD.pack(stream, _TIME_BYTES + len(text), at_ns) + text)

            try:
                for piece in (piece for batch in batches for piece in batch if piece[1] and piece[2]):
                    append(*piece)
                    last[piece[1]] = piece
            finally:
                for at_ns, stream, text in last.values():
                    if not text.endswith(b"\n"):
                        append(at_ns, stream, b"\n")

    def read_output(self, start: int = 0) -> tuple[list[LogPiece], int]:
        """Return the output after `start` bytes of the file, and the position behind it."""
        try:
            with (self.folder / OUTPUT).open("rb") as file:
                file.seek(start)
                data = file.read()
        except FileNotFoundError:
            return [], start
        pieces = [
            (int.from_bytes(body[:_TIME_BYTES], "big"), stream, body[_TIME_BYTES:])
            for stream, body in iter_frames([data])
        ]
        return pieces, start + len(data)

    def merge_into_log(
        self, query: LogQuery, read_log: Reader, stopped: Callable[[], bool]
    ) -> Iterator[list[LogPiece]]:
        """Yield the log that `read_log` returns, with the output of the hooks at its times."""
        if query.follow:
            # The first part ends by itself, so the output of a hook does not wait for the container's next line.
            now = datetime.now(UTC)
            yield from self.merge_into_log(
                replace(query, follow=False, until=min(now, query.until or now)), read_log, stopped
            )
            later = replace(query, tail=None, since=max(now, query.since or now))
            yield from self._interleave(later, read_log, stopped)
        elif query.tail is None:
            yield from self._interleave(query, read_log, stopped)
        else:
            pieces = [piece for batch in self._interleave(query, read_log, stopped) for piece in batch]
            lines = sum(text.count(b"\n") for _, _, text in pieces)
            lines += bool(pieces) and not pieces[-1][2].endswith(b"\n")
            if last := list(skip_first_lines(pieces, lines - query.tail)):
                yield last

    def _interleave(
        self, query: LogQuery, read_log: Reader, stopped: Callable[[], bool]
    ) -> Iterator[list[LogPiece]]:
        waiting: list[LogPiece] = []
        position = 0

        def take_due(until_ns: float) -> list[LogPiece]:
            nonlocal waiting, position
            new, position = self.read_output(position)
            waiting += (piece for piece in new if _matches_query(piece, query))
            pieces = [piece for piece in waiting if piece[0] <= until_ns]
            waiting = [piece for piece in waiting if piece[0] > until_ns]
            return pieces

        for batch in read_log(query):
            hook_pieces = take_due(max((at_ns for at_ns, _, _ in batch), default=0))
            yield sorted([*hook_pieces, *batch], key=lambda piece: piece[0]) if hook_pieces else batch
        if not stopped() and (hook_pieces := take_due(float("inf"))):
            yield hook_pieces


def _matches_query(piece: LogPiece, query: LogQuery) -> bool:
    at_ns, stream, _ = piece
    in_time = (query.since_ns or 0) <= at_ns <= (query.until_ns or at_ns)
    return in_time and stream in STREAM_NUMBERS[query.stream]
