"""Progress texts for the long steps of a start. A start keeps its time for as long as its text changes."""

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from node.machines.rules.quantities import format_mebibytes

REPORT_EVERY_S: Final = 1.0
Reporter = Callable[[str], None]


def ignore_progress(text: str) -> None:
    """Report to nobody."""


class ByteProgress:
    """Reports once a second how many bytes a step has handled. A quick step reports nothing."""

    def __init__(self, step: str, report: Reporter) -> None:
        self._step, self._report = step, report
        self._size_bytes, self._reported_at = 0, time.monotonic()

    def count(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the chunks, and count them."""
        for chunk in chunks:
            self.add(len(chunk))
            yield chunk

    def add(self, size_bytes: int) -> None:
        """Count bytes."""
        self._size_bytes += size_bytes
        if (now := time.monotonic()) - self._reported_at >= REPORT_EVERY_S:
            self._reported_at = now
            self._report(f"{self._step}: {format_mebibytes(self._size_bytes)}")


def publish_progress(lock: Path, report: Reporter, text: str) -> None:
    """Report the progress of work under a file lock, also to the starts that wait for that lock."""
    with suppress(OSError):  # a full disk
        lock.write_text(text, encoding="utf-8")
    report(text)


def relay_progress(lock: Path, report: Reporter) -> None:
    """Report what the holder of a file lock has published, because its progress is that of those who wait."""
    with suppress(FileNotFoundError):
        if text := lock.read_text(encoding="utf-8", errors="replace"):
            report(text)
