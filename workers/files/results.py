"""The results of an allocation: the files and folders that its ensemble names, in one tar archive.

    DMS_HOME/work/deployments/<deployment>/<node>.<allocation>/attempt-<n>/results.tar

A node stores them when an attempt ends, also after a failure, and keeps them as long as its log. The names in the
archive are the absolute paths in the container or sandbox, without the first slash.
"""

from __future__ import annotations

import logging
import os
import posixpath
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, Self

from capabilities.rules.full_disk import free_bytes
from capabilities.rules.numbers import NUMBERS
from deployments.files.rules.archives import BUFFER_BYTES, END, Broken, Sieve, gathered, opened, part, stored
from deployments.files.rules.results import Left
from deployments.files.services import results_note
from deployments.models import Allocation
from node.machine.rules.quantities import show_bytes
from workers.executors.base import Cause, Executor, ExecutorError, State
from workers.log.storage import RESULTS, attempt_folder, kept_attempts

logger = logging.getLogger(__name__)
# The task of the host node that brings the results of another node home.
KEEP_RESULTS: Final = "workers.tasks.streams.keep_results"
# An engine that does not answer is asked so often.
TRIES: Final = 3
PAUSE_S: Final = 2.0
LOOK_S: Final = 1.0
# The engine sends the holes of a file as zeros, which could take days to skip.
SKIPPED_MAX_BYTES: Final = 128 << 30


def results_of(allocation: Allocation) -> Path | None:
    """Return the archive with the results of the newest attempt that has any; None if they are not on this node."""
    for attempt in reversed(kept_attempts(allocation)):
        path = attempt_folder(allocation, attempt) / RESULTS
        if path.exists():
            return path
    return None


def keep_results(allocation: Allocation, executor: Executor, alive: Callable[[str], None]) -> None:
    """Store the results of the current attempt, before its execution is removed. An error never prevents its end.

    `alive` is called about once a second, with the progress.
    """
    wanted = allocation.spec.get("results")
    if not wanted:
        return
    try:
        if executor.inspect(allocation.execution_id).state is State.GONE:
            return
        directory = allocation.spec["execution"]["params"].get("working_directory") or ""
        folder = attempt_folder(allocation, allocation.attempt)
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        with Archive(folder / f".{RESULTS}", alive) as archive:
            for path in wanted:
                archive.add(executor, allocation.execution_id, posixpath.join(directory, path))
        # A reader that finds the archive needs its paths from the timeline.
        results_note(allocation, Left(archive.size, tuple(archive.places), tuple(archive.left_out)))
        (folder / f".{RESULTS}").replace(folder / RESULTS)
        _drop_oldest(allocation)
    except (OSError, ExecutorError) as fault:
        logger.warning("storing the results of %s: %s", allocation.pk, fault)
        results_note(allocation, Left(left_out=(f"they could not be stored: {fault}",)))


def part_of(results: Path, place: str) -> Iterator[bytes]:
    """Return an archive with one file or folder of the results, called by the last part of its path.

    Its first chunk raises KeyError if the results do not have it.
    """
    wanted = os.fsencode(posixpath.normpath(f"/{place}").strip("/"))
    with stored(results) as archive:
        yield from gathered(part(archive, wanted, wanted.rpartition(b"/")[2]))


class TooMuch(Exception):
    """The rest of a file or folder is not read."""


class Archive:
    """Writes an archive with the results of one attempt; `places` and `left_out` are those of `Left`."""

    def __init__(self, path: Path, alive: Callable[[str], None]) -> None:
        self.size = 0
        self.places: list[str] = []
        self.left_out: list[str] = []
        self._path = path
        self._file = path.open("wb", buffering=BUFFER_BYTES)
        self._alive = alive
        self._looked = 0.0
        self._full = ""
        self._count = self._missing = self._skipped = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self._file.write(END)
            self._file.flush()
            os.fsync(self._file.fileno())  # the execution is removed next
        self._file.close()
        if kind is not None:
            self._path.unlink()

    def add(self, executor: Executor, execution_id: str, path: str) -> None:
        """Add a file or folder of an execution, if it exists. An engine that does not answer is asked again."""
        start, size, count = self._file.tell(), self.size, self._count
        for number in range(TRIES):
            try:
                place, chunks = executor.packed(execution_id, path)
                self._add(place, chunks)
                self.places.append(place)
                return
            except ExecutorError as fault:
                self._file.seek(start)
                self._file.truncate()
                self.size, self._count = size, count
                if not fault.transient or number == TRIES - 1:
                    self.places.append("")
                    self.left_out.append(fault.detail)
                    return
            self._alive("waiting for the engine, to store its results")
            time.sleep(PAUSE_S)

    def _add(self, place: str, chunks: Iterator[bytes]) -> None:
        top = os.fsencode(place.lstrip("/"))
        self._missing = 0
        sieve = Sieve(lambda name: top + b"".join(name.partition(b"/")[1:]), fits=self._fits)
        with opened(chunks) as archive:
            try:
                for data in sieve.entries(archive):
                    self.size += self._file.write(data)
            except Broken as fault:
                raise ExecutorError(Cause.START_FAILED, f"{place}: {fault}", transient=True) from None
            except TooMuch:
                self.left_out.append(f"the rest of {place} is missing: {self._full}")
                return
            try:
                archive.read()
            except ExecutorError as fault:  # the entries so far are whole
                self.left_out.append(fault.detail)
        if self._missing:
            few = "1 file of {} is" if self._missing == 1 else f"{self._missing} files of {{}} are"
            self.left_out.append(f"{few.format(place)} missing: {self._full}")

    def _fits(self, size: int) -> bool:
        """Say whether the next entry goes into the archive. Raise TooMuch if it is no use to read on."""
        self._count += 1
        if self._count > NUMBERS.results_max_count:
            self._full = f"results may have {NUMBERS.results_max_count:,} files and folders"
            raise TooMuch
        if self._has_room(size):
            return True
        self._missing += 1
        self._skipped += size
        if self._skipped > SKIPPED_MAX_BYTES:
            raise TooMuch
        return False

    def _has_room(self, size: int) -> bool:
        most = NUMBERS.results_max_bytes
        if self.size + size > most:
            self._full = f"results may have {show_bytes(most)}"
            return False
        now = time.monotonic()
        if size > BUFFER_BYTES or now - self._looked > LOOK_S:
            self._looked = now
            self._alive(f"storing its results: {show_bytes(self.size)}")
            free = free_bytes(self._path.parent)
            if free is not None and free - size < NUMBERS.home_min_free_bytes:
                self._full = "the disk of the node is full"
                return False
        return True


def _drop_oldest(allocation: Allocation) -> None:
    """Delete the results of earlier attempts if all together are larger than those of one may be."""
    total = 0
    for attempt in reversed(kept_attempts(allocation)):
        path = attempt_folder(allocation, attempt) / RESULTS
        if path.exists():
            total += path.stat().st_size
            if total > NUMBERS.results_max_bytes and attempt < allocation.attempt:
                path.unlink()
