"""Compares uploaded files by their content. The digest of a bundle also depends on the times of its files."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.ensemble.workload.files import FileSpec
from deployments.ensemble.workload.model import Workload
from deployments.formats.bundle import compute_chunk_digest, split_into_chunks
from deployments.formats.entries import (
    FOLDER,
    BundleEntry,
    align_entries_by_path,
    decode_file_name,
    include_external_links,
    quote_file_name,
)
from deployments.uploads.services import (
    find_bundle_origin,
    load_build_ignore_rules,
    locate_bundle_store,
)

# Two clones of one commit differ in there.
GIT: Final = b".git"
NAMED_MAX: Final = 3
# Translated texts have one of these, unless the compose file asks for another.
USUAL_MODES: Final = ("", "0444", "0755")


class BundleComparer:
    """Compares the bundles of one owner, each pair once."""

    def __init__(self, owner: Identity) -> None:
        self._owner = owner
        self._is_same = cache(self._compare_bundles)

    def reuse_identical_bundles(self, workload: Workload, before: Workload) -> Workload:
        """Return an execution with the bundles of the one `before` in place of those with the same content."""
        old_bundles = {file.path: file.bundle for file in before.files}
        files = (
            replace(file, bundle=old_bundles[file.path])
            if self._is_same(old_bundles.get(file.path), file.bundle, None)
            else file
            for file in workload.files
        )
        build, built = workload.build, before.build
        if (
            build
            and built
            and build.path == built.path
            and self._is_same(built.context, build.context, build.path)
        ):
            build = replace(build, context=built.context)
        return replace(workload, files=tuple(files), build=build)

    def has_same_texts(self, files: Sequence[FileSpec], before: Sequence[FileSpec]) -> bool:
        """Say whether files have the content of those `before`, where some bundles were texts of the ensemble."""
        bundles = {file.path for file in before if file.bundle}
        try:
            return self._fingerprint_files(files, bundles) == self._fingerprint_files(before, bundles)
        except Refusal:
            return False

    def _fingerprint_files(self, files: Sequence[FileSpec], bundles: Collection[str]) -> dict[str, object]:
        """Return what tells each file from another. The bundles at the places `bundles` are not opened."""
        fingerprints: dict[str, object] = {}
        for file in files:
            place = file.path
            if file.bundle and place not in bundles:
                # Only a bundle of a single file begins with a file.
                for number, entry in enumerate(
                    locate_bundle_store(self._owner, file.bundle).read_entries(file.bundle)
                ):
                    if entry.type != FOLDER:
                        fingerprints[f"{place}/{decode_file_name(entry.path)}" if number else place] = (
                            entry.chunks
                        )
            elif file.content is not None and file.mode in USUAL_MODES and not (file.uid or file.gid):
                fingerprints[place] = tuple(
                    map(compute_chunk_digest, split_into_chunks([file.content.encode()]))
                )
            else:
                fingerprints[place] = file
        return fingerprints

    def _compare_bundles(self, before: str | None, after: str | None, dockerfile: str | None) -> bool:
        if not before or not after:
            return False
        try:
            return before == after or (
                # A hook follows the origin of the bundle that the version has.
                find_bundle_origin(self._owner, before) == find_bundle_origin(self._owner, after)
                and next(_iter_differing_entries(self._owner, before, after, dockerfile), None) is None
                # The new version needs all of it, if it takes its place.
                and bool(locate_bundle_store(self._owner, before).commit_bundle(before))
            )
        except Refusal:
            return False


def describe_changed_files(owner: Identity, before: str, after: str, dockerfile: str | None = None) -> str:
    """Say which files differ between two bundles; "" if none. With a `dockerfile`, they are folders of a build."""
    try:
        entries = list(_iter_differing_entries(owner, before, after, dockerfile))
    except Refusal:
        return "other files"  # those of an old version may be gone
    paths = [entry.path for entry in entries if entry.type != FOLDER] or [entry.path for entry in entries]
    if not paths:
        origin = find_bundle_origin(owner, after)
        if origin == find_bundle_origin(owner, before):
            return ""
        return f"the same files, now from {origin.address if origin else 'an upload'}"
    named = [*map(quote_file_name, paths[:NAMED_MAX]), *([".."] if len(paths) > NAMED_MAX else [])]
    return f"{len(paths)} {'file' if len(paths) == 1 else 'files'}: {', '.join(named)}"


def _iter_differing_entries(
    owner: Identity, before: str, after: str, dockerfile: str | None
) -> Iterator[BundleEntry]:
    lists = (_iter_entries(owner, digest, dockerfile) for digest in (before, after))
    return (
        entry for old, new in align_entries_by_path(*lists) if _differ(old, new) and (entry := new or old)
    )


def _differ(old: BundleEntry | None, new: BundleEntry | None) -> bool:
    """Say whether two entries differ. A bundle of an earlier release has no owners, which alone is no change."""
    return old != new or bool(old and new and old.owner and new.owner and old.owner != new.owner)


def _iter_entries(owner: Identity, digest: str, dockerfile: str | None) -> Iterator[BundleEntry]:
    store = locate_bundle_store(owner, digest)
    entries = (entry for entry in store.read_entries(digest) if GIT not in entry.path_segments)
    return (
        entries
        if dockerfile is None
        else load_build_ignore_rules(store, digest, dockerfile).filter_entries(
            include_external_links(entries)
        )
    )
