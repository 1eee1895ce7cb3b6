"""Updates a volume to the files of another bundle, and loses nothing that a workload has written there.

The volume follows the latest instance that runs with it. Several may do so: copies, services that share a folder, and
a successor with `order: start-first`.

Only paths at which the bundles differ are looked at. Each step is atomic, and a repetition finds it done.
"""

import posixpath
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, suppress
from dataclasses import dataclass, replace
from itertools import accumulate, count
from pathlib import Path
from typing import Final

from django.conf import settings

from capabilities.rules.file_locks import hold_folder_lock
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from deployments.formats.entries import (
    FILE,
    FOLDER,
    LINK,
    NAME_MAX,
    ROOT,
    BundleEntry,
    InvalidBundleError,
    align_entries_by_path,
    quote_file_name,
)
from deployments.models import Allocation
from deployments.rules.events import FIELD_MAX
from deployments.rules.states import Desired
from deployments.services.timeline import record_node_notice
from deployments.statements.service_notices import (
    ChangedFileKept,
    ChangedFileRenamed,
    FilesMerged,
    FilesNotReverted,
    MoreFilesKept,
)
from deployments.volumes.services import is_named_volume
from workers.executors.base import Cause, ExecutorError
from workers.uploads.store import BundleStore
from workers.uploads.trees import resolve_entry_owner
from workers.volumes.editor import VolumeEditor
from workers.volumes.folders import get_owner_folder, get_seed_path
from workers.volumes.seeds import UidGid, read_volume_seeds, record_volume_seed

# Hears a sentence about a file of the workload.
ReportConflict = Callable[[Statement], None]
CONFLICTS_REPORTED_MAX: Final = 200


def map_volume_bundles(instance: Allocation) -> dict[str, tuple[str, str]]:
    """Return the place and the digest of the bundle that each of an instance's volumes has to hold, by its name."""
    spec = instance.parsed_spec
    digests = {file.path: file.bundle for file in spec.workload.files}
    return {
        volume.folder: (volume.mount_destination, digest)
        for volume in spec.volumes
        if is_named_volume(volume) and (digest := digests.get(volume.mount_destination))
    }


def _list_volume_users(instance: Allocation, volume: Path) -> list[tuple[Allocation, str]]:
    """Return the others of a deployment that go on running with a volume, each with its digest; the latest first."""
    rows = Allocation.objects.filter(
        deployment=instance.deployment_id,
        node=instance.node_id,
        status=Allocation.Status.RUNNING,
        desired=Desired.RUN,
    )
    others = rows.exclude(pk=instance.pk).select_related("deployment", "owner").order_by("-round")
    return [(row, bundle[1]) for row in others if (bundle := map_volume_bundles(row).get(volume.name))]


def _find_previous_digest(instance: Allocation, volume: Path) -> str | None:
    """Return the bundle that the replaced instance had in a volume: "" for none, and None if nothing was replaced."""
    return map_volume_bundles(instance.replaces).get(volume.name, ("", ""))[1] if instance.replaces else None


def needs_bundle_merge(instance: Allocation, volume: Path, digest: str) -> bool:
    """Say whether a volume that is not new has to get the files of an instance that starts."""
    if volume.name not in map_volume_bundles(instance):
        return False  # a folder of the machine
    seed_digests = [seed.digest for seed in read_volume_seeds(volume)]
    if not seed_digests:
        # Nobody knows what it began with. Its data may be years newer than the folder of the same name.
        return _find_previous_digest(instance, volume) not in (None, digest)
    if seed_digests == [digest]:
        return False
    return not any(
        row.round > instance.round and [own] == seed_digests
        for row, own in _list_volume_users(instance, volume)
    )


def merge_instance_bundle(
    instance: Allocation, volume: Path, store: BundleStore, alive: Callable[[], object], user: UidGid
) -> None:
    """Merge the complete bundle of an instance into its volume. ExecutorError says why that is impossible."""
    place, digest = map_volume_bundles(instance)[volume.name]
    if not read_volume_seeds(volume) and (before := _find_previous_digest(instance, volume)):
        with suppress(Refusal):  # without those files, all that differs counts as the service's
            record_volume_seed(volume, store, before, user)

    def report(conflict: Statement) -> None:
        record_node_notice(instance, FilesMerged(place, conflict))

    try:
        merge_bundle_into_volume(volume, store, digest, user, report=report, alive=alive)
    except Refusal as refusal:
        raise ExecutorError(
            Cause.START_FAILED, f"its files cannot be put into {place}: {refusal.detail_with_hint}"
        ) from None


def revert_bundle_merges(ended: Allocation, alive: Callable[[], object]) -> None:
    """Give those that go on running their files again, after the end of an instance that has not taken their place."""
    if ended.current and ended.desired != Desired.RETIRE:
        return
    for name, (_, digest) in map_volume_bundles(ended).items():
        volume = get_owner_folder(settings.DMS_HOME.root, ended.owner.did) / name
        seeds, holders = read_volume_seeds(volume), _list_volume_users(ended, volume)
        if (
            holders
            and digest in (seed.digest for seed in seeds)
            and digest not in (own for _, own in holders)
        ):
            row, own = holders[0]
            store = BundleStore.for_bundle(
                settings.DMS_HOME.root, row.storage_owner_key, own, ended.node.identity.did
            )
            try:
                merge_instance_bundle(row, volume, store, alive, seeds[-1].user)
            except ExecutorError as error:
                record_node_notice(row, FilesNotReverted(error.detail[:FIELD_MAX]))


@dataclass(frozen=True, slots=True)
class PathChange:
    """A path at which the bundle differs from one that the volume has had. `above`: the bundle's folders on its way."""

    path: bytes
    had: Sequence[BundleEntry | None]
    new: BundleEntry | None
    above: Sequence[BundleEntry]

    def is_untouched(self, existing: BundleEntry) -> bool:
        """Say whether the volume has what a bundle has brought. A mode is nothing that could be lost."""
        return any(_has_same_content(existing, entry) for entry in self.had)


def _has_same_content(entry: BundleEntry, other: BundleEntry | None) -> bool:
    return other is not None and replace(entry, mode=0) == replace(other, mode=0)


def merge_bundle_into_volume(
    volume: Path,
    store: BundleStore,
    digest: str,
    user: UidGid,
    *,
    report: ReportConflict,
    alive: Callable[[], object],
) -> None:
    """Merge a complete bundle into a volume. Without a record, the volume counts as written by the workload alone."""
    with _lock_merges(volume), closing(VolumeEditor(volume, alive)) as files:
        seeds = read_volume_seeds(volume)
        if [seed.digest for seed in seeds] == [digest]:
            return  # another service of the volume was quicker
        try:
            changes = list(_list_changes([seed.entries() for seed in seeds], store.read_entries(digest)))
        except InvalidBundleError:  # the record is damaged
            seeds, changes = [], list(_list_changes([], store.read_entries(digest)))
        if seeds and changes and digest not in (seed.digest for seed in seeds):
            record_volume_seed(volume, store, digest, user, append=True)
        VolumeMerge(files, store, user, report).run(changes)
        record_volume_seed(volume, store, digest, user)


def ensure_volume_folder(volume: Path, path: str, alive: Callable[[], object], user: UidGid) -> None:
    """Make a folder of a volume if it is missing, as the engine does for a folder of the machine."""
    with suppress(OSError):
        if (volume / path).is_dir():
            return
    with _lock_merges(volume), closing(VolumeEditor(volume, alive)) as files:
        for above in accumulate(path.encode().split(b"/"), lambda up, name: up + b"/" + name):
            if files.find_entry(above) is None:
                files.put(BundleEntry(above, FOLDER, 0o755), user, ())


def _lock_merges(volume: Path) -> AbstractContextManager[None]:
    """Let the services of an owner merge one at a time: several may share a volume."""
    return hold_folder_lock(get_seed_path(volume).parent)


def _list_changes(
    bases: Sequence[Iterable[BundleEntry]], entries: Iterator[BundleEntry]
) -> Iterator[PathChange]:
    folders: list[BundleEntry] = []
    for new, *old_entries in align_entries_by_path(entries, *(bases or [()])):
        entry = next(candidate for candidate in (new, *old_entries) if candidate)
        if new is not None and new.path_segments:
            del folders[len(new.path_segments) - 1 :]
        if any(old != new or (new and old and new.owner not in (None, old.owner)) for old in old_entries):
            yield PathChange(entry.path, old_entries, new, tuple(folders))
        if new is not None and new.path_segments and new.type == FOLDER:
            folders.append(new)


class VolumeMerge:
    """The steps of one merge."""

    def __init__(self, files: VolumeEditor, store: BundleStore, user: UidGid, report: ReportConflict) -> None:
        self._files, self._store, self._user, self._report = files, store, user, report
        self._folders: set[bytes] = set()
        self._conflicts = 0

    def run(self, changes: Sequence[PathChange]) -> None:
        """Remove what is gone, the deepest first, and then bring what is new."""
        for change in reversed(changes):
            if change.new is None and change.path != ROOT:
                self._remove(change)
        for change in changes:
            if change.new is None:
                continue
            if change.path != ROOT and any(old != change.new for old in change.had):
                for folder in change.above:
                    if folder.path not in self._folders:
                        self._install(PathChange(folder.path, [folder], folder, ()), folder, needed=True)
                self._install(change, change.new)
            if change.new.owner is not None:
                self._update_owner(change, change.new, change.new.owner)
        if self._conflicts > CONFLICTS_REPORTED_MAX:
            self._report(MoreFilesKept(self._conflicts - CONFLICTS_REPORTED_MAX))

    def _update_owner(self, change: PathChange, new: BundleEntry, owner: UidGid) -> None:
        """Bring a new owner, and a new mode of the volume's own folder, unless the service has set others."""
        old_entries = [entry for entry in change.had if entry]
        if not old_entries or not (entry_and_owner := self._files.find_entry(new.path)):
            return
        existing, current_owner = entry_and_owner
        if current_owner != owner and current_owner in (
            resolve_entry_owner(entry, self._user) for entry in old_entries
        ):
            self._files.chown(new.path, owner)
        if (
            new.path == ROOT
            and existing.mode != new.mode
            and existing.mode in (entry.mode for entry in old_entries)
        ):
            self._files.chmod(new)

    def _remove(self, change: PathChange) -> None:
        existing, _ = self._files.find_entry(change.path, change.had) or (None, None)
        if existing is not None and change.is_untouched(existing):
            self._files.remove(change.path)
        elif existing is not None:
            self._report_conflict(ChangedFileKept(quote_file_name(change.path)))

    def _install(self, change: PathChange, new: BundleEntry, *, needed: bool = False) -> None:
        existing, owner = self._files.find_entry(new.path, [new, *change.had]) or (None, None)
        if new.type == FOLDER:
            self._folders.add(new.path)
        same_content = all(_has_same_content(new, entry) for entry in change.had)
        if existing is not None and (
            _has_same_content(existing, new) or (same_content and existing.type == new.type == FILE)
        ):
            if existing.mode != new.mode and new.type != LINK and not needed:
                self._files.chmod(new)
            return
        if existing is not None and not (
            change.is_untouched(existing) and self._try_clear_path(existing, new)
        ):
            self._set_aside(new.path)
        # A service that has taken its files over must still be able to write them.
        bundle_owners = {(0, 0), *(entry.owner for entry in change.had if entry)}
        kept_owner = (
            owner
            if existing is not None and existing.type == new.type and owner not in bundle_owners
            else None
        )
        self._files.put(new, kept_owner or resolve_entry_owner(new, self._user), self._store.content(new))

    def _try_clear_path(self, existing: BundleEntry, new: BundleEntry) -> bool:
        """Make way for something new, and say whether that has worked. A folder with files of the service stays."""
        if FOLDER not in (existing.type, new.type):
            return True  # a rename replaces it
        self._files.remove(existing.path)
        return self._files.find_entry(existing.path) is None

    def _set_aside(self, path: bytes) -> None:
        folder, name = posixpath.split(path)
        names = (name[: NAME_MAX - 20] + f".kept-{number}".encode() for number in count(1))
        free_name = next(
            candidate
            for candidate in names
            if self._files.find_entry(posixpath.join(folder, candidate)) is None
        )
        # First the line: after a crash, nothing would show the conflict any more.
        self._report_conflict(ChangedFileRenamed(quote_file_name(path), quote_file_name(free_name)))
        self._files.rename(path, free_name)

    def _report_conflict(self, conflict: Statement) -> None:
        self._conflicts += 1
        if self._conflicts <= CONFLICTS_REPORTED_MAX:
            self._report(conflict)
