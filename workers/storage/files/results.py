"""The results of an allocation: the files and folders that its ensemble names, in one tar archive.

    DMS_HOME/work/deployments/<deployment>/<node>.<allocation>/attempt-<n>/results.tar

A node stores them when an attempt ends, also after a failure, and keeps them as long as its log. The names in the
archive are the absolute paths in the container or sandbox, without the first slash.
"""

from __future__ import annotations

import io
import logging
import os
import posixpath
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, Self

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import measure_free_bytes
from deployments.lifecycle.allocation.services.checkpoints import iter_saved_results
from deployments.models import Allocation
from deployments.rules.events import EventKind
from deployments.spec.formats.archives import (
    BUFFER_BYTES,
    END,
    ArchiveFilter,
    InvalidArchiveError,
    coalesce_chunks,
    extract_subarchive,
    make_root_renamer,
    open_archive_file,
    open_chunk_stream,
)
from deployments.spec.formats.results import AttemptResults, Omission, OmissionKind
from deployments.storage.files.services import record_results
from node.machine.rules.quantities import format_byte_size
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping
from workers.executors.base import AbsentPathError, Cause, ExecutionState, Executor, ExecutorError, Streams
from workers.storage.files.held_executions import measure_held_execution
from workers.storage.site.attempts import fetch_stored_results
from workers.streams.log.storage import RESULTS, get_attempt_folder, list_local_log_attempts

logger = logging.getLogger(__name__)
# An engine that does not answer is asked so often.
TRIES: Final = 3
PAUSE_S: Final = 2.0
CHECK_EVERY_S: Final = 1.0
# The engine sends the holes of a file as zeros, which could take days to skip.
SKIPPED_MAX_BYTES: Final = 128 << 30


def find_results_archive(allocation: Allocation) -> Path | None:
    """Return the archive with the results of the newest attempt that has any; None if they are not on this node.

    Those that only the site's storage has come from there. Raise Refusal if it does not give them.
    """
    fetch_stored_results(allocation)
    for attempt in reversed(list_local_log_attempts(allocation)):
        path = get_attempt_folder(allocation, attempt) / RESULTS
        # The instances of an allocation share their folder, so later attempts are those of a successor.
        if path.exists() and (allocation.current or attempt <= allocation.attempt):
            return path
    return None


def find_saved_archive(allocation: Allocation, saved: AttemptResults) -> Path | None:
    """Return the archive that a record describes; None if it is not on this node."""
    if not saved.attempt:  # the record of an earlier release
        return find_results_archive(allocation)
    fetch_stored_results(allocation)
    # Results from another node are stored under its last attempt, even if that one never ran.
    attempts = (
        number
        for number in list_local_log_attempts(allocation)
        if saved.attempt <= number <= allocation.attempt
    )
    return next(
        filter(Path.exists, (get_attempt_folder(allocation, number) / RESULTS for number in attempts)), None
    )


def store_attempt_results(allocation: Allocation, executor: Executor, alive: Callable[[str], None]) -> bool:
    """Store the results of the current attempt, and mark its execution as held if some are missing.

    Return False while the engine does not answer; no other error prevents the end of the attempt. `alive` is called
    about once a second, with the progress.
    """
    if not allocation.parsed_spec.results:
        return True
    ran = allocation.status == Allocation.Status.RUNNING
    directory = allocation.workload.working_directory
    paths = [posixpath.join(directory, path) for path in allocation.parsed_spec.results]
    archive = get_attempt_folder(allocation, allocation.attempt) / RESULTS
    for unfinished in archive.parent.glob(f".{RESULTS}*"):
        unfinished.unlink(missing_ok=True)
    new = archive.with_name(f".{RESULTS}-new")
    try:
        execution = executor.inspect(allocation.execution_id)
        if execution.state is ExecutionState.GONE:
            return True
        if allocation.resume and not ran and execution.started_at is None:
            return True  # it has at most a part of what it was given, which must not count as newer
        left, lacking = _write_archive(allocation.execution_id, executor, paths, new, alive)
        if lacking:
            executor.inspect(allocation.execution_id)  # raises if the engine has gone away meanwhile
    except ExecutorError as error:
        if ran and error.transient:
            return False
        left, lacking = AttemptResults(omissions=(Omission(f"they could not be stored: {error}"),)), paths
    lacking = lacking if ran else []
    allocation.held_bytes = measure_held_execution(allocation, executor) if lacking else 0
    Allocation.objects.filter(pk=allocation.pk).update(held_bytes=allocation.held_bytes)
    # A reader that finds the archive needs its paths from the timeline.
    retained = map(Omission.for_retained_path, lacking)
    record_results(allocation, replace(left, omissions=(*left.omissions, *retained)))
    if left.places:
        new.replace(archive)
        drop_continued_results(allocation)
        _drop_oldest(allocation)
    return True


def _write_archive(
    execution_id: str, executor: Executor, paths: list[str], target: Path, alive: Callable[[str], None]
) -> tuple[AttemptResults, list[str]]:
    """Write the archive. Return what it has, and the paths that are not whole in it."""
    lacking = []
    try:
        target.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with ResultsWriter(target, alive) as archive:
            for path in paths:
                omissions_before = len(archive.omissions)
                archive.add(executor, execution_id, path)
                if any(omission.is_loss for omission in archive.omissions[omissions_before:]):
                    lacking.append(archive.places[-1] or path)
    except OSError as error:
        logger.warning("storing the results of %s: %s", execution_id, error)
        with suppress(OSError):
            target.unlink()
        return AttemptResults(omissions=(Omission(f"they could not be stored: {error}"),)), paths
    return AttemptResults(archive.size, tuple(archive.places), tuple(archive.omissions), sifted=True), lacking


def stream_result_path(results: Path, place: str) -> Iterator[bytes]:
    """Return an archive with one file or folder of the results, called by the last part of its path.

    Its first chunk raises KeyError if the results do not have it.
    """
    wanted = os.fsencode(posixpath.normpath(f"/{place}").strip("/"))
    with open_archive_file(results) as archive:
        yield from coalesce_chunks(extract_subarchive(archive, wanted, wanted.rpartition(b"/")[2]))


class ResultsLimitError(Exception):
    """The rest of a file or folder is not read."""


class ResultsWriter:
    """Writes an archive with the results of one attempt; `places` and `omissions` are those of `AttemptResults`."""

    def __init__(self, path: Path, alive: Callable[[str], None]) -> None:
        self.size = 0
        self.places: list[str] = []
        self.omissions: list[Omission] = []
        self._path = path
        self._file = path.open("wb", buffering=BUFFER_BYTES)
        self._alive = alive
        self._disk_checked_at = 0.0
        self._limit_reason = ""
        self._count = self._missing = self._skipped = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with self._file:
            if kind is None:
                self._file.write(END)
                self._file.flush()
                os.fsync(self._file.fileno())  # the execution is removed next

    def add(self, executor: Streams, execution_id: str, path: str) -> None:
        """Add a file or folder of an execution, if it exists. An engine that does not answer is asked again."""
        start, size, count = self._file.tell(), self.size, self._count
        for number in range(TRIES):
            try:
                place, chunks = executor.open_archive(execution_id, path)
                with closing(chunks), open_chunk_stream(self._stream_with_progress(chunks)) as archive:
                    self._add(place, archive)
                self.places.append(place)
                return
            except ExecutorError as error:
                self._file.seek(start)
                self._file.truncate()
                self.size, self._count = size, count
                if not error.transient or number == TRIES - 1:
                    self.places.append("")
                    self._record_error(error, path)
                    return
            self._alive("waiting for the engine, to store its results")
            sleep_unless_stopping(PAUSE_S)

    def _stream_with_progress(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Yield the chunks, and show meanwhile that the copy is alive: one file may take minutes."""
        reported_at = -CHECK_EVERY_S
        for chunk in chunks:
            raise_if_stopping()
            if (now := time.monotonic()) - reported_at > CHECK_EVERY_S:
                reported_at = now
                self._alive(f"storing its results: {format_byte_size(self.size)}")
            yield chunk

    def _add(self, place: str, archive: io.BufferedReader) -> None:
        self._missing = 0
        try:
            for data in ArchiveFilter(
                make_root_renamer(os.fsencode(place.lstrip("/"))), fits=self._admit_entry
            ).filter_entries(archive):
                self.size += self._file.write(data)
        except InvalidArchiveError as error:
            raise ExecutorError(Cause.START_FAILED, f"{place}: {error}", transient=True) from None
        except ResultsLimitError:
            self.omissions.append(
                Omission(f"the rest of {place} is missing: {self._limit_reason}", path=place)
            )
            return
        try:
            archive.read()
        except ExecutorError as error:  # the entries so far are whole
            self._record_error(error, place)
        if self._missing:
            template = "1 file of {} is" if self._missing == 1 else f"{self._missing} files of {{}} are"
            self.omissions.append(
                Omission(f"{template.format(place)} missing: {self._limit_reason}", path=place)
            )

    def _record_error(self, error: ExecutorError, path: str) -> None:
        kind = OmissionKind.ABSENT if isinstance(error, AbsentPathError) else OmissionKind.LOST
        self.omissions.append(Omission(error.detail, kind, path))

    def _admit_entry(self, size: int) -> bool:
        """Say whether the next entry goes into the archive. Raise ResultsLimitError if it is no use to read on."""
        self._count += 1
        if self._count > NUMBERS.results_max_count:
            self._limit_reason = f"results may have {NUMBERS.results_max_count:,} files and folders"
            raise ResultsLimitError
        if self._has_space(size):
            return True
        self._missing += 1
        self._skipped += size
        if self._skipped > SKIPPED_MAX_BYTES:
            raise ResultsLimitError
        return False

    def _has_space(self, size: int) -> bool:
        max_bytes = NUMBERS.results_max_bytes
        if self.size + size > max_bytes:
            self._limit_reason = f"results may have {format_byte_size(max_bytes)}"
            return False
        now = time.monotonic()
        if size > BUFFER_BYTES or now - self._disk_checked_at > CHECK_EVERY_S:
            self._disk_checked_at = now
            free = measure_free_bytes(self._path.parent)
            if free is not None and free - size < NUMBERS.home_min_free_bytes:
                self._limit_reason = "the disk of the machine is full"
                return False
        return True


def drop_continued_results(allocation: Allocation) -> None:
    """Delete the results that a job's newest ones have continued. A training would else leave a copy every night."""
    saved = list(iter_saved_results(allocation)) if allocation.resume else []
    if not saved or saved[0].losses or not all(saved[0].places):
        return
    # Those of an earlier instance stay downloadable under its name.
    own_attempts = set(
        allocation.events.filter(kind=EventKind.RESULTS).values_list("data__attempt", flat=True)
    )
    newest_attempt = min(saved[0].attempt, allocation.attempt)
    for attempt in own_attempts & {earlier.attempt for earlier in saved if earlier.attempt < newest_attempt}:
        (get_attempt_folder(allocation, attempt) / RESULTS).unlink(missing_ok=True)


def _drop_oldest(allocation: Allocation) -> None:
    """Delete the results of earlier attempts if all together are larger than those of one may be."""
    total = 0
    for attempt in reversed(list_local_log_attempts(allocation)):
        path = get_attempt_folder(allocation, attempt) / RESULTS
        if path.exists():
            total += path.stat().st_size
            if total > NUMBERS.results_max_bytes and attempt < allocation.attempt:
                path.unlink()
