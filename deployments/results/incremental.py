"""Describes a path of a version to a client that requests only the chunks it lacks, and records what has arrived."""

import os
import posixpath
from collections.abc import Iterator, Sequence
from itertools import chain

from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.formats.entries import FILE, ROOT, BundleEntry
from deployments.models import Allocation
from deployments.results.reader import ResultsReader
from deployments.results.rules.manifest import ManifestEntry, ManifestHeader, format_deletion_line
from deployments.results.versions import list_job_versions
from deployments.uploads.services import get_results_source, locate_job_bundle_store


def iter_manifest_lines(
    reader: ResultsReader, top: bytes, *, with_deletions: bool = False
) -> Iterator[bytes]:
    """Return the lines of the manifest for a name that the reader has resolved."""
    version, uploaded = reader.version, _find_uploaded_names(reader, top)
    deleted = (
        [name for name in reader.deleted_names if name != top and _is_within(name, top)]
        if with_deletions
        else []
    )
    header = ManifestHeader(
        version.digest,
        version.attempt,
        f"/{os.fsdecode(top)}",
        len(reader.list_names(top)),
        knows_upload=uploaded is not None,
        deleted=len(deleted),
        site=version.allocation.node.site,
    )
    lines = (
        ManifestEntry(entry, _join_name(top, entry.path) in uploaded if uploaded else False).to_json_line()
        for entry in reader.iter_entries(top)
    )
    deletions = (format_deletion_line(name.removeprefix(top).lstrip(b"/")) for name in deleted)
    return chain([header.to_json_line()], deletions, lines)


def _find_uploaded_names(reader: ResultsReader, top: bytes) -> set[bytes] | None:
    """Return the folders and the unchanged files of a version that the job was given; None if that is unknown."""
    allocation, names = reader.version.allocation, set[bytes]()
    workload, volumes = allocation.workload, allocation.parsed_spec.volumes
    unlisted = [volume.mount_destination for volume in volumes] + [file.path for file in workload.datasets]
    if any(_is_within(top, _make_name(place)) for place in unlisted):
        return None
    try:
        for mount in workload.files:
            folder = _make_name(mount.path)
            if mount.bundle and (_is_within(top, folder) or _is_within(folder, top)):
                for given in locate_job_bundle_store(allocation, mount.bundle).read_entries(mount.bundle):
                    name = _join_name(folder, given.path)
                    if _is_unchanged(reader.entries.get(name), given):
                        names.add(name)
    except Refusal:  # the upload is gone
        return None
    return names


def _is_unchanged(result: BundleEntry | None, given: BundleEntry) -> bool:
    return result is not None and (result.type, result.chunks, result.to) == (
        given.type,
        given.chunks,
        given.to,
    )


def require_version(allocation: Allocation, digest: str) -> ResultsReader:
    """Return the version of a job that has this digest. Raise Refusal if the site no longer has it."""
    if (reader := get_results_source().open_by_digest(allocation, digest)) is None:
        raise Refusal("results_changed", "the results changed on their way", status=409, hint="try again")
    return reader


def record_fetched_paths(reader: ResultsReader, identity: Identity, paths: Sequence[str]) -> bool:
    """Return whether the paths have all that a job wrote. If so, and its owner has them, note the version as fetched.

    A copy on somebody else's disk is none that the owner could rely on.
    """
    version = reader.version
    if _has_output_outside(reader, set(map(_make_name, paths))):
        return False
    if identity.pk == version.allocation.deployment.owner_id:
        versions = list_job_versions(version.allocation).filter(digest=version.digest, fetched_at=None)
        versions.update(fetched_at=timezone.now())
    return True


def _has_output_outside(reader: ResultsReader, tops: set[bytes]) -> bool:
    def is_covered(name: bytes) -> bool:
        return any(_is_within(name, top) for top in tops)

    if all(is_covered(_make_name(place)) for place in reader.version.places if place):
        return False  # without reading the list of all files
    lacking = {name for name, entry in reader.entries.items() if entry.type == FILE and not is_covered(name)}
    return bool(lacking and lacking - (_find_uploaded_names(reader, b"") or set()))


def _make_name(path: str) -> bytes:
    return os.fsencode(posixpath.normpath(f"/{path}")).lstrip(b"/")


def _join_name(top: bytes, path: bytes) -> bytes:
    return top if path == ROOT else posixpath.join(top, path)


def _is_within(name: bytes, top: bytes) -> bool:
    return not top or name == top or name.startswith(top + b"/")
