"""Reads the metrics files in a job's results. The cache has a summary of each, so only new bytes are read."""

from __future__ import annotations

import hashlib
import time
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from django.core.cache import cache
from pydantic import TypeAdapter, ValidationError

from capabilities.rules.refusal import Refusal
from deployments.access.browse.services import FileBrowser
from deployments.monitoring.curves.rules.columns import clean_curve_name
from deployments.monitoring.curves.rules.facts import JobMetrics, combine_summaries
from deployments.monitoring.curves.rules.files import FILES_MAX, MetricsFile, find_metrics_files
from deployments.monitoring.curves.rules.summary import FileSummary
from deployments.monitoring.results.job_results import JobResults
from deployments.monitoring.results.listing import PathInfo

BLOCK_BYTES: Final = 1 << 20
# If a file has more unread bytes than this, the older ones are skipped.
UNREAD_MAX_BYTES: Final = 128 << 20
# A request starts no further read after this time. The next request reads on.
READING_S: Final = 2.0
SUMMARY_KEPT_S: Final = 3 * 24 * 3600
ABSENT_CODES: Final = frozenset({"not_found", "not_a_file"})


@dataclass(slots=True)
class CachedSummary:
    """A summary, and the revision of its file that has been read to its end. That is empty while some is unread."""

    summary: FileSummary
    revision: str = ""


CACHED_SUMMARY: Final = TypeAdapter(CachedSummary)


def load_job_metrics(results: JobResults) -> JobMetrics:
    """Return the curves of a job. Raise Refusal if its results cannot be listed at the moment."""
    listing = results.list_files()
    files = find_metrics_files(listing)
    deadline = time.monotonic() + READING_S
    has_finished = results.allocation.status == results.allocation.Status.COMPLETED
    summaries: dict[MetricsFile, FileSummary] = {}
    is_reading, failure = False, ""
    for file in files[:FILES_MAX]:
        key = _build_cache_key(results.allocation.deployment_id, file)
        cached = _load_summary(key, file)
        try:
            while cached.revision != file.revision and not failure and time.monotonic() < deadline:
                cached = _read_next_block(results.browser, file, cached.summary)
                cache.set(key, CACHED_SUMMARY.dump_python(cached, mode="json"), SUMMARY_KEPT_S)
        except Refusal as refusal:
            failure = f"{clean_curve_name(file.name)} cannot be read at the moment: {refusal.detail}."
        is_reading |= cached.revision != file.revision and not failure
        if cached.summary.offset or cached.summary.last_line:
            summaries[file] = cached.summary.include_last_line(has_finished=has_finished)

    curves, notes = combine_summaries(summaries)
    if len(files) > FILES_MAX:
        notes.append(f"Only the newest {FILES_MAX} metrics files are read.")
    if is_reading:
        notes.append("The files are still being read, so the curves are not complete yet.")
    if failure:
        notes.append(failure)
    if summaries and results.saved:
        notes.append("These curves are from the copy on this site.")
    paths = {file.path for file in summaries}
    return JobMetrics(
        curves=curves,
        files=[file.name for file in summaries],
        changed_at=next((file.changed_at for file in listing.files if file.path in paths), None),
        notes=notes,
        is_reading=is_reading,
        has_read_failure=bool(failure),
    )


def _build_cache_key(deployment_id: str, file: MetricsFile) -> str:
    return f"metrics-summary:{deployment_id}:{hashlib.sha256(file.path.encode()).hexdigest()}"


def _load_summary(key: str, file: MetricsFile) -> CachedSummary:
    try:
        cached = CACHED_SUMMARY.validate_python(cache.get(key))
    except ValidationError:  # there is none, or another release has written it
        return CachedSummary(FileSummary(is_json=file.is_json))
    cache.touch(key, SUMMARY_KEPT_S)
    return cached


def _read_next_block(browser: FileBrowser, file: MetricsFile, summary: FileSummary) -> CachedSummary:
    """Return the summary with the next block of its file, or an empty one if the file was rewritten."""
    start = summary.read_from
    size, block = _read_range(browser, file.path, start)
    if not summary.is_continued_by(block):
        return CachedSummary(FileSummary(is_json=file.is_json))
    summary.add_block(block)
    if size - summary.offset > UNREAD_MAX_BYTES + BLOCK_BYTES:
        summary.skip_bytes(size - summary.offset - UNREAD_MAX_BYTES)
    return CachedSummary(summary, file.revision if start + len(block) >= size else "")


def _read_range(browser: FileBrowser, path: str, start: int) -> tuple[int, bytes]:
    """Return the size of a file and one block of it. A file that is gone counts as empty."""
    try:
        facts, chunks = browser.start_operation("read", path, start, BLOCK_BYTES)
    except Refusal as refusal:
        if refusal.code in ABSENT_CODES:
            return 0, b""
        raise
    block = bytearray()
    with closing(chunks):
        for chunk in chunks:
            block += chunk
            if len(block) > BLOCK_BYTES:  # another site sends more than it was asked for
                break
    try:
        return PathInfo.model_validate(facts).size, bytes(block[:BLOCK_BYTES])
    except ValidationError:
        raise Refusal("files_failed", "the answer about the file is invalid", status=502) from None
