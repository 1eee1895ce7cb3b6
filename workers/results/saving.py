"""Stores the results of an attempt when it ends, including files that a script wrote outside its project."""

import logging
import os
import posixpath
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import PurePosixPath
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.full_disk import find_disk_full_refusal, measure_free_bytes
from capabilities.rules.refusal import Refusal
from deployments.formats.archives import BUFFER_BYTES, InvalidArchiveError, open_chunk_stream
from deployments.formats.entries import FILE, ROOT, BundleEntry
from deployments.formats.selection.credentials import (
    has_credential_content,
    needs_content_check,
)
from deployments.models import Allocation
from deployments.results.rules.descriptions import AttemptResults, Omission, OmissionKind
from deployments.results.versions import record_results
from node.machines.rules.quantities import format_byte_size
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping
from workers.executors.base import AbsentPathError, Cause, ExecutionState, Executor, ExecutorError, Streams
from workers.results.builder import ResultsBuilder, import_archive
from workers.results.changes import ChangeFilter, list_excluded_paths
from workers.results.held_executions import measure_held_execution
from workers.results.limits import ResultsLimit
from workers.results.restoring import build_change_filter
from workers.results.retention import drop_superseded_versions
from workers.results.snapshot_folders import get_snapshot_folder
from workers.results.store import ResultsStore
from workers.secrets.paths import list_secret_paths

logger = logging.getLogger(__name__)
# An engine that does not answer is asked so often.
TRIES: Final = 3
PAUSE_S: Final = 2.0
CHECK_EVERY_S: Final = 1.0
# Small results are stored before that. A report would take longer than they do.
FIRST_REPORT_S: Final = 0.02
# The engine sends the holes of a file as zeros, which could take days to skip.
SKIPPED_MAX_BYTES: Final = 128 << 30
# Small files may exceed the limit by so much together, so that the large ones before them do not crowd them out.
SMALL_FILE_BYTES, SMALL_FILES_EXTRA_BYTES = 1 << 20, 256 << 20
HUGE_FILES_MAX: Final = 8
PROBLEMS_NAMED_MAX: Final = 10
DISK_FULL: Final = "the disk of the machine is full"


class DiskFullError(Exception):
    """The results do not fit on the disk now. Nothing is recorded, and the execution still has them."""


def store_attempt_results(
    allocation: Allocation, executor: Executor, alive: Callable[[str], None], *, can_wait: bool
) -> bool:
    """Store the results of the current attempt, and mark its execution as held if some are missing.

    Return False while the engine does not answer. With `can_wait`, a full disk raises DiskFullError. No other error
    prevents the end of the attempt. `alive` is called about once a second, with the progress.
    """
    if not allocation.parsed_spec.results:
        return True
    ran, started_at = allocation.status == Allocation.Status.RUNNING, time.time()
    directory = allocation.workload.working_directory
    paths = [posixpath.join(directory, path) for path in allocation.parsed_spec.results]
    try:
        execution = executor.inspect(allocation.execution_id)
        if execution.state is ExecutionState.GONE:
            return True
        if allocation.resume and not ran and execution.started_at is None:
            return True  # it has at most a part of what it was given, which must not count as newer
        left, digest, lacking = _write_version(allocation, executor, paths, alive, can_wait=can_wait)
        if lacking:
            executor.inspect(allocation.execution_id)  # raises if the engine has gone away meanwhile
    except (ExecutorError, OSError, Refusal) as error:
        if ran and isinstance(error, ExecutorError) and error.transient:
            return False
        logger.warning("storing the results of %s: %s", allocation.pk, error)
        if not find_disk_full_refusal(error):
            omission = Omission(f"they could not be stored: {error}")
        elif can_wait:
            raise DiskFullError from error
        else:
            omission = Omission(f"they could not be stored: {DISK_FULL}", OmissionKind.NO_SPACE)
        left = AttemptResults(omissions=(omission,))
        digest, lacking = "", paths
    lacking = lacking if ran else []
    allocation.held_bytes = measure_held_execution(allocation, executor) if lacking else 0
    Allocation.objects.filter(pk=allocation.pk).update(held_bytes=allocation.held_bytes)
    retained = map(Omission.for_retained_path, lacking)
    record_results(allocation, replace(left, omissions=(*left.omissions, *retained)), digest)
    drop_superseded_versions(allocation, started_at)
    return True


def _write_version(
    allocation: Allocation,
    executor: Executor,
    paths: list[str],
    alive: Callable[[str], None],
    *,
    can_wait: bool,
) -> tuple[AttemptResults, str, list[str]]:
    """Store the bundle. Return what it has, its digest, and the paths that are not whole in it."""
    spec, store = allocation.parsed_spec, ResultsStore.for_job(allocation)
    lacking: list[str] = []
    snapshots, read_at_ns = ResultsStore(get_snapshot_folder(allocation)), time.time_ns()
    with ResultsBuilder(store, neighbor=snapshots) as builder, store.flush_meanwhile():
        collector = ResultsCollector(
            builder,
            store,
            alive,
            ResultsLimit.for_job(allocation),
            can_wait=can_wait,
            withheld=list_secret_paths(spec),
        )
        folder = build_change_filter(allocation) if spec.keep_changes else None
        for position, path in enumerate(paths):
            changes, uploads = None, folder.list_uploads_in(path) if folder else {}
            if folder and position == len(spec.named_results):
                changes = builder.keep_only_changes(folder, collector.places)
                uploads = {path: folder.uploaded[path] for path in folder.inherited - {ROOT}}
                # A large download beside whole results must not keep the job from continuing.
                if position and all(collector.places) and not lacking:
                    collector.limit_kind = OmissionKind.SKIPPED
            omissions_before = len(collector.omissions)
            collector.add(executor, allocation.execution_id, path, changes, uploads)
            if any(omission.is_loss for omission in collector.omissions[omissions_before:]):
                lacking.append(collector.places[-1] or path)
        if all(collector.places[-1:]) and all(
            omission.kind is OmissionKind.ABSENT for omission in collector.omissions
        ):
            builder.confirm_read_whole()
        kept_paths = (*spec.results, *collect_stray_results(allocation, executor, collector, builder))
        digest = builder.finish(kept_paths).digest if any(collector.places) else ""
    if digest:
        store.make_durable(digest)  # the execution is removed next
    if spec.workload.bundles and (files := dict(builder.iter_files(collector.places))):
        with suppress(ExecutorError):  # it only saves time
            executor.remember_results(allocation.execution_id, files, read_at_ns)
    left = AttemptResults(builder.measure_files(), tuple(collector.places), tuple(collector.omissions))
    return replace(left, paths=kept_paths), digest, lacking


class ResultsLimitError(Exception):
    """The rest of a file or folder is not read."""


class HugeFileError(Exception):
    """The archive has to be opened again, without a file that would take too long to skip."""


class ResultsCollector:
    """Reads the paths of an execution within the limits. `places` and `omissions` are those of `AttemptResults`."""

    def __init__(
        self,
        builder: ResultsBuilder,
        store: ResultsStore,
        alive: Callable[[str], None],
        limit: ResultsLimit,
        *,
        can_wait: bool = False,
        withheld: tuple[str, ...] = (),
    ) -> None:
        self.places: list[str] = []
        self.omissions: list[Omission] = []
        self._builder, self._store, self._alive = builder, store, alive
        self._limit, self._can_wait, self._withheld = limit, can_wait, withheld
        self._disk_checked_at = 0.0
        self.limit_kind = OmissionKind.LOST
        self._limit_reason = ""
        self._size = self._missing = self._skipped = 0
        # By their paths below the current place.
        self._huge_files: set[bytes] = set()

    def add(
        self,
        executor: Streams,
        execution_id: str,
        path: str,
        changes: ChangeFilter | None = None,
        uploads: Mapping[bytes, BundleEntry] | None = None,
    ) -> None:
        """Add a file or folder of an execution, if it exists. An engine that does not answer is asked again.

        The `uploads` in it are results even if they are unchanged. If the executor knows that, they are not read.
        """
        position, size = len(self.places), self._size
        self._huge_files, tries_left = set(), TRIES
        while True:
            try:
                place, chunks, unread = self._open(executor, execution_id, path, changes, uploads or {})
                self._builder.withhold(position, place, self._withheld)
                with closing(chunks):
                    self._add_archive(position, place, chunks)
                self._add_unread_uploads(position, place, unread)
                self.places.append(place)
                return
            except HugeFileError:
                self._builder.remove_position(position)
                self._size = size
                continue
            except ExecutorError as error:
                self._builder.remove_position(position)
                self._size, tries_left = size, tries_left - 1
                if not (error.transient and tries_left):
                    self.places.append("")
                    self._record_error(error, path)
                    return
            self._alive("waiting for the engine, to store its results")
            sleep_unless_stopping(PAUSE_S)

    def _open(
        self,
        executor: Streams,
        execution_id: str,
        path: str,
        changes: ChangeFilter | None,
        uploads: Mapping[bytes, BundleEntry],
    ) -> tuple[str, Generator[bytes], dict[bytes, BundleEntry]]:
        """Return the place, its archive, and the `uploads` that the archive lacks because they are unchanged."""

        def is_skipped(below: bytes) -> bool:
            return below in self._huge_files or bool(changes and changes.is_skipped(below))

        if changes or uploads or (self._huge_files and posixpath.isabs(path)):
            folder = changes.folder if changes else posixpath.normpath(path)
            place, chunks, unchanged = executor.open_changes(execution_id, folder, is_skipped)
            present = set(map(os.fsencode, unchanged))
            unread = {below: entry for below, entry in uploads.items() if below in present}
            if self._store.secure_content(unread.values()):
                self._builder.note_present(b"%d/%b" % (len(self.places), below) for below in present)
                return place, chunks, unread
            chunks.close()
        return *executor.open_archive(execution_id, path), {}

    def _add_unread_uploads(self, position: int, place: str, unread: Mapping[bytes, BundleEntry]) -> None:
        """Add files whose chunks the store has. They come last, so that a limit does not cost the job's own work."""
        # Each folder comes before its content.
        for below in sorted(unread):
            if not (self._has_room_for_entry() and self._is_within_size_limit(unread[below].size)):
                self._record_limit(f"the rest of {place} is", place)
                return
            entry = replace(unread[below], path=b"%d/%b" % (position, below), owner=None)
            if self._builder.add_entry(entry):
                self._size += entry.size

    def _stream_with_progress(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Yield the chunks, and show meanwhile that the copy is alive: one file may take minutes."""
        report_at, read_bytes = time.monotonic() + FIRST_REPORT_S, 0
        for chunk in chunks:
            raise_if_stopping()
            if (now := time.monotonic()) >= report_at:
                report_at = now + CHECK_EVERY_S
                self._alive(f"storing its results: {format_byte_size(read_bytes)}")
            read_bytes += len(chunk)
            yield chunk

    def _add_archive(self, position: int, place: str, chunks: Iterator[bytes]) -> None:
        def locate(name: bytes) -> bytes:
            return b"%d" % position + b"".join(name.partition(b"/")[1:])

        def find_earlier_file(name: bytes) -> BundleEntry | None:
            path = PurePosixPath(place).parent / os.fsdecode(name)
            for number, top in enumerate(self.places):
                if top and path.is_relative_to(top):
                    return self._builder.entries.get(os.fsencode(str(number) / path.relative_to(top)))
            return None

        self._missing, problems = len(self._huge_files), []
        with open_chunk_stream(self._stream_with_progress(chunks)) as archive:
            try:
                problems = import_archive(
                    self._builder, archive, locate, self._admit_entry, find_earlier_file
                )
            except InvalidArchiveError as error:
                raise ExecutorError(Cause.START_FAILED, f"{place}: {error}", transient=True) from None
            except ResultsLimitError:
                self._record_limit(f"the rest of {place} is", place)
                return
            try:
                archive.read()
            except ExecutorError as error:  # the entries so far are whole
                self._record_error(error, place)
        self.omissions += (Omission(problem, path=place) for problem in problems[:PROBLEMS_NAMED_MAX])
        if self._missing:
            template = "1 file of {} is" if self._missing == 1 else f"{self._missing} files of {{}} are"
            self._record_limit(template.format(place), place)

    def _record_limit(self, subject: str, place: str) -> None:
        kind = OmissionKind.NO_SPACE if self._limit_reason == DISK_FULL else self.limit_kind
        self.omissions.append(Omission(f"{subject} missing: {self._limit_reason}", kind, place))

    def _record_error(self, error: ExecutorError, path: str) -> None:
        kind = OmissionKind.ABSENT if isinstance(error, AbsentPathError) else OmissionKind.LOST
        self.omissions.append(Omission(error.detail, kind, path))

    def _admit_entry(self, path: bytes, size: int) -> bool:
        """Say whether the next entry is read. Raise ResultsLimitError if it is no use to read on."""
        if not self._has_room_for_entry():
            raise ResultsLimitError
        if self._builder.may_be_unchanged(path, size):
            return True  # a large upload must not use up the limit of the results
        if self._has_space(size):
            self._size += size
            return True
        self._missing += 1
        if self._skipped + size <= SKIPPED_MAX_BYTES:
            self._skipped += size
            return False
        below = path.partition(b"/")[2]
        # The file comes again if only the engine can read the folder.
        if not below or below in self._huge_files or len(self._huge_files) >= HUGE_FILES_MAX:
            raise ResultsLimitError
        self._huge_files.add(below)
        raise HugeFileError

    def _has_room_for_entry(self) -> bool:
        if len(self._builder.entries) > NUMBERS.results_max_count:
            self._limit_reason = f"results may have {NUMBERS.results_max_count:,} files and folders"
            return False
        return True

    def _is_within_size_limit(self, size: int) -> bool:
        extra_bytes = SMALL_FILES_EXTRA_BYTES if size <= SMALL_FILE_BYTES else 0
        if self._size + size > self._limit.stored_max_bytes + extra_bytes:
            disk = format_byte_size(self._limit.disk_bytes)
            self._limit_reason = f"it may use {disk} of the machine's disk"
            return False
        return True

    def _has_space(self, size: int) -> bool:
        if not self._is_within_size_limit(size):
            return False
        now = time.monotonic()
        if size > BUFFER_BYTES or now - self._disk_checked_at > CHECK_EVERY_S:
            self._disk_checked_at = now
            free = measure_free_bytes(self._store.root)
            reserve_bytes = (
                self._limit.compute_reserve_bytes(self._size + size) if size > SMALL_FILE_BYTES else 0
            )
            if free is not None and free - size < max(NUMBERS.home_min_free_bytes, reserve_bytes):
                if self._can_wait:
                    raise DiskFullError
                self._limit_reason = DISK_FULL
                return False
        return True


def collect_stray_results(
    allocation: Allocation, executor: Streams, collector: ResultsCollector, builder: ResultsBuilder
) -> list[str]:
    """Add the stray files, and return their places. What is missing of them never makes the results incomplete."""
    spec, position, omitted = allocation.parsed_spec, len(collector.places), len(collector.omissions)
    if allocation.workload.python is None or allocation.status != Allocation.Status.RUNNING:
        return []
    given = [*filter(None, collector.places), *list_excluded_paths(allocation), *list_secret_paths(spec)]
    try:
        stray = executor.find_stray_paths(allocation.execution_id, given)
    except ExecutorError as error:
        logger.warning("looking for the stray files of %s: %s", allocation.pk, error.detail)
        return []
    for place in stray.places:
        number = len(collector.places)
        builder.withhold(number, place, stray.withheld)
        collector.add(executor, allocation.execution_id, place)
        if not _drop_credentials(builder, number, place):
            builder.remove_position(number)
            collector.places.pop()
    if stray.has_more:
        collector.omissions.append(
            Omission(f"only {len(stray.places)} of its paths outside the project are kept")
        )
    collector.omissions[omitted:] = [
        replace(omission, kind=OmissionKind.SKIPPED) for omission in collector.omissions[omitted:]
    ]
    return collector.places[position:]


def _drop_credentials(builder: ResultsBuilder, position: int, place: str) -> bool:
    """Remove the files of a position whose content is a credential. Return whether it has others."""
    top, has_files = b"%d" % position, False
    for path, entry in list(builder.entries.items()):
        if entry.type == FILE and path.partition(b"/")[0] == top:
            if _is_credential(builder, place + os.fsdecode(path.removeprefix(top)), entry):
                del builder.entries[path]
            else:
                has_files = True
    return has_files


def _is_credential(builder: ResultsBuilder, path: str, entry: BundleEntry) -> bool:
    return needs_content_check(path, entry.size) and has_credential_content(
        path, next(builder.read_content(entry), b"")
    )
