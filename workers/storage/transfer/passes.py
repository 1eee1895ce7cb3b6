"""One pass of a transfer: it compares the lists of both ends, and makes the target equal to the source.

The target's files are all that a pass needs of earlier ones, so any of them may end at any moment.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from workers.storage.transfer.content import sums_bytes
from workers.storage.transfer.end import End
from workers.storage.transfer.known import Known, SameTimes
from workers.storage.transfer.listing import (
    KINDS,
    PATH_MAX,
    PIECE_BYTES,
    SPANS_MAX,
    Entry,
    mode_kept,
    ranges_of,
    steps_of,
)

BATCH_BYTES: Final = 8 << 20
BATCH_STEPS: Final = 1_500
BATCH_CHARS: Final = 1 << 20
LEFT_OUT: Final = {"other": "sockets and devices", "mode": "setuid and setgid bits of files"}
# The entries of one path at the source and at the target.
Pair = tuple[Entry | None, Entry | None]


class Piece(NamedTuple):
    """A piece of a file that may differ. With `summed`, the target has data there."""

    entry: Entry
    number: int
    length: int
    summed: bool


class Read(NamedTuple):
    """The answer of the source about a piece: see `program.Sender.read`."""

    runs: list[tuple[int, int]]
    digest: str
    stamp: str


@dataclass(slots=True)
class Tally:
    """The result of a pass. `unsteady`: a file changed while it was read."""

    total_bytes: int = 0
    read_bytes: int = 0
    skipped_bytes: int = 0  # of the files that were known to be equal
    sent_bytes: int = 0
    unsteady: bool = False
    left_out: Counter[str] = field(default_factory=Counter)


class Pass:
    """One pass. After each batch it calls `advanced` with the bytes of content that the batch has sent.

    `turned` may give the entries of the source other owners and modes.
    """

    def __init__(
        self, source: End, target: End, known: Known | SameTimes, advanced: Callable[[int], None]
    ) -> None:
        self._source, self._target, self._known, self._advanced = source, target, known, advanced
        # Two nodes without root and without an engine run everything as their own user.
        self._owners = source.hello.root or target.hello.root
        self._batch: list[Piece | tuple[Any, ...]] = []
        self._bytes = self._chars = 0
        self._changed: set[str] = set()
        self._gone: set[str] = set()
        self.tally = Tally()
        self.turned: Callable[[Entry], Entry] = lambda entry: entry

    def run(self, *, last: bool, flush: bool = True) -> Tally:
        """Copy what differs. The `last` pass does not wait for the source's disk, because no other relies on it.

        Without `flush`, it does not wait for the target's disk.
        """
        self._source.send("begin", not last)
        self._target.ask(type(None), "begin", False)
        self._source.answer(type(None))
        removed = "\0"
        for here, there in self._pairs():
            if there and there.path.startswith(removed):
                there = None  # noqa: PLW2901
            if there and not (here and (here.kind, here.to) == (there.kind, there.to)):
                self._add(("remove", there.path), there)
                removed, there = f"{there.path}/", None  # noqa: PLW2901
            if here:
                self._compare(here, there)
        self._apply()
        self._known.prune()
        if flush:
            self._target.ask(type(None), "flush")
        return self.tally

    def _pairs(self) -> Iterator[Pair]:
        return _paired(self._wanted(), _listed(self._target, self._pages(self._target)))

    def _pages(self, end: End) -> Iterator[list[Entry]]:
        return iter(lambda: end.ask(list[Entry], "page")[0], [])

    def _list_source(self) -> Iterator[Entry]:
        return _listed(self._source, self._pages(self._source))

    def _wanted(self) -> Iterator[Entry]:
        for entry in map(self.turned, self._list_source()):
            if entry.kind == "other":
                self.tally.left_out[LEFT_OUT["other"]] += 1
                continue
            if (mode := mode_kept(entry.kind, entry.mode)) != entry.mode:
                self.tally.left_out[LEFT_OUT["mode"]] += 1
            self.tally.total_bytes += min(entry.size, sum(map(len, ranges_of(entry))) * PIECE_BYTES)
            yield entry if mode == entry.mode else entry._replace(mode=mode)

    def _compare(self, here: Entry, there: Entry | None) -> None:
        if there is None:
            self._add(("make", *here[:8]), here)
        if here.kind == "hard":
            return
        unknown = here.kind == "file" and not (there and self._known.has(here, there))
        if not unknown:
            self.tally.skipped_bytes += here.size
        else:
            if here.size != (there.size if there else 0):
                self._add(("resize", here.path, here.size), here)
            for piece in list_pieces(here, there):
                self._bytes += piece.length
                self._add(piece, here)
        if unknown or there is None or self._attributes(here) != self._attributes(there):
            self._add(("finish", here), here)

    def _attributes(self, entry: Entry) -> tuple[int, ...]:
        return entry.mode, entry.mtime_ns, *((entry.uid, entry.gid) if self._owners else ())

    def _add(self, step: Piece | tuple[Any, ...], entry: Entry) -> None:
        self._batch.append(step)
        self._chars += len(entry.path) + len(entry.to)
        if self._bytes >= BATCH_BYTES or len(self._batch) >= BATCH_STEPS or self._chars >= BATCH_CHARS:
            self._apply()

    def _apply(self) -> None:
        """Fetch what the batch's pieces lack, and have the target take all its steps."""
        batch, self._batch, self._bytes, self._chars = self._batch, [], 0, 0
        if not batch:
            return
        told, data = self._read([step for step in batch if isinstance(step, Piece)])
        steps: list[tuple[Any, ...]] = []
        finished: list[Entry] = []
        for step in batch:
            if isinstance(step, Piece):
                read = next(told)
                if read is None:
                    self._gone.add(step.entry.path)
                if read is None or read.stamp != step.entry.stamp:
                    self._changed.add(step.entry.path)
                    self.tally.unsteady = True
                if read and read.runs:
                    steps.append(("write", step.entry.path, step.number, step.length, read.runs, read.digest))
            elif step[0] == "finish":
                finished.append(step[1])
                steps.append(("finish", *step[1][:8]))
            else:
                steps.append(step)
        self._change(steps, data, finished)
        self.tally.sent_bytes += len(data)
        self._advanced(len(data))

    def _change(self, steps: list[tuple[Any, ...]], data: bytes, finished: list[Entry]) -> None:
        stamps, _ = self._target.ask(list[str], "change", steps, self._owners, body=data)
        if len(stamps) != len(finished):
            raise self._target.malformed("is not complete")
        pairs = zip(finished, stamps, strict=True)
        self._known.add([pair for pair in pairs if pair[0].settled and pair[0].path not in self._changed])

    def _read(self, pieces: list[Piece]) -> tuple[Iterator[Read | None], bytes]:
        if not pieces:
            return iter(()), b""
        sums = b""
        if summed := [(one.entry.path, one.number, one.length) for one in pieces if one.summed]:
            _, sums = self._target.ask(type(None), "sums", summed)
            if len(sums) != sum(sums_bytes(length) for *_, length in summed):
                raise self._target.malformed("is not complete")
        asked = [(one.entry.path, one.number, one.length, one.summed) for one in pieces]
        told, data = self._source.ask(list[Read | None], "read", asked, body=sums)
        runs = [
            (*run, one.length) for one, read in zip(pieces, told, strict=False) if read for run in read.runs
        ]
        fit = all(0 <= begin < end <= length for begin, end, length in runs)
        if len(told) != len(pieces) or not fit or len(data) != sum(end - begin for begin, end, _ in runs):
            raise self._source.malformed("has other bytes than were asked for")
        self.tally.read_bytes += sum(one.length for one in pieces)
        return iter(told), data


def compared(source: End, target: End) -> tuple[bool, bool]:
    """After a pass, say whether the source is still as the pass found it, and whether the target has its shape."""
    source.send("again")
    (_, there), _ = target.ask(tuple[bool, str], "again")
    (steady, here), _ = source.answer(tuple[bool, str])
    return steady, here == there


def _listed(end: End, pages: Iterator[list[Entry]]) -> Iterator[Entry]:
    """Yield the entries of an end, which must be in order and in their folders."""
    before: list[bytes] | None = None
    folders = 0
    for page in pages:
        for entry in page:
            steps = steps_of(entry.path)
            if before is None:
                placed = (entry.path, entry.kind) == ("", "folder")
            else:
                placed = (
                    before < steps and len(steps) <= folders + 1 and before[: len(steps) - 1] == steps[:-1]
                )
            if not placed or not _possible(entry):
                raise end.malformed("lists what no volume can have")
            before, folders = steps, len(steps) - (entry.kind != "folder")
            yield entry
    if before is None:
        raise end.malformed("lists nothing")


def _possible(entry: Entry) -> bool:
    bounds = [bound for span in entry.spans or () for bound in span]
    return (
        entry.kind in (*KINDS.values(), "hard", "other")
        and 0 <= entry.size < 1 << 63
        and len(entry.to) <= PATH_MAX
        and len(bounds) <= 2 * SPANS_MAX
        and [0, *bounds] == sorted([0, *bounds])
    )


def _paired(source: Iterator[Entry], target: Iterator[Entry]) -> Iterator[Pair]:
    """Yield the entries of both ends by path."""
    here, there = next(source, None), next(target, None)
    while here or there:
        left, right = here, there
        if here and there and here.path != there.path:
            left, right = (here, None) if here.path.split("/") < there.path.split("/") else (None, there)
        yield left, right
        here = next(source, None) if left else here
        there = next(target, None) if right else there


def list_pieces(here: Entry, there: Entry | None) -> Iterator[Piece]:
    """Yield the pieces of a file in which either end has data."""
    had, done, count = ranges_of(there), 0, -(-here.size // PIECE_BYTES)
    for numbers in sorted([*ranges_of(here), *had], key=lambda numbers: numbers.start):
        for number in range(max(done, numbers.start), min(count, numbers.stop)):
            length = min(PIECE_BYTES, here.size - number * PIECE_BYTES)
            yield Piece(here, number, length, any(number in one for one in had))
        done = max(done, numbers.stop)
