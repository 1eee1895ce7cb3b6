"""Turns the archives in which releases up to 0.6 kept results into versions.

    DMS_HOME/work/deployments/<deployment>/<node>.<allocation>/attempt-<n>/results.tar

A migration has made a row without a digest for each. An archive is deleted last, so an interruption loses nothing.
"""

import logging
import os
import posixpath
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from django.conf import settings
from django.db.models import QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock
from capabilities.rules.full_disk import measure_free_bytes
from capabilities.rules.refusal import Refusal
from deployments.formats.archives import InvalidArchiveError, open_archive_file
from deployments.models import Allocation, ResultsVersion
from deployments.results.rules.descriptions import Omission
from deployments.results.versions import list_job_versions
from node.machines.rules.quantities import format_byte_size
from node.models import StoredFile
from node.storage.rules import DEPLOYMENTS
from node.storage.selectors import is_storage_in_use, list_stored_files
from node.storage.services import drop_stored_files
from workers.logs.storage import PREFIX, RESULTS_ARCHIVE, get_allocation_log_folder, get_logs_root
from workers.results.builder import ResultsBuilder, import_archive
from workers.results.store import ResultsStore
from workers.storage import attempts

logger = logging.getLogger(__name__)
CONVERT_ARCHIVES: Final = "workers.tasks.storage.convert_results"


def measure_archives(allocation: Allocation) -> dict[Path, int]:
    """Return the size of each archive of an allocation, in the home or in the site's storage, by its place."""
    sizes = {
        attempts.get_stored_file_path(row): row.size_bytes
        for row in attempts.load_stored_attempts(allocation, RESULTS_ARCHIVE).values()
    }
    folder = get_allocation_log_folder(allocation)
    for path in (*folder.glob(RESULTS_ARCHIVE), *folder.glob(f"{PREFIX}*/{RESULTS_ARCHIVE}")):
        try:
            sizes[path] = path.stat().st_size
        except FileNotFoundError:  # it has just been converted
            continue
    return sizes


def convert_archives(allocation: Allocation) -> None:
    """Convert the archives of an allocation, if it has any. Raise Refusal without space or the site's storage."""
    if not measure_archives(allocation):
        return
    with hold_file_lock(settings.DMS_HOME.path("run", "tasks", f"convert.{allocation.deployment_id}")):
        stored = attempts.load_stored_attempts(allocation, RESULTS_ARCHIVE)
        archives = {_parse_attempt(path, allocation): path for path in measure_archives(allocation)}
        for attempt, path in sorted(archives.items()):
            if attempt in stored:
                attempts.fetch_attempt_file(stored[attempt])
            if path.exists():
                _convert_archive(_find_row(allocation, attempt, is_newest=attempt == max(archives)), path)
            if attempt in stored:
                drop_stored_files(list_stored_files().filter(pk=stored[attempt].pk))
            path.unlink(missing_ok=True)


def list_unconverted_deployments() -> set[str]:
    """Return the deployments that have an archive on this node, or in the site's storage."""
    root = get_logs_root()
    paths = (*root.glob(f"*/*/{RESULTS_ARCHIVE}"), *root.glob(f"*/*/{PREFIX}*/{RESULTS_ARCHIVE}"))
    groups = _list_stored_archives().values_list("group", flat=True) if is_storage_in_use() else ()
    return {path.relative_to(root).parts[0] for path in paths} | {group.partition("/")[2] for group in groups}


def _list_stored_archives() -> QuerySet[StoredFile]:
    return list_stored_files().filter(
        group__startswith=f"{DEPLOYMENTS}/", name__endswith=f"/{RESULTS_ARCHIVE}"
    )


def convert_deployment_archives(deployment_id: str) -> None:
    """Convert the archives of a deployment. Those that fail stay for the next try."""
    instances = Allocation.objects.filter(deployment=deployment_id).order_by("-current", "-round")
    for allocation in instances.select_related("deployment", "owner"):
        try:
            convert_archives(allocation)
        except (Refusal, OSError) as error:
            logger.warning("converting the results of %s: %s", allocation.pk, error)


def _parse_attempt(path: Path, allocation: Allocation) -> int:
    """Return the attempt of an archive. In the layout of the first releases, only the last one has any."""
    number = path.parent.name.removeprefix(PREFIX)
    return int(number) if number.isdecimal() else allocation.attempt


def _find_row(allocation: Allocation, attempt: int, *, is_newest: bool) -> ResultsVersion:
    """Return the row for the archive in an attempt's folder. It is new if the timeline had forgotten the archive."""
    versions = list_job_versions(allocation).filter(is_final=True)
    if version := versions.filter(attempt=attempt).first():
        return version
    # Releases before 0.6 did not record the attempt, and an archive from another node lies in that of its last one.
    unconverted = next((version for version in versions.filter(digest="") if any(version.places)), None)
    if is_newest and unconverted:
        return unconverted
    instances = Allocation.objects.filter(
        deployment=allocation.deployment_id, ensemble_node=allocation.ensemble_node, name=allocation.name
    )
    writer = instances.filter(attempt__gte=attempt).order_by("attempt").first() or allocation
    return ResultsVersion(allocation=writer, attempt=attempt, is_final=True)


def _convert_archive(version: ResultsVersion, path: Path) -> None:
    status, store = path.stat(), ResultsStore.for_job(version.allocation)
    free_bytes = measure_free_bytes(settings.DMS_HOME.root)
    if free_bytes is not None and free_bytes - status.st_size < NUMBERS.home_min_free_bytes:
        detail = f"results of an earlier release need {format_byte_size(status.st_size)} of free disk to be converted"
        raise Refusal("disk_full", detail, status=507, hint=f"free some space; until then they are in {path}")
    with ResultsBuilder(store) as builder, open_archive_file(path) as archive:
        try:
            problems = import_archive(builder, archive, PlaceFinder(version).locate)
        except InvalidArchiveError as error:
            problems = [f"the rest of them is damaged: {error}"]
        version.digest, version.size_bytes = builder.finish(version.paths).digest, builder.measure_files()
    store.make_durable(version.digest)
    version.omissions += [Omission(problem).document() for problem in problems]
    version.taken_at = min(version.taken_at, datetime.fromtimestamp(status.st_mtime, UTC))
    version.save()
    store.upload_to_site_storage(version.digest)
    if problems:  # somebody may still rescue the rest
        path.replace(path.with_suffix(".damaged"))


class PlaceFinder:
    """Finds the position for each name in an archive. It adds the places that the version's row does not know."""

    def __init__(self, version: ResultsVersion) -> None:
        self._version = version
        version.paths = list(version.paths or version.allocation.parsed_spec.results)
        version.places = [*version.places, *[""] * len(version.paths)][: len(version.paths)]

    def locate(self, name: bytes) -> bytes:
        """Return the path in the bundle; empty for a name that leads out of the archive, as those of 0.2 may."""
        if any(step in (b"", b"..") for step in name.split(b"/")) or posixpath.normpath(name) == b".":
            return b""
        path = "/" + os.fsdecode(posixpath.normpath(name))
        for position, place in enumerate(self._version.places):
            if place and f"{path}/".startswith(f"{place}/"):
                return b"%d" % position + os.fsencode(path.removeprefix(place))
        return b"%d" % self._add_place(path)

    def _add_place(self, place: str) -> int:
        paths, places = self._version.paths, self._version.places
        for position, path in enumerate(paths):
            if not places[position] and place.endswith(
                posixpath.normpath(f"/{path.lstrip('/')}").rstrip("/")
            ):
                places[position] = place
                return position
        paths.append(place)
        places.append(place)
        return len(places) - 1
