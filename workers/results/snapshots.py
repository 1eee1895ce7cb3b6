"""Takes snapshots of the results of jobs that run on this node, for the sites that copy them.

Each attempt has a store of its own, so that old chunks can be deleted at once, and the whole store with the attempt.
Beside the newest snapshot, its folder has:

    requested        the id of the round for which a snapshot was requested last
    outcome.json     the `SnapshotOutcome` of the last round
    snapshot.json    the `Snapshot` on which the next one builds
"""

import json
import logging
import os
import time
from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from pydantic import TypeAdapter

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.browse.rules import SCAN
from deployments.formats.archives import open_chunk_stream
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
from workers.browse.scanner import ScanRequest, compute_signature
from workers.exec.terminals import require_local_execution
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.results.builder import ResultsBuilder
from workers.results.limits import ResultsLimit
from workers.results.restoring import build_change_filter
from workers.results.snapshot_builder import LINE_MAX_BYTES, Snapshot, SnapshotBuilder
from workers.results.snapshot_folders import (
    get_snapshot_folder,
    measure_snapshot_space,
    schedule_volume_measurement,
)
from workers.results.store import ResultsStore, is_version_here, open_version
from workers.secrets.paths import list_secret_paths
from workers.streams import stream_requests
from workers.streams.node import is_sibling_node, read_node_stream, request_from_node
from workers.uploads.store import BundleStore, MissingChunkError, open_atomic_file

logger = logging.getLogger(__name__)
TAKE_SNAPSHOT: Final = "workers.tasks.streams.take_snapshot"
REQUESTED, OUTCOME, SNAPSHOT = "requested", "outcome.json", "snapshot.json"
RESCAN_S: Final = 3.0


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
            request = stream_requests.ResultsSnapshot(allocation.pk, round_id)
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
            request = stream_requests.SnapshotChunks(allocation.pk, digest, tuple(chunks))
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
