"""Hide the values of secrets in a log.

A stored log has a *stand-in* in the place of each value: `***` and random letters, as long as the value. So no file and
no message contains the value, all positions in the log stay the same, and `run` can put the value back into its
redirected standard output. Everything else shows `***`.

Values are looked for line by line. A line shorter than `MIN_BYTES` cannot be hidden: its stand-in would be ambiguous.
"""

import hashlib
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from deployments.logs.rules.text import NOTICE, LogPiece

MASK: Final = b"***"
MIN_BYTES: Final = 4
# Below this length, `***` and so few letters could be a program's own output, or the stand-in of another value.
LETTERS_MIN_BYTES: Final = 8
# A longer line is hidden in parts, so that few bytes have to wait for the next piece of the log.
PART_BYTES: Final = 128
_LETTERS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
# Control characters that no terminal acts on, and that text does not contain.
_CONTROLS: Final = bytes((*range(1, 5), 6, 16, 18, *range(20, 24), 25, *range(28, 32)))

Pair = tuple[bytes, bytes]


def build_secret_placeholders(value: bytes, seed: bytes) -> list[Pair]:
    """Return the parts of a value that are hidden, each with its stand-in. `seed` is random and as secret as the
    value."""
    parts = dict.fromkeys(part for line in value.splitlines() for part in _split_line(line.strip()))
    return [(part, _derive_placeholder(part, seed)) for part in parts]


def can_mask(value: bytes) -> bool:
    """Say whether a log hides any part of a value."""
    return any(len(line.strip()) >= MIN_BYTES for line in value.splitlines())


def _split_line(line: bytes) -> Iterator[bytes]:
    while len(line) > PART_BYTES:
        # The last part must not become too short to be hidden.
        cut = min(PART_BYTES, len(line) - LETTERS_MIN_BYTES)
        yield line[:cut]
        line = line[cut:]
    if len(line) >= MIN_BYTES:
        yield line


def _derive_placeholder(part: bytes, seed: bytes) -> bytes:
    prefix, alphabet = (MASK, _LETTERS) if len(part) >= LETTERS_MIN_BYTES else (MASK[:1], _CONTROLS)
    drawn = hashlib.shake_256(seed + part).digest(len(part) - len(prefix))
    return prefix + bytes(alphabet[byte % len(alphabet)] for byte in drawn)


TimedBytes = tuple[int, bytes]


class StreamReplacer:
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
        self._held: dict[int, list[TimedBytes]] = {}

    def continue_with(self, pairs: Iterable[Pair]) -> StreamReplacer:
        """Return one for other texts, which continues where this one is."""
        successor = StreamReplacer(pairs)
        successor._held, self._held = self._held, {}
        return successor

    def replace_all(self, data: bytes) -> bytes:
        """Return a complete text with everything replaced."""
        return self._old.sub(lambda match: self._new[match[0]], data)

    def run(self, batches: Iterable[list[LogPiece]]) -> Iterator[list[LogPiece]]:
        """Yield the log with everything replaced."""
        for batch in batches:
            replaced = [done for piece in batch for done in self.feed(piece)]
            if replaced or not batch:
                yield replaced
        if rest := self.flush():
            yield rest

    def feed(self, piece: LogPiece) -> list[LogPiece]:
        """Return what is certain once this piece has come."""
        at_ns, number, payload = piece
        if number == NOTICE:
            return [piece]
        chunks = [*self._held.pop(number, ()), (at_ns, payload)]
        data = b"".join(part for _, part in chunks)
        certain = self._count_settled_bytes(data)
        if certain < len(data):
            self._held[number] = _slice_timed(chunks, certain, len(data))
        return self._build_pieces(number, _slice_timed(chunks, 0, certain))

    def get_held_text(self, number: int) -> bytes:
        """Return the bytes of a stream that wait for its next piece."""
        return b"".join(part for _, part in self._held.get(number, ()))

    def flush(self) -> list[LogPiece]:
        """Return what still waits at the end of the log."""
        held, self._held = self._held, {}
        return [piece for number, chunks in held.items() for piece in self._build_pieces(number, chunks)]

    def _count_settled_bytes(self, data: bytes) -> int:
        """Return the number of bytes that nothing can change which may follow."""
        start = max(0, len(data) - self._longest + 1)
        opens = [at for at in range(start, len(data)) if data[at:] in self._beginnings]
        position = 0
        while opens:
            match = self._old.search(data, position)
            if match is None or opens[0] <= match.start():
                return opens[0]
            position = match.end()
            opens = [at for at in opens if at >= position]
        return len(data)

    def _build_pieces(self, number: int, chunks: list[TimedBytes]) -> list[LogPiece]:
        """Return the new text with the times of the old pieces."""
        data = self.replace_all(b"".join(part for _, part in chunks))
        if self._same:
            # A position in a log is a time and a number of bytes, so each byte keeps its time.
            done = [(at, data[start : start + size]) for at, start, size in _iter_offsets(chunks)]
        else:
            # Only the beginning of one line can have waited.
            end = data.find(b"\n") + 1 or len(data)
            done = [(chunks[0][0], data[:end]), (chunks[-1][0], data[end:])] if chunks else []
        return [(at, number, part) for at, part in done if part]


def _iter_offsets(chunks: Iterable[TimedBytes]) -> Iterator[tuple[int, int, int]]:
    """Yield the time, the start and the size of each piece."""
    start = 0
    for at, part in chunks:
        yield at, start, len(part)
        start += len(part)


def _slice_timed(chunks: Sequence[TimedBytes], first: int, end: int) -> list[TimedBytes]:
    """Return the bytes from `first` to `end` with their times."""
    slices = [
        (at, part[max(0, first - start) : max(0, end - start)])
        for (at, part), (_, start, _) in zip(chunks, _iter_offsets(chunks), strict=True)
    ]
    return [(at, part) for at, part in slices if part]


@dataclass(frozen=True, slots=True)
class SecretMasks:
    """The hidden texts of one allocation, and what to do with them."""

    pairs: tuple[Pair, ...] = ()

    def mask_log(self, batches: Iterable[list[LogPiece]]) -> Iterable[list[LogPiece]]:
        """Return the log with the stand-ins in the places of the values."""
        return StreamReplacer(self.pairs).run(batches) if self.pairs else batches

    def mask_text(self, text: str) -> str:
        """Return a sentence about the allocation without the values."""
        if not self.pairs:
            return text
        data = StreamReplacer((old, MASK) for old, _ in self.pairs).replace_all(
            text.encode("utf-8", "surrogateescape")
        )
        return (
            StreamReplacer((new, MASK) for _, new in self.pairs)
            .replace_all(data)
            .decode("utf-8", "surrogateescape")
        )


NO_MASKS: Final = SecretMasks()


def render_placeholders(
    batches: Iterable[list[LogPiece]], load_masks: Callable[[], SecretMasks], *, exact: bool = False
) -> Iterator[list[LogPiece]]:
    """Yield a stored log for people: with `***`, or `exact` as it was written.

    Ask for the covers whenever there may be a stand-in: whoever follows a log may begin before its allocation does.
    """
    masks = NO_MASKS
    replacer = StreamReplacer([(MASK, MASK)])
    for batch in batches:
        if (
            any(MASK[:1] in piece[2] for piece in batch)
            and (latest := load_masks()).pairs
            and latest != masks
        ):
            masks = latest
            replacer = replacer.continue_with((new, old if exact else MASK) for old, new in masks.pairs)
        replaced = [done for piece in batch for done in replacer.feed(piece)]
        if replaced or not batch:
            yield replaced
    if rest := replacer.flush():
        yield rest
