"""Compares uploaded files by their content. The digest of a bundle also depends on the times of its files."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.workload.files import File
from deployments.spec.ensemble.workload.model import Workload
from deployments.spec.formats.bundle import digest_of, pieces
from deployments.spec.formats.entries import FOLDER, Entry, shown, side_by_side, text_of, with_links
from deployments.storage.files.services import ignored_by_build, origin_of, store_with

# Two clones of one commit differ in there.
GIT: Final = b".git"
NAMED_MAX: Final = 3
# Translated texts have one of these, unless the compose file asks for another.
USUAL_MODES: Final = ("", "0444", "0755")


class Comparison:
    """Compares the bundles of one owner, each pair once."""

    def __init__(self, owner: Identity) -> None:
        self._owner = owner
        self._same = cache(self._compared)

    def adopted(self, workload: Workload, before: Workload) -> Workload:
        """Return an execution with the bundles of the one `before` in place of those with the same content."""
        had = {file.path: file.bundle for file in before.files}
        files = (
            replace(file, bundle=had[file.path])
            if self._same(had.get(file.path), file.bundle, None)
            else file
            for file in workload.files
        )
        build, built = workload.build, before.build
        if (
            build
            and built
            and build.path == built.path
            and self._same(built.context, build.context, build.path)
        ):
            build = replace(build, context=built.context)
        return replace(workload, files=tuple(files), build=build)

    def has_texts(self, files: Sequence[File], before: Sequence[File]) -> bool:
        """Say whether files have the content of those `before`, where some bundles were texts of the ensemble."""
        bundles = {file.path for file in before if file.bundle}
        try:
            return self._contents(files, bundles) == self._contents(before, bundles)
        except Refusal:
            return False

    def _contents(self, files: Sequence[File], bundles: Collection[str]) -> dict[str, object]:
        """Return what tells each file from another. The bundles at the places `bundles` are not opened."""
        found: dict[str, object] = {}
        for file in files:
            place = file.path
            if file.bundle and place not in bundles:
                # Only a bundle of a single file begins with a file.
                for number, entry in enumerate(store_with(self._owner, file.bundle).entries(file.bundle)):
                    if entry.type != FOLDER:
                        found[f"{place}/{text_of(entry.path)}" if number else place] = entry.chunks
            elif file.content is not None and file.mode in USUAL_MODES and not (file.uid or file.gid):
                found[place] = tuple(map(digest_of, pieces([file.content.encode()])))
            else:
                found[place] = file
        return found

    def _compared(self, before: str | None, after: str | None, dockerfile: str | None) -> bool:
        if not before or not after:
            return False
        try:
            return before == after or (
                # A hook follows the origin of the bundle that the version has.
                origin_of(self._owner, before) == origin_of(self._owner, after)
                and next(_differing(self._owner, before, after, dockerfile), None) is None
                # The new version needs all of it, if it takes its place.
                and bool(store_with(self._owner, before).complete(before))
            )
        except Refusal:
            return False


def files_changed(owner: Identity, before: str, after: str, dockerfile: str | None = None) -> str:
    """Say which files differ between two bundles; "" if none. With a `dockerfile`, they are folders of a build."""
    try:
        entries = list(_differing(owner, before, after, dockerfile))
    except Refusal:
        return "other files"  # those of an old version may be gone
    paths = [entry.path for entry in entries if entry.type != FOLDER] or [entry.path for entry in entries]
    if not paths:
        origin = origin_of(owner, after)
        if origin == origin_of(owner, before):
            return ""
        return f"the same files, now from {origin.address if origin else 'an upload'}"
    named = [*map(shown, paths[:NAMED_MAX]), *([".."] if len(paths) > NAMED_MAX else [])]
    return f"{len(paths)} {'file' if len(paths) == 1 else 'files'}: {', '.join(named)}"


def _differing(owner: Identity, before: str, after: str, dockerfile: str | None) -> Iterator[Entry]:
    lists = (_entries(owner, digest, dockerfile) for digest in (before, after))
    return (entry for old, new in side_by_side(*lists) if _differ(old, new) and (entry := new or old))


def _differ(old: Entry | None, new: Entry | None) -> bool:
    """Say whether two entries differ. A bundle of an earlier release has no owners, which alone is no change."""
    return old != new or bool(old and new and old.owner and new.owner and old.owner != new.owner)


def _entries(owner: Identity, digest: str, dockerfile: str | None) -> Iterator[Entry]:
    store = store_with(owner, digest)
    entries = (entry for entry in store.entries(digest) if GIT not in entry.steps)
    return (
        entries
        if dockerfile is None
        else ignored_by_build(store, digest, dockerfile).kept(with_links(entries))
    )
