"""The newest results of a job as a download, and the note that results were fetched once a download has ended."""

import os
import tarfile
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import batched
from pathlib import PurePosixPath
from typing import Final, cast

from asgiref.sync import sync_to_async
from django.http import HttpResponseBase
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.browse.responses import (
    build_archive_end,
    build_download_response,
    build_stream_response,
)
from deployments.formats.archives import (
    FILES,
    ArchiveFilter,
    TarEntry,
    filter_archive,
    make_root_renamer,
)
from deployments.formats.entries import FILE, NS, parse_mtime_ns
from deployments.logs.responses import format_safe_file_stem
from deployments.models import ResultsVersion
from deployments.results.incremental import record_fetched_paths
from deployments.results.job_results import JobResults
from deployments.results.listing import PathInfo
from deployments.sharing.checks import CheckedStream

BATCH_SIZE: Final = 500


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
    spec, places = results.allocation.parsed_spec, dict(results.places)
    folder = "" if spec.keep_changes in spec.named_results else spec.keep_changes
    if folder in places and places.keys() & spec.named_results and not _has_other_changes(results, folder):
        del places[folder]
    infos = {name: results.inspect_path(place, entries_max=0) for name, place in places.items()}
    present = {name: results.places[name] for name, info in infos.items() if info is not None}
    if not present:
        raise Refusal("no_results", f"{results.allocation.deployment.name} has no results yet", status=409)
    paths = list(present.values())
    if [info and info.type for info in infos.values()] == ["file"]:
        return build_download_response(results.browser, *paths), paths
    file_name = f"{format_safe_file_stem(results.allocation, 'results')}.tar"
    chunks = ResultsArchive(results, present, folder).stream()
    return build_stream_response(results.browser, chunks, "application/x-tar", file_name), paths


def _has_other_changes(results: JobResults, folder: str) -> bool:
    """Return whether the job may have written files in its folder beside its named results."""
    listing = results.list_files()
    named = [place for name, place in results.places.items() if name != folder]
    is_named = (any(map(PurePosixPath(file.path).is_relative_to, named)) for file in listing.files)
    return not (listing.is_complete and all(is_named))


class ResultsArchive:
    """One archive of all `places`, each under the name that the job's `results` give it.

    `folder` is the name of the job's own folder. The named results in it are read along with it, and only once.
    """

    def __init__(self, results: JobResults, places: dict[str, str], folder: str) -> None:
        self._browser = results.browser
        self._tops = {
            PurePosixPath(place): _derive_top(name, place) for name, place in reversed(places.items())
        }
        self._unread = [PurePosixPath(place) for place in dict.fromkeys(places.values())]
        self._folder = PurePosixPath(places[folder]) if folder in places else None
        self._named = {PurePosixPath(place) for name, place in places.items() if name != folder}
        # Stored results have no unchanged uploads.
        self._is_result = None if results.reader else results.build_result_check()
        self._missing: list[str] = []

    def stream(self) -> Iterator[bytes]:
        """Yield the archive."""
        if self._folder:
            self._unread.remove(self._folder)
            yield from self._pack(self._folder, ArchiveFilter(self._rename, is_wanted=self._admit_entry))
        for place in self._unread:
            yield from self._pack(place, ArchiveFilter(make_root_renamer(self._tops[place])))
        yield build_archive_end(self._missing)

    def _pack(self, place: PurePosixPath, entries: ArchiveFilter) -> Iterator[bytes]:
        _, chunks = self._browser.start_operation("pack", str(place), leave_out=self._missing.append)
        with closing(chunks):
            yield from filter_archive(chunks, entries)

    def _locate(self, name: bytes) -> tuple[PurePosixPath, PurePosixPath]:
        """Return the absolute path for a name in the archive of the folder, and the nearest place at or above it."""
        assert self._folder is not None
        path = self._folder / os.fsdecode(name.partition(b"/")[2].lstrip(b"/"))
        return path, next(place for place in (path, *path.parents) if place in self._tops)

    def _rename(self, name: bytes) -> bytes:
        path, place = self._locate(name)
        top = PurePosixPath(os.fsdecode(self._tops[place]))
        return os.fsencode(top / path.relative_to(place)) + b"/" * name.endswith(b"/")

    def _admit_entry(self, item: TarEntry) -> bool:
        path, place = self._locate(item.name)
        if path in self._unread:
            if item.kind == tarfile.SYMTYPE:
                return False  # a named result comes with the content behind its link
            self._unread.remove(path)
        if place in self._named or self._is_result is None or path == place:
            return True
        modified = item.to_bundle_entry(b"", FILE).modified
        kind = "file" if item.kind in FILES else "other"
        info = PathInfo(
            name=path.name, type=kind, size=item.size, changed=parse_mtime_ns(modified or "0") // NS
        )
        above = (folder for folder in path.parents if place in folder.parents)
        return self._is_result(str(path), info) and all(
            self._is_result(str(folder), PathInfo(name=folder.name, type="folder")) for folder in above
        )


def _derive_top(name: str, place: str) -> bytes:
    steps = [step for step in name.split("/") if step not in ("", ".", "..")]
    return os.fsencode("/".join(steps) or place.rpartition("/")[2])


def record_fetched_versions(keys: Sequence[int], identity: Identity) -> None:
    """Note that a person has all files of these versions. That counts only for their own."""
    for batch in batched(keys, BATCH_SIZE, strict=False):
        versions = ResultsVersion.objects.filter(pk__in=batch, allocation__owner=identity, fetched_at=None)
        versions.update(fetched_at=timezone.now())


def call_when_sent(response: HttpResponseBase, record: Callable[[], object]) -> HttpResponseBase:
    """Return a streamed response that calls `record` after its last byte. One that breaks off does not."""
    assert isinstance(response, CheckedStream)
    chunks = cast("AsyncIterator[bytes]", response.streaming_content)

    async def stream() -> AsyncIterator[bytes]:
        async for chunk in chunks:
            yield chunk
        await sync_to_async(record)()

    response.streaming_content = stream()
    return response
