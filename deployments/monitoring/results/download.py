"""The newest results of a job as a download, whether it runs, waits or has ended."""

import os
from collections.abc import Iterator, Mapping
from contextlib import closing
from functools import partial

from django.http import HttpResponseBase

from capabilities.rules.refusal import Refusal
from deployments.access.browse.responses import build_download_response, build_stream_response
from deployments.access.browse.services import FileBrowser
from deployments.lifecycle.allocation.logs import format_safe_file_stem
from deployments.monitoring.results.job_results import JobResults
from deployments.spec.formats.archives import (
    BUFFER_BYTES,
    END,
    ArchiveFilter,
    coalesce_chunks,
    make_root_renamer,
    open_chunk_stream,
)
from deployments.storage.results.completed_downloads import call_when_sent
from deployments.storage.results.incremental.services import record_fetched_paths


def build_results_download(results: JobResults, path: str = "") -> HttpResponseBase:
    """Return the file or folder at an absolute `path`, or else all results. Raise Refusal if there are none.

    They come as a tar archive, unless they are a single file.
    """
    reader = results.reader
    response, paths = (
        (build_download_response(results.browser, path), [path]) if path else _download_all(results)
    )
    if reader is None:
        return response
    return call_when_sent(response, partial(record_fetched_paths, reader, results.identity, paths))


def _download_all(results: JobResults) -> tuple[HttpResponseBase, list[str]]:
    """Return the response, and the absolute paths that it has."""
    # The folder of the changes has the named results, too, under longer names.
    spec, places = results.allocation.parsed_spec, dict(results.places)
    if places.keys() & spec.named_results:
        places.pop(spec.keep_changes, None)
    infos = {name: results.inspect_path(place, entries_max=0) for name, place in places.items()}
    present = {name: results.places[name] for name, info in infos.items() if info is not None}
    if not present:
        raise Refusal("no_results", f"{results.allocation.deployment.name} has no results yet", status=409)
    if [info and info.type for info in infos.values()] == ["file"]:
        return build_download_response(results.browser, *present.values()), list(present.values())
    file_name = f"{format_safe_file_stem(results.allocation, 'results')}.tar"
    chunks = coalesce_chunks(_pack_places(results.browser, present))
    return build_stream_response(results.browser, chunks, "application/x-tar", file_name), list(
        present.values()
    )


def _pack_places(browser: FileBrowser, places: Mapping[str, str]) -> Iterator[bytes]:
    """Yield one archive, in which each place has the name that the job's `results` give it."""
    for name, place in places.items():
        steps = [step for step in name.split("/") if step not in ("", ".", "..")]
        top = "/".join(steps) or place.rpartition("/")[2]
        _, chunks = browser.start_operation("pack", place)
        with closing(chunks), open_chunk_stream(chunks) as archive:
            yield from ArchiveFilter(make_root_renamer(os.fsencode(top))).filter_entries(archive)
            while archive.read(BUFFER_BYTES):  # a session that is not read to its end counts as failed
                continue
    yield END
