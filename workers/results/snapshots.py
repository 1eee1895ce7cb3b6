"""Takes snapshots of the results of jobs that run on this node, and bundles them for the sites that copy them.

Each attempt has a store of its own, so that old chunks can be deleted at once, and the whole store with the attempt.
Beside the newest snapshot, its folder has:

    requested        the id of the round for which a snapshot was requested last
    outcome.json     the `SnapshotOutcome` of the last round
    snapshot.json    the `Snapshot` on which the next one builds

A job writes while it is read, and half a checkpoint is worse than an old one. So a file that changes meanwhile keeps
its version of the previous snapshot, or is left out. It may be about to replace another file, so such a snapshot also
keeps the files that the job has deleted. Only a growing log is taken while it changes. A new folder comes
whole or not at all.
"""

import json
import logging
import os
import posixpath
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, Final

from pydantic import TypeAdapter

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.browse.rules import SCAN
from deployments.formats.archives import open_chunk_stream
from deployments.formats.bundle import compute_chunk_digest
from deployments.formats.entries import (
    BUNDLE_CHUNK_BYTES,
    FILE,
    FOLDER,
    LINK,
    MODE_MAX,
    BundleEntry,
    InvalidBundleError,
    decode_file_name,
    format_mtime,
    include_external_links,
    quote_file_name,
)
from deployments.models import Allocation
from deployments.results.copies import (
    NO_SPACE,
    TOO_LARGE,
    AttemptWatcher,
    require_copy_space,
    require_running_attempt,
)
from deployments.results.versions import list_job_versions
from deployments.uploads.messages import SnapshotResponse
from deployments.uploads.site_downloads import read_bundle_chunks
from deployments.worker_interfaces import ExecCommand, Terminal
from node.wake import enqueue_now, format_node_queue
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping
from workers.browse.scanner import (
    CHANGED,
    STABLE,
    UNCHANGED,
    UNREADABLE,
    ScannedEntry,
    ScanRequest,
    compute_signature,
)
from workers.browse.writers import is_log_name
from workers.exec.terminals import require_local_execution
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.results.builder import ResultsBuilder
from workers.results.limits import ResultsLimit
from workers.results.restoring import build_change_filter
from workers.results.snapshot_folders import (
    get_snapshot_folder,
    measure_snapshot_space,
    schedule_volume_measurement,
)
from workers.results.store import ResultsStore, is_version_here, open_version
from workers.secrets.paths import list_secret_paths
from workers.streams import node
from workers.streams.node import is_sibling_node, read_node_stream, request_from_node
from workers.uploads.store import BundleStore, MissingChunkError, open_atomic_file

logger = logging.getLogger(__name__)
TAKE_SNAPSHOT: Final = "workers.tasks.streams.take_snapshot"
REQUESTED, OUTCOME, SNAPSHOT = "requested", "outcome.json", "snapshot.json"
RESCAN_S: Final = 3.0

LINE_MAX_BYTES: Final = 1 << 22


@dataclass(frozen=True, slots=True)
class SnapshotOutcome:
    """The response for one round. `has_offered`: this round or an earlier one has offered a snapshot."""

    round_id: str
    response: SnapshotResponse
    has_offered: bool


class SiteSnapshots:
    """Implements `deployments.worker_interfaces.SnapshotSource`, for any node of this site."""

    def request(self, allocation: Allocation, round_id: str) -> SnapshotResponse:
        """Return the snapshot of a round, or let the allocation's node begin it."""
        if is_sibling_node(allocation.node):
            request = node.ResultsSnapshot(allocation.pk, round_id)
            return SnapshotResponse.model_validate_json(request_from_node(allocation.node, request))
        folder = get_snapshot_folder(allocation)
        outcome = _read_state(folder / OUTCOME, SnapshotOutcome)
        if outcome is not None and outcome.round_id == round_id:
            return outcome.response
        _write_state(folder / REQUESTED, round_id)
        enqueue_now(TAKE_SNAPSHOT, allocation.pk, queue=format_node_queue(allocation.node_id))
        return SnapshotResponse(awaited=True)

    def read_chunks(self, allocation: Allocation, digest: str, chunks: Iterable[str]) -> Iterator[bytes]:
        """Yield chunks of a stored version, or of the newest snapshot. Raise Refusal if none has this digest."""
        if (version := list_job_versions(allocation).filter(digest=digest).first()) and is_version_here(
            version
        ):
            return read_bundle_chunks(open_version(version).store, digest, chunks)
        if is_sibling_node(allocation.node):
            request = node.SnapshotChunks(allocation.pk, digest, tuple(chunks))
            return read_node_stream(allocation.node, request)
        return read_bundle_chunks(BundleStore(get_snapshot_folder(allocation)), digest, chunks)


def take_requested_snapshot(allocation_id: str) -> None:
    """Take the snapshot that was requested last, unless that is done. The caller excludes a second run."""
    rows = Allocation.objects.select_related("deployment", "owner", "node__identity")
    if (allocation := rows.filter(pk=allocation_id, status=Allocation.Status.RUNNING).first()) is None:
        return
    folder = get_snapshot_folder(allocation)
    round_id, last = _read_state(folder / REQUESTED, str), _read_state(folder / OUTCOME, SnapshotOutcome)
    if round_id is None or (last is not None and last.round_id == round_id):
        return
    has_offered = last is not None and last.has_offered
    try:
        response = _take_snapshot(allocation, ResultsStore(folder), has_offered=has_offered)
    except MissingChunkError:  # the last snapshot was damaged or deleted, so the next one reads everything
        (folder / SNAPSHOT).unlink(missing_ok=True)
        response = SnapshotResponse()
    except (Refusal, ExecutorError, OSError, EOFError, ValueError) as error:
        logger.info("no snapshot of the results of %s: %s", allocation.pk, error)
        is_lasting = isinstance(error, Refusal) and error.code in (
            NO_SPACE,
            TOO_LARGE,
            "unfit_files",
            "files_full",
        )
        response = SnapshotResponse(problem=str(error) if is_lasting else "")
    newest = _read_state(folder / SNAPSHOT, Snapshot) or Snapshot()
    BundleStore(folder).clean({newest.digest}, older_s=0)
    schedule_volume_measurement(allocation.node, folder)
    _write_state(folder / OUTCOME, SnapshotOutcome(round_id, response, has_offered or bool(response.bundle)))


def take_single_snapshot(allocation: Allocation, store: ResultsStore) -> SnapshotResponse:
    """Take a snapshot into an empty store. No later one makes up for a file that is being saved, so wait for it."""
    deadline = time.monotonic() + NUMBERS.results_save_s
    while True:
        is_patient = time.monotonic() < deadline
        response = _take_snapshot(allocation, store, has_offered=is_patient)
        has_results = (store.root / SNAPSHOT).exists()
        if response.bundle or not has_results:
            return response
        if not is_patient:
            raise Refusal("no_snapshot", "it was always in the middle of saving a file", status=409)
        sleep_unless_stopping(RESCAN_S)


def _take_snapshot(allocation: Allocation, store: ResultsStore, *, has_offered: bool) -> SnapshotResponse:
    """Return the response with a new snapshot, or without one if the job has no results that are fit for a copy."""
    watcher = AttemptWatcher(allocation)
    limits, stored_bytes = [measure_snapshot_space(allocation)], 0

    def check_chunk(size: int) -> None:
        nonlocal stored_bytes
        raise_if_stopping()
        watcher.require_running()
        stored_bytes += size
        if size:
            require_copy_space(stored_bytes, limits, written_bytes=stored_bytes - size)

    previous = _read_state(store.root / SNAPSHOT, Snapshot) or Snapshot()
    max_bytes = ResultsLimit.for_job(allocation).stored_max_bytes
    with ResultsBuilder(store, neighbor=ResultsStore.for_job(allocation), on_chunk=check_chunk) as bundle:
        builder = SnapshotBuilder(store, bundle, previous, time.time(), max_bytes)
        places = _scan_execution(allocation, builder, previous.signatures)
        require_running_attempt(allocation.pk, allocation.attempt)
        paths = allocation.parsed_spec.results
        if not builder.has_results(paths):
            return SnapshotResponse()
        snapshot = builder.finish(paths)
    # Without an earlier snapshot, nobody knows whether the file that is being saved had a version before. If it had,
    # a copy without it would lose all progress.
    may_have_progress = has_offered or allocation.attempt > 1 or bool(allocation.checkpoint)
    is_offered = previous.is_offered or not (may_have_progress and builder.may_lack_saved_file())
    _write_state(store.root / SNAPSHOT, replace(snapshot, is_offered=is_offered))
    return SnapshotResponse(bundle=snapshot.digest, places=places) if is_offered else SnapshotResponse()


def _scan_execution(allocation: Allocation, builder: SnapshotBuilder, signatures: list[str]) -> list[str]:
    """Give the builder the results in the running execution, and return their absolute paths.

    The engine's archives are of no use here: they do not show whether a file has changed, and until one is read to its
    end, the engine does not even stop the container.
    """
    executor, execution_id = require_local_execution(allocation)
    spec = allocation.parsed_spec
    request = ScanRequest(paths=list(spec.results), signatures=signatures, settle_s=NUMBERS.results_settle_s)
    if spec.keep_changes:
        changes = build_change_filter(allocation)
        request["skipped"] = [f"{len(spec.named_results)}/{os.fsdecode(path)}" for path in changes.skipped]
        if not signatures:  # later scans have those of the scan before
            request["signatures"] = [
                compute_signature(f"{len(spec.named_results)}/{path}", status)
                for path, status in executor.list_unchanged_files(execution_id, changes.folder).items()
                if os.fsencode(path) not in changes.inherited
            ]
    command = ExecCommand(files=SCAN, withheld=list_secret_paths(spec))
    with closing(executor.open_terminal(execution_id, command)) as terminal:
        terminal.write(json.dumps(request).encode() + b"\n")
        with open_chunk_stream(_read_stdout(terminal)) as output:
            header = json.loads(output.readline(LINE_MAX_BYTES))
            if spec.keep_changes:
                builder.bundle.keep_only_changes(changes, header.get("places", ())[:-1])
            builder.add_scan(output)
        exit_code = terminal.wait()
    # A job that was killed meanwhile may have left half a file, which nobody changes any more.
    if exit_code or executor.inspect(execution_id).state is not ExecutionState.RUNNING:
        raise ExecutorError(Cause.GONE, f"the scan was interrupted: {header.get('error', exit_code)}")
    return list(header["places"])


def _read_stdout(terminal: Terminal) -> Iterator[bytes]:
    for stream, data in iter(terminal.read, None):
        if stream == "stdout":
            yield data


def _read_state[State](path: Path, kind: type[State]) -> State | None:
    try:
        return TypeAdapter(kind).validate_python(json.loads(path.read_bytes()))
    except FileNotFoundError, ValueError:
        return None


def _write_state(path: Path, state: object) -> None:
    # pydantic's own JSON refuses file names that are not UTF-8.
    text = json.dumps(TypeAdapter(type(state)).dump_python(state))
    with open_atomic_file(path) as handle, os.fdopen(handle, "w", closefd=False) as file:
        file.write(text)


@dataclass(frozen=True, slots=True)
class FileSighting:
    """The content that a changing file had at a time. `fingerprint` is empty unless it could be a log."""

    at: float
    size: int = 0
    fingerprint: str = ""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot's bundle, and what the next snapshot of the same attempt needs to know about it.

    `signatures` identify the files that need not be read again. `changing` has the files that were not taken, by path.
    `is_offered`: it is fit for a copy.
    """

    digest: str = ""
    signatures: list[str] = field(default_factory=list)
    changing: dict[str, FileSighting] = field(default_factory=dict)
    is_offered: bool = False


class SnapshotBuilder:
    """Builds one snapshot in `bundle`."""

    def __init__(
        self, store: ResultsStore, bundle: ResultsBuilder, previous: Snapshot, now: float, max_bytes: int
    ) -> None:
        self._max_bytes = max_bytes
        self.bundle, self._previous, self._now = bundle, previous, now
        earlier_entries = (
            include_external_links(store.read_entries(previous.digest)) if previous.digest else ()
        )
        self._earlier = {entry.path: entry for entry in earlier_entries if entry.path[:1].isdigit()}
        self._signatures: dict[bytes, str] = {}
        self._changing: dict[str, FileSighting] = {}
        self._size = 0

    def add_scan(self, output: IO[bytes]) -> None:
        """Store the entries that follow the first line of a scan. Raise Refusal if they are too large."""
        while line := output.readline(LINE_MAX_BYTES):
            scanned: ScannedEntry = json.loads(line)
            path, kind = os.fsencode(scanned["path"]), scanned["type"]
            if self.bundle.is_skipped(path):
                self._skip_entry(scanned, output)
            elif kind == UNREADABLE:
                self._changing[scanned["path"]] = FileSighting(self._now)
            elif kind == UNCHANGED:
                self._signatures[path] = scanned["signature"]
                self.bundle.note_present([path])
                if path in self._earlier:  # otherwise it is no result
                    self._add_entry(self._earlier[path])
            elif kind == LINK:
                self._add_entry(BundleEntry(path, LINK, to=os.fsencode(scanned["to"])))
            elif kind == FOLDER:
                # Its time would make a new snapshot of each temporary file.
                self._add_entry(BundleEntry(path, FOLDER, scanned["mode"] & MODE_MAX | 0o500))
            else:
                self._receive_file(path, scanned, output)

    def _skip_entry(self, scanned: ScannedEntry, output: IO[bytes]) -> None:
        if scanned["type"] == FILE:
            for _ in _read_content(output, scanned["size"]):
                continue
            output.readline(LINE_MAX_BYTES)
        if "signature" in scanned:
            self._signatures[os.fsencode(scanned["path"])] = scanned["signature"]

    def _receive_file(self, path: bytes, scanned: ScannedEntry, output: IO[bytes]) -> None:
        size = scanned["size"]
        # Holes take no space in the store, so only this keeps them from being read for days.
        if self._size + size > self._max_bytes and not self.bundle.may_be_unchanged(path, size):
            name = quote_file_name(path.partition(b"/")[2])
            detail = f"with {name}, they are larger than the disk that the job may use"
            raise Refusal(TOO_LARGE, detail, status=413)
        chunks = self.bundle.store_content(_read_content(output, size), size)
        mode, modified = scanned["mode"] & MODE_MAX | 0o400, format_mtime(scanned["modified_ns"])
        entry = BundleEntry(path, FILE, mode, size, chunks, modified=modified)
        verdict = output.readline(LINE_MAX_BYTES)
        if verdict == STABLE:
            self._add_entry(entry)
            if "signature" in scanned:
                self._signatures[path] = scanned["signature"]
        elif verdict != CHANGED:
            self._changing[scanned["path"]] = FileSighting(self._now)
        elif self._extends_earlier_version(entry) or self._has_grown_for_long(entry):
            self._add_entry(entry)
        else:
            self._changing[scanned["path"]] = self._find_first_sighting(entry) or self._build_sighting(entry)

    def _add_entry(self, entry: BundleEntry) -> None:
        with suppress(InvalidBundleError):  # the end of the attempt reports a name that cannot be stored
            if self.bundle.add_entry(entry):
                self._size += entry.size
        if len(self.bundle.entries) > NUMBERS.results_max_count:
            raise InvalidBundleError(f"there are more than {NUMBERS.results_max_count:,} files and folders")

    def _extends_earlier_version(self, entry: BundleEntry) -> bool:
        """Return whether the earlier version is a prefix. Growth proves nothing: `torch.save` only appends, too."""
        earlier = self._earlier.get(entry.path)
        if earlier is None or not 0 < earlier.size <= entry.size:
            return False
        return self._hash_prefix(entry, earlier.size) == self._hash_prefix(earlier, earlier.size)

    def _has_grown_for_long(self, entry: BundleEntry) -> bool:
        """Return whether a text has only grown for longer than a save takes. A busy log gets its first version so."""
        sighting = self._find_first_sighting(entry)
        return bool(sighting and sighting.fingerprint and self._now - sighting.at >= NUMBERS.results_save_s)

    def _find_first_sighting(self, entry: BundleEntry) -> FileSighting | None:
        """Return what an earlier scan saw of a changing file, if the file still begins with that."""
        sighting = self._previous.changing.get(decode_file_name(entry.path))
        if sighting is None or not 0 < sighting.size <= entry.size:
            return None
        if sighting.fingerprint and sighting.fingerprint != self._hash_prefix(entry, sighting.size):
            return None
        return sighting

    def _build_sighting(self, entry: BundleEntry) -> FileSighting:
        is_text = bool(entry.size) and b"\0" not in next(self.bundle.read_content(entry))
        return FileSighting(self._now, entry.size, self._hash_prefix(entry, entry.size) if is_text else "")

    def _hash_prefix(self, entry: BundleEntry, size: int) -> str:
        whole_chunks, rest = divmod(size, BUNDLE_CHUNK_BYTES)
        last = replace(entry, chunks=entry.chunks[whole_chunks:])
        tail = next(self.bundle.read_content(last))[:rest] if rest else b""
        return compute_chunk_digest("".join(entry.chunks[:whole_chunks]).encode() + tail)

    def has_results(self, paths: Sequence[str]) -> bool:
        """Return whether anything was found at one of the paths, in this scan or an earlier one."""
        return any(top in self.bundle.entries or top in self._earlier for top in _list_top_names(paths))

    def may_lack_saved_file(self) -> bool:
        """Return whether a file is missing that is probably just being saved."""
        return any(
            self._now - sighting.at < NUMBERS.results_save_s and os.fsencode(path) not in self._earlier
            for path, sighting in self._changing.items()
        )

    def _drop_unfinished_folders(self) -> None:
        """Leave out the files of a new folder that lacks one of them: a job would continue with half a checkpoint.

        A file that the last scan has seen changing may never be finished, and no longer holds its folder back.
        """
        lacking = [
            os.fsencode(path)
            for path in self._changing.keys() - self._previous.changing.keys()
            if not is_log_name(posixpath.basename(path))
        ]
        entries = self.bundle.entries
        # A folder itself lacks files if it was being deleted.
        folders = {path if path in entries else posixpath.dirname(path) for path in lacking}
        folders = {path for path in folders if b"/" in path and path not in self._earlier}
        for path in [path for path in entries if posixpath.dirname(path) in folders] if folders else ():
            if entries[path].type != FOLDER:
                del entries[path]
                self._signatures.pop(path, None)
        for path in folders and folders - set(map(posixpath.dirname, entries)):
            entries.pop(path, None)

    def finish(self, paths: Sequence[str]) -> Snapshot:
        """Return the snapshot of the results that the ensemble lists as `paths`."""
        self._drop_unfinished_folders()
        # A job may replace its whole folder, which is then absent for a moment.
        lacks_path = any(
            top in self._earlier and top not in self.bundle.entries for top in _list_top_names(paths)
        )
        if self._changing or lacks_path:
            for entry in self._earlier.values():
                self.bundle.add_entry(entry)
        else:
            self.bundle.confirm_read_whole()
        digest = self.bundle.finish(paths).digest
        return Snapshot(digest, list(self._signatures.values()), self._changing)


def _read_content(output: IO[bytes], size: int) -> Iterator[bytes]:
    for offset in range(0, size, BUNDLE_CHUNK_BYTES):
        wanted = min(BUNDLE_CHUNK_BYTES, size - offset)
        if len(data := output.read(wanted)) < wanted:
            raise EOFError("the scan ends in the middle of a file")
        yield data


def _list_top_names(paths: Sequence[str]) -> list[bytes]:
    return [b"%d" % position for position in range(len(paths))]
