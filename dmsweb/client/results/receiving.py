"""The steps that all downloads of results share: stage, flush, place, and say what has happened."""

import math
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import IO

from dmsweb.client.history.database import open_history
from dmsweb.client.history.results import Producer, ResultHistory, iter_downloaded_files
from dmsweb.client.results.assembly import ResultsAssembler, Retry, StagedResults
from dmsweb.client.results.manifest import RemoteManifest
from dmsweb.client.results.placement import (
    Destination,
    Origin,
    PlacementReport,
    ResultsPlacer,
    is_whole_folder,
)
from dmsweb.client.results.staging import (
    EARLIER,
    NEWEST_VERSIONS_KEPT,
    VERSIONS,
    WITHHELD,
    StagingArea,
    lock_folder,
    open_staging_area,
)
from dmsweb.client.session import NAMED_MAX, Reporter, SiteSession, find_joined_site, join_first
from dmsweb.client.uploads.downloaded_hashes import DownloadedHashes
from workers.browse.flush import flush_folder
from workers.browse.tree import FOLDER, Tree, format_file_name
from workers.browse.unpacker import Unpacker, UnpackOptions


@contextmanager
def stage_download(destination: Destination, source_path: str) -> Iterator[StagingArea]:
    """Give the space in which a download waits until it is whole."""
    destination.place.parent.mkdir(parents=True, exist_ok=True)
    base = destination.choose_staging_base(source_path)
    with open_staging_area(base, destination.place.name or "root") as area:
        yield area


def stage_archive(
    area: StagingArea, archive: IO[bytes], output: Reporter, on_progress: Callable[[int], None]
) -> tuple[dict[str, int], list[str]]:
    """Unpack the tar archive of one file or folder. Return its totals, and sentences about content that is missing."""
    missing: list[str] = []
    with Tree(os.open(area.root.parent, FOLDER)) as above:
        unpacker = Unpacker(
            above.root,
            area.root.name,
            UnpackOptions(spares_disk=True),
            missing.append,
            on_special_file=lambda text: output.log(f"left out: {text}"),
        )
        unpacker.unpack(archive, on_progress)
    return {"files": unpacker.files, "bytes": unpacker.bytes}, missing


def receive_manifest(
    manifest: RemoteManifest, job_id: str, destination: Destination, retry: Retry
) -> tuple[StagedResults, list[str]]:
    """Stage and place stored results. Return their totals, and the sentences of `place_download`."""
    session, header = manifest.session, manifest.header
    if is_whole_folder(manifest.requested_path) and destination.place.is_dir():
        destination = replace(destination, is_among_own_files=True)
    # A copy may lie anywhere, so later attempts must not take it for their own earlier state.
    producer = Producer(job_id, 0 if destination.began_at == math.inf else header.attempt, header.site)
    with closing(DownloadedHashes(session.home)) as hashes:
        with stage_download(destination, header.path) as area:
            earlier_results = iter_downloaded_files(session.home, destination.place)
            assembler = ResultsAssembler(manifest, area, destination.place, hashes)
            staged, files = assembler.assemble(earlier_results, retry), list(assembler.iter_staged_files())
            uploaded = staged.uploaded if header.knows_upload else None
            origin = Origin(producer=producer, path=header.path, uploaded=uploaded, deleted=manifest.deleted)
            displaced = place_download(session, area, origin, destination)
        hashes.record(files)
    return staged, displaced


def place_download(
    session: SiteSession, area: StagingArea, origin: Origin, destination: Destination
) -> list[str]:
    """Move a whole download to its place. Return sentences about the results that an edited file has displaced."""
    if site := find_joined_site(session):
        origin = replace(
            origin, producer=origin.producer._replace(site=site.did or site.name), is_upload_hearsay=True
        )
    flush_folder(area.root.parent)  # the site may delete its copy next
    with lock_folder(area.base), open_history(session.home, session.output) as history:
        results = ResultHistory(history)
        placer = ResultsPlacer(area, origin, destination, results)
        try:
            placer.place_all()
        finally:
            results.flush()
            _report_placement(session.output, placer.report)
    _flush_renames(area.base)
    return [
        f"{format_local_path(place)} has changed here meanwhile and stays; "
        f"the result is {format_file_name(result.name)} beside it"
        for place, result in placer.report.edited
    ]


def _flush_renames(folder: Path) -> None:
    """A file system's journal has the renames in their order, so the last one brings all to the disk."""
    with suppress(OSError), Tree(os.open(folder, FOLDER)) as tree:  # not all file systems can flush a folder
        os.fsync(tree.root)


def _report_placement(output: Reporter, report: PlacementReport) -> None:
    report_foreign_links(output, report.foreign_links)
    places, folders = (
        report.kept.places,
        {kind: format_local_path(path) for kind, path in report.kept.folders.items()},
    )
    if EARLIER in folders:
        output.warn(
            f"results have replaced your own {_list_places(places[EARLIER])}",
            f"yours stay in {folders[EARLIER]}",
        )
    if VERSIONS in folders:
        output.log(
            f"the earlier {_list_places(places[VERSIONS])} went to {folders[VERSIONS]}; "
            f"of each result, the newest {NEWEST_VERSIONS_KEPT} versions and the largest are kept"
        )
    if report.undeleted:
        output.log(f"deleted in the job, but not here: {_list_places(sorted(report.undeleted))}")
    if report.remaining:
        output.log(f"files of an earlier run remain beside the new ones: {_list_places(report.remaining)}")
    if report.beside:
        pairs = [
            f"{format_local_path(place)} as {format_file_name(new.name)}" for place, new in report.beside
        ]
        output.warn(
            f"results arrived under other names: {join_first(pairs, str)}",
            "they could replace your own files or run as your code; read them before you rename them",
        )
    if WITHHELD in folders:
        output.warn(
            f"{_list_places(places[WITHHELD])} went to {folders[WITHHELD]}",
            "results never write to a repository, an environment, a credential, an ignore file or a tool's settings",
        )


def _list_places(places: Sequence[Path]) -> str:
    return join_first(places, format_local_path)


def report_foreign_links(output: Reporter, links: Sequence[tuple[Path, str]]) -> None:
    """Name the links that point out of a download. They have no content, so nothing has failed."""
    for place, target in links[:NAMED_MAX]:
        output.log(
            f"left out: {format_local_path(place)} is a link that leads out of the results, "
            f"to {format_file_name(target)}"
        )
    if links[NAMED_MAX:]:
        output.log(f"left out: {len(links) - NAMED_MAX:,} more such links")


def format_local_path(path: Path) -> str:
    return format_file_name(str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path))
