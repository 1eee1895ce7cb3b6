"""Brings results home from other nodes and sites. Only the chunks that this node lacks travel."""

import base64
import itertools
import logging
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Final

from django.core.cache import cache
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.paging import prefix_related_fields
from capabilities.rules.full_disk import find_disk_full_refusal
from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import Bundle, compute_chunk_digest
from deployments.formats.entries import BUNDLE_CHUNK_BYTES, FOLDER, LINK, InvalidBundleError
from deployments.models import RELATED_DEFERRED_FIELDS, Allocation, Part, ResultsVersion
from deployments.models.allocation import END_KNOWN_AT
from deployments.remote.services.routing import (
    build_instance_reference,
    load_allocation_site,
    route_to_destination,
)
from deployments.results.copies import NO_SPACE, require_copy_space
from deployments.results.reader import ResultsReader
from deployments.results.release import require_results_destination
from deployments.results.rules.descriptions import ORIGINALS_FILE, PATHS_FILE, AttemptResults, Omission
from deployments.results.statements import ResultsAwaitSpace
from deployments.results.versions import list_job_versions, record_results
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.paths import build_allocation_path
from deployments.services.timeline import is_on_timeline, record_timeline_event
from deployments.uploads.messages import ResultsResponse
from node.selectors import local_node
from node.wake import NETWORK_QUEUE, enqueue_now
from workers.logs.remote import is_log_pending
from workers.results.conversion import CONVERT_ARCHIVES, measure_archives
from workers.results.finding import (
    find_attempt_results,
    find_final_results,
    find_version_on_worker,
    has_pending_results,
    has_results_elsewhere,
)
from workers.results.retention import drop_superseded_versions
from workers.results.snapshots import SiteSnapshots
from workers.results.store import ResultsStore, is_version_here, open_version
from workers.runtime.task_locks import run_exclusively
from workers.uploads.fetcher import BundleFetcher, fetch_chunks_from_site
from workers.uploads.store import MissingChunkError

logger = logging.getLogger(__name__)
DUE_MAX: Final = 1_000
GONE: Final = Omission("the machine that ran it no longer has its results")

# The list of a version's entries may have 512 MiB, which is 500 bytes for each of the most files.
LIST_CHUNKS_MAX: Final = 1_024


class AllocationResults:
    """Implements `deployments.worker_interfaces.ResultSource`."""

    def open(self, allocation: Allocation, attempt: int | None = None) -> ResultsReader | None:
        """Return the reader of the newest ended attempt that this node has, or of one attempt."""
        version = (
            find_final_results(allocation) if attempt is None else find_attempt_results(allocation, attempt)
        )
        return open_version(version) if version else None

    def open_by_digest(self, allocation: Allocation, digest: str) -> ResultsReader | None:
        """Return the reader of any version of the job that this node has."""
        version = list_job_versions(allocation).filter(digest=digest).first()
        return open_version(version) if version and is_version_here(version) else None

    def awaited(self, allocation: Allocation) -> bool:
        """Say whether the results are still on their way. Large ones of an earlier release begin their conversion."""
        if sum(measure_archives(allocation).values()) > NUMBERS.storage_inline_max_bytes:
            enqueue_now(CONVERT_ARCHIVES, allocation.deployment_id, queue=NETWORK_QUEUE)
            return True
        return has_pending_results(allocation, timezone.now())


def has_pending_output(allocation: Allocation) -> bool:
    """Say whether the log or the results of an ended allocation are still on their way."""
    now = timezone.now()
    return is_log_pending(allocation, now) or has_pending_results(allocation, now)


@run_exclusively
def fetch_if_due(allocation_id: str) -> None:
    """Bring the results of an ended allocation here, unless they are here or there are none. The sweep repeats this."""
    rows = Allocation.objects.select_related("node__identity", "deployment", "owner")
    allocation, started_at = rows.filter(pk=allocation_id).first(), time.time()
    if allocation is None or not has_results_elsewhere(allocation):
        return
    try:
        if site := load_allocation_site(allocation):
            _fetch_from_site(allocation, site)
        elif version := find_version_on_worker(allocation):
            _fetch_from_worker(allocation, version)
        drop_superseded_versions(allocation, started_at)
    except (Refusal, OSError, ValueError, TypeError) as error:  # the last two for a senseless answer
        logger.info("the results of %s: %s", allocation.pk, error)
        if _is_own_disk_full(error):
            _report_full_disk(allocation)


def _is_own_disk_full(error: Exception) -> bool:
    if isinstance(error, Refusal):  # one with the code of a full disk may be the answer of the other site
        return error.code == NO_SPACE or bool(find_disk_full_refusal(error.__cause__ or error.__context__))
    return bool(find_disk_full_refusal(error))


def _report_full_disk(allocation: Allocation) -> None:
    event = ResultsAwaitSpace(allocation.name, allocation.node.name, local_node().name)
    if not is_on_timeline(allocation.deployment, event, since=allocation.end_known_at):
        record_timeline_event(allocation.deployment, EventKind.NOTICE, event, allocation=allocation)


def _fetch_from_site(allocation: Allocation, site: str) -> None:
    response = request_version(allocation, site)
    if not response.awaited:
        left, digest = response.to_record(), response.bundle or ""
        if digest:
            left, digest = _fetch_version(allocation, left, digest, map(base64.b64decode, response.chunks))
        record_results(allocation, left, digest)


def request_version(allocation: Allocation, site: str) -> ResultsResponse:
    """Ask the site that ran the allocation which results it has left. Raise Refusal if it does not answer."""
    part = Part.objects.filter(deployment=allocation.deployment_id, site=site).first()
    request = build_instance_reference(allocation, part or Part(epoch=0)).wire()
    behavior = build_allocation_path(allocation.deployment_id, "results/version")
    try:
        to = require_results_destination(allocation)
        response = route_to_destination(to, behavior, request, timeout_s=NUMBERS.files_answer_s)
    except Refusal as refusal:
        if refusal.code == "not_found":
            return ResultsResponse.from_record(AttemptResults(omissions=(GONE,)), "")
        raise
    return ResultsResponse.model_validate(response.payload, extra="ignore")


def _fetch_from_worker(allocation: Allocation, version: ResultsVersion) -> None:
    """Fetch a version whose row the worker node has written. It changes only if the files cannot come."""
    left, digest = _fetch_version(allocation, version.record, version.digest)
    if not digest:
        omissions = [omission.document() for omission in left.omissions]
        ResultsVersion.objects.filter(pk=version.pk).update(
            digest="", size_bytes=0, places=[], omissions=omissions
        )
        record_results(allocation, left, "")


def _fetch_version(
    allocation: Allocation, left: AttemptResults, digest: str, received: Iterable[bytes] = ()
) -> tuple[AttemptResults, str]:
    """Return the record of what has come, and its digest. Raise Refusal if another try may bring it."""
    _discard_abandoned_version(allocation, digest)
    transfer = ResultsTransfer(
        allocation, digest, require_space=partial(require_copy_space, limits=()), received=received
    )
    try:
        paths, size = transfer.run(len(left.places))
    except MissingChunkError:
        raise  # this node has lost a chunk, and the other one still has it
    except InvalidBundleError as error:
        omissions = [Omission(f"they came damaged: {error.detail}")]
    except Refusal as refusal:
        if refusal.code in ("files_missing", "not_found") and refusal.status in (404, 409):
            omissions = [GONE]
        else:
            raise
    else:
        return replace(left, paths=tuple(paths), size=size), digest
    return AttemptResults(omissions=(*left.omissions, *omissions)), ""


def _discard_abandoned_version(allocation: Allocation, digest: str) -> None:
    """Keep at most one incomplete version. A site could otherwise fill the disk by naming a new one each time."""
    key = f"results-fetch:{allocation.pk}"
    if (earlier := cache.get(key, digest)) != digest:
        ResultsStore.for_job(allocation).discard_unused([earlier], time.time())
    cache.set(key, digest, NUMBERS.results_late_s)


def list_pending_remote_results(now: datetime) -> list[str]:
    """Return the allocations on other nodes and sites whose results are not here yet."""
    rows = (
        Allocation.objects.alias(known_end=END_KNOWN_AT)
        .filter(
            spec__results__isnull=False,
            status__in=states.ALLOCATION_TERMINAL,
            attempt__gt=0,
            known_end__gt=now - timedelta(seconds=NUMBERS.results_late_s),
        )
        .exclude(node=local_node())
    )
    rows = (
        rows.select_related("deployment", "node")
        .defer(*prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS))
        .order_by("ended_at")
    )
    return list(
        itertools.islice((row.pk for row in rows.iterator() if has_pending_results(row, now)), DUE_MAX)
    )


class ResultsTransfer:
    """One fetch. It is its own `ChunkSource`, so that it can limit what a site sends.

    `require_space` gets the bytes that are about to come, and `require_wanted` is called for each chunk.
    Both may raise. `received` are chunks that have come unasked, which are used only if the version needs them.
    """

    def __init__(
        self,
        job: Allocation,
        digest: str,
        *,
        require_space: Callable[[int], None],
        require_wanted: Callable[[], None] = lambda: None,
        received: Iterable[bytes] = (),
    ) -> None:
        self.name = job.node.name
        # The time for which it has waited for data that came: a machine that is off does not use the line.
        self.busy_s = 0.0
        self._job, self._digest, self._store = job, digest, ResultsStore.for_job(job)
        self._require_space, self._require_wanted = require_space, require_wanted
        self._received = {compute_chunk_digest(data): data for data in received}
        # The first chunk is the bundle's document.
        self._approved_bytes = BUNDLE_CHUNK_BYTES

    def run(self, positions: int, stopped: Callable[[], bool] = lambda: False) -> tuple[list[str], int]:
        """Bring the version here. Return its paths of `results`, and the size of its files. Raise Refusal."""
        with self._store.protect_chunks():
            BundleFetcher(
                self._store, self._digest, self, lambda text: None, stopped, self._approve
            ).fetch_missing(None)
            # The site's storage may be away, and gets the version later.
            self._store.commit_bundle(self._digest, uploads=False)
        paths_and_size = self._validate_layout(positions)
        self._store.make_durable(self._digest)
        return paths_and_size

    def _approve(self, bundle: Bundle, missing_bytes: int) -> None:
        """Raise Refusal unless this site takes the bundle, and has space for its next `missing_bytes`."""
        if bundle.type != FOLDER or len(bundle.list) > LIST_CHUNKS_MAX:
            raise InvalidBundleError(f"the results of {self.name} are no folder, or list too many files")
        if missing_bytes:
            self._require_space(missing_bytes)
        self._approved_bytes += missing_bytes

    def fetch(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
        """Yield chunks of the version. A site could announce small chunks and send large ones, so count them."""
        self._require_wanted()
        waiting_since = time.monotonic()
        for data in self._open_chunks(digest, groups):
            self.busy_s += time.monotonic() - waiting_since
            waiting_since = time.monotonic()
            self._require_wanted()
            self._approved_bytes -= len(data)
            if self._approved_bytes < 0:
                raise InvalidBundleError(f"{self.name} sends more than it has announced", status=409)
            yield data

    def _open_chunks(self, digest: str, groups: Sequence[Sequence[str]]) -> Iterator[bytes]:
        job = self._job
        # The fetcher asks again for the others.
        if at_hand := [chunk for group in groups for chunk in group if chunk in self._received]:
            return map(self._received.pop, at_hand)
        if not job.node.site:
            return SiteSnapshots().read_chunks(job, digest, (chunk for group in groups for chunk in group))
        part = Part.objects.filter(deployment=job.deployment_id, site=job.node.site).first()
        if part is None:
            raise Refusal("not_found", f"the site of {self.name} is no longer known", status=404)
        request = build_instance_reference(job, part).wire() | {"Attempt": job.attempt, "Bundle": digest}
        behavior = build_allocation_path(job.deployment_id, "results/chunks")
        return fetch_chunks_from_site(require_results_destination(job), behavior, request, groups)

    def _validate_layout(self, positions: int) -> tuple[list[str], int]:
        """Return the paths and the size. Raise InvalidBundleError unless the bundle is a version of so many paths."""
        tops, size = {b"%d" % position for position in range(positions)}, 0
        invalid = InvalidBundleError(f"{self.name} has sent other paths than those of the job")
        for entry in self._store.read_entries(self._digest):
            if entry.path.partition(b"/")[0] in tops:
                size += entry.size
                is_valid = entry.type != LINK or entry.path not in tops
            else:
                is_valid = not entry.links and entry.path in (
                    b".",
                    PATHS_FILE.encode(),
                    ORIGINALS_FILE.encode(),
                )
            if not is_valid:
                raise invalid
        paths = self._store.read_paths(self._digest)
        if paths is None or len(paths) != positions:
            raise invalid
        return paths, size
