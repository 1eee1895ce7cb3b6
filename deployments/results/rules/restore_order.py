"""Orders restored files so that their change times follow their modification times.

Scripts pick their newest checkpoint with `os.path.getctime`, and nobody can set that time. So the oldest file is
written first. The clock of a file system ticks only every few milliseconds, though, and an engine stamps all folders of
an archive at once. So the newest few of similar entries come in archives of their own.
"""

import posixpath
import re
from collections import Counter
from collections.abc import Sequence
from typing import Final

from deployments.formats.entries import FOLDER, ROOT, BundleEntry, parse_mtime_ns

# Each archive costs a request to the engine.
BATCHES_MAX: Final = 8
SEPARATED_PER_SERIES: Final = 3
DIGITS: Final = re.compile(rb"[0-9]+")


def split_by_change_order(entries: Sequence[BundleEntry]) -> list[list[BundleEntry]]:
    """Return the entries of a folder as archives to unpack in turn. Folders come first, and again after all files."""
    folders = [entry for entry in entries if entry.type == FOLDER]
    *earlier_files, last_files = _split_oldest_first([entry for entry in entries if entry.type != FOLDER])
    first_folders, *later_folders = _split_oldest_first(folders)
    batches = [*earlier_files, last_files + first_folders, *later_folders]
    return [folders + batches[0], *batches[1:]]


def _split_oldest_first(entries: list[BundleEntry]) -> list[list[BundleEntry]]:
    batches: list[list[BundleEntry]] = [[]]
    counts: Counter[bytes] = Counter()
    times_in_batch: dict[bytes, str] = {}
    for entry in sorted(entries, key=_build_age_key, reverse=True):
        series = _derive_series(entry.path)
        counts[series] += 1
        is_older = times_in_batch.get(series, entry.modified) != entry.modified
        if is_older and counts[series] <= SEPARATED_PER_SERIES and len(batches) < BATCHES_MAX:
            batches.append([])
            times_in_batch = {}
        batches[-1].append(entry)
        times_in_batch[series] = entry.modified
    return [batch[::-1] for batch in reversed(batches)]


def _derive_series(path: bytes) -> bytes:
    """Return what the entries have in common that a script may compare: `step_1/a.pt` and `step_2/b.pt`."""
    if path == ROOT:
        return path
    return DIGITS.sub(b"", posixpath.dirname(path)) + b"/" + posixpath.splitext(path)[1]


def _build_age_key(entry: BundleEntry) -> tuple[int, bytes]:
    """Docker reports whole seconds. Within one, `step_1000` is taken to be newer than `step_900`."""
    return parse_mtime_ns(entry.modified or "0"), DIGITS.sub(lambda number: number[0].zfill(20), entry.path)
