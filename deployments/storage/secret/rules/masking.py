"""Hide the values of secrets in a log.

A stored log has a *stand-in* in the place of each value: `***` and random letters, as long as the value. So no file and
no message contains the value, all positions in the log stay the same, and `run` can put the value back for the person
whose command has printed it. Everybody else sees `***`.

Values are looked for line by line. A line shorter than 8 bytes is not hidden: it would also occur elsewhere.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from deployments.access.logs.text import NOTICE, Piece

MASK: Final = b"***"
LEAST_BYTES: Final = 8
# A longer line is hidden in parts, so that few bytes have to wait for the next piece of the log.
PART_BYTES: Final = 128
_LETTERS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"

Pair = tuple[bytes, bytes]


def stand_ins(value: bytes, seed: bytes) -> list[Pair]:
    """Return the parts of a value that are hidden, each with its stand-in. `seed` is random and as secret as the
    value."""
    parts = dict.fromkeys(part for line in value.splitlines() for part in _parts(line.strip()))
    return [(part, _stand_in(part, seed)) for part in parts]


def _parts(line: bytes) -> Iterator[bytes]:
    while len(line) > PART_BYTES:
        # The last part must not become too short to be hidden.
        cut = min(PART_BYTES, len(line) - LEAST_BYTES)
        yield line[:cut]
        line = line[cut:]
    if len(line) >= LEAST_BYTES:
        yield line


def _stand_in(part: bytes, seed: bytes) -> bytes:
    drawn = hashlib.shake_256(seed + part).digest(len(part) - len(MASK))
    return MASK + bytes(_LETTERS[byte & 63] for byte in drawn)


Timed = tuple[int, bytes]


class Replacer:
    """Replaces texts in a log. The result does not depend on how the log is cut into pieces.

    The first text that begins counts, and of several the longest. Bytes at the end that may begin a text wait for the
    next piece of their stream, each with its time.
    """

    def __init__(self, pairs: Iterable[Pair]) -> None:
        self._new = dict(pairs)
        longest_first = sorted(self._new, key=len, reverse=True)
        self._old = re.compile(b"|".join(map(re.escape, longest_first)))
        self._beginnings = {old[:size] for old in self._new for size in range(1, len(old))}
        self._longest = len(longest_first[0])
        self._same = all(len(old) == len(new) for old, new in self._new.items())
        self._held: dict[int, list[Timed]] = {}

    def followed_by(self, pairs: Iterable[Pair]) -> Replacer:
        """Return one for other texts, which continues where this one is."""
        found = Replacer(pairs)
        found._held, self._held = self._held, {}
        return found

    def text(self, data: bytes) -> bytes:
        """Return a complete text with everything replaced."""
        return self._old.sub(lambda found: self._new[found[0]], data)

    def run(self, batches: Iterable[list[Piece]]) -> Iterator[list[Piece]]:
        """Yield the log with everything replaced."""
        for batch in batches:
            found = [done for piece in batch for done in self.piece(piece)]
            if found or not batch:
                yield found
        if rest := self.rest():
            yield rest

    def piece(self, piece: Piece) -> list[Piece]:
        """Return what is certain once this piece has come."""
        at_ns, number, payload = piece
        if number == NOTICE:
            return [piece]
        given = [*self._held.pop(number, ()), (at_ns, payload)]
        data = b"".join(part for _, part in given)
        certain = self._certain(data)
        if certain < len(data):
            self._held[number] = _cut(given, certain, len(data))
        return self._pieces(number, _cut(given, 0, certain))

    def rest(self) -> list[Piece]:
        """Return what still waits at the end of the log."""
        held, self._held = self._held, {}
        return [piece for number, given in held.items() for piece in self._pieces(number, given)]

    def _certain(self, data: bytes) -> int:
        """Return the number of bytes that nothing can change which may follow."""
        start = max(0, len(data) - self._longest + 1)
        opens = [at for at in range(start, len(data)) if data[at:] in self._beginnings]
        position = 0
        while opens:
            found = self._old.search(data, position)
            if found is None or opens[0] <= found.start():
                return opens[0]
            position = found.end()
            opens = [at for at in opens if at >= position]
        return len(data)

    def _pieces(self, number: int, given: list[Timed]) -> list[Piece]:
        """Return the new text with the times of the old pieces."""
        data = self.text(b"".join(part for _, part in given))
        if self._same:
            # A position in a log is a time and a number of bytes, so each byte keeps its time.
            done = [(at, data[start : start + size]) for at, start, size in _places(given)]
        else:
            # Only the beginning of one line can have waited.
            end = data.find(b"\n") + 1 or len(data)
            done = [(given[0][0], data[:end]), (given[-1][0], data[end:])] if given else []
        return [(at, number, part) for at, part in done if part]


def _places(given: Iterable[Timed]) -> Iterator[tuple[int, int, int]]:
    """Yield the time, the start and the size of each piece."""
    start = 0
    for at, part in given:
        yield at, start, len(part)
        start += len(part)


def _cut(given: Sequence[Timed], first: int, end: int) -> list[Timed]:
    """Return the bytes from `first` to `end` with their times."""
    found = [
        (at, part[max(0, first - start) : max(0, end - start)])
        for (at, part), (_, start, _) in zip(given, _places(given), strict=True)
    ]
    return [(at, part) for at, part in found if part]


@dataclass(frozen=True, slots=True)
class Covers:
    """The hidden texts of one allocation, and what to do with them."""

    pairs: tuple[Pair, ...] = ()

    def hide(self, batches: Iterable[list[Piece]]) -> Iterable[list[Piece]]:
        """Return the log with the stand-ins in the places of the values."""
        return Replacer(self.pairs).run(batches) if self.pairs else batches

    def masked(self, text: str) -> str:
        """Return a sentence about the allocation without the values."""
        if not self.pairs:
            return text
        data = Replacer((old, MASK) for old, _ in self.pairs).text(text.encode("utf-8", "surrogateescape"))
        return Replacer((new, MASK) for _, new in self.pairs).text(data).decode("utf-8", "surrogateescape")


NOTHING: Final = Covers()


def shown(
    batches: Iterable[list[Piece]], covers: Callable[[], Covers], *, exact: bool = False
) -> Iterator[list[Piece]]:
    """Yield a stored log for people: with `***`, or `exact` as it was written.

    Ask for the covers whenever there may be a stand-in: whoever follows a log may begin before its allocation does.
    """
    known = NOTHING
    replacer = Replacer([(MASK, MASK)])
    for batch in batches:
        if any(MASK[:1] in piece[2] for piece in batch) and (now := covers()).pairs and now != known:
            known = now
            replacer = replacer.followed_by((new, old if exact else MASK) for old, new in known.pairs)
        found = [done for piece in batch for done in replacer.piece(piece)]
        if found or not batch:
            yield found
    if rest := replacer.rest():
        yield rest
