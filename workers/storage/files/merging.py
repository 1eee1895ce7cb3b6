"""Gives a volume the files of another bundle, and loses nothing that a workload has written there.

Only paths at which the bundles differ are looked at. Each step is atomic, and a repetition finds it done.
"""

from __future__ import annotations

import fcntl
import os
import posixpath
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import accumulate, count
from pathlib import Path
from typing import Final

from deployments.spec.formats.entries import (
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
from workers.storage.files.editing import Editing
from workers.storage.files.seeds import User, seed_note, seeds_of
from workers.storage.files.store import Store
from workers.storage.files.trees import owner_of
from workers.storage.volume.folders import seed_of

# Hears a sentence about a file of the workload.
Tell = Callable[[str], None]
TOLD_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class Change:
    """A path at which the bundle differs from one that the volume has had. `above`: the bundle's folders on its way."""

    path: bytes
    had: Sequence[BundleEntry | None]
    new: BundleEntry | None
    above: Sequence[BundleEntry]

    def is_untouched(self, there: BundleEntry) -> bool:
        """Say whether the volume has what a bundle has brought. A mode is nothing that could be lost."""
        return any(_alike(there, entry) for entry in self.had)


def _alike(one: BundleEntry, other: BundleEntry | None) -> bool:
    return other is not None and replace(one, mode=0) == replace(other, mode=0)


def merge(
    volume: Path, store: Store, digest: str, user: User, *, tell: Tell, alive: Callable[[], object]
) -> None:
    """Merge a complete bundle into a volume. Without a record, the volume counts as written by the workload alone."""
    with _locked(volume), closing(Editing(volume, alive)) as files:
        seeds = seeds_of(volume)
        if [seed.digest for seed in seeds] == [digest]:
            return  # another service of the volume was quicker
        try:
            changes = list(_changes([seed.entries() for seed in seeds], store.read_entries(digest)))
        except InvalidBundleError:  # the record is damaged
            seeds, changes = [], list(_changes([], store.read_entries(digest)))
        if seeds and changes and digest not in (seed.digest for seed in seeds):
            seed_note(volume, store, digest, user, beside=True)
        Merge(files, store, user, tell).run(changes)
        seed_note(volume, store, digest, user)


def folder_made(volume: Path, path: str, alive: Callable[[], object], user: User) -> None:
    """Make a folder of a volume if it is missing, as the engine does for a folder of the machine."""
    with suppress(OSError):
        if (volume / path).is_dir():
            return
    with _locked(volume), closing(Editing(volume, alive)) as files:
        for above in accumulate(path.encode().split(b"/"), lambda up, name: up + b"/" + name):
            if files.look(above) is None:
                files.put(BundleEntry(above, FOLDER, 0o755), user, ())


@contextmanager
def _locked(volume: Path) -> Iterator[None]:
    """Let the services of an owner merge one at a time: several may share a volume."""
    folder = seed_of(volume).parent
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX)
        yield
    finally:
        os.close(handle)


def _changes(bases: Sequence[Iterable[BundleEntry]], entries: Iterator[BundleEntry]) -> Iterator[Change]:
    folders: list[BundleEntry] = []
    for new, *had in align_entries_by_path(entries, *(bases or [()])):
        entry = next(one for one in (new, *had) if one)
        if new is not None and new.path_segments:
            del folders[len(new.path_segments) - 1 :]
        if any(one != new or (new and one and new.owner not in (None, one.owner)) for one in had):
            yield Change(entry.path, had, new, tuple(folders))
        if new is not None and new.path_segments and new.type == FOLDER:
            folders.append(new)


class Merge:
    """The steps of one merge."""

    def __init__(self, files: Editing, store: Store, user: User, tell: Tell) -> None:
        self._files, self._store, self._user, self._tell = files, store, user, tell
        self._folders: set[bytes] = set()
        self._conflicts = 0

    def run(self, changes: Sequence[Change]) -> None:
        """Remove what is gone, the deepest first, and then bring what is new."""
        for change in reversed(changes):
            if change.new is None and change.path != ROOT:
                self._remove(change)
        for change in changes:
            if change.new is None:
                continue
            if change.path != ROOT and any(one != change.new for one in change.had):
                for folder in change.above:
                    if folder.path not in self._folders:
                        self._bring(Change(folder.path, [folder], folder, ()), folder, needed=True)
                self._bring(change, change.new)
            if change.new.owner is not None:
                self._hand_over(change, change.new, change.new.owner)
        if self._conflicts > TOLD_MAX:
            self._tell(f"{self._conflicts - TOLD_MAX} more files that the service has written are kept")

    def _hand_over(self, change: Change, new: BundleEntry, owner: User) -> None:
        """Bring a new owner, and a new mode of the volume's own folder, unless the service has set others."""
        had = [entry for entry in change.had if entry]
        if not had or not (found := self._files.look(new.path)):
            return
        there, present = found
        if present != owner and present in (owner_of(entry, self._user) for entry in had):
            self._files.chown(new.path, owner)
        if new.path == ROOT and there.mode != new.mode and there.mode in (entry.mode for entry in had):
            self._files.chmod(new)

    def _remove(self, change: Change) -> None:
        there, _ = self._files.look(change.path, change.had) or (None, None)
        if there is not None and change.is_untouched(there):
            self._files.remove(change.path)
        elif there is not None:
            self._conflict(
                f"{quote_file_name(change.path)} is not in this version; it stays, because the service changed it"
            )

    def _bring(self, change: Change, new: BundleEntry, *, needed: bool = False) -> None:
        there, owner = self._files.look(new.path, [new, *change.had]) or (None, None)
        if new.type == FOLDER:
            self._folders.add(new.path)
        same_content = all(_alike(new, entry) for entry in change.had)
        if there is not None and (_alike(there, new) or (same_content and there.type == new.type == FILE)):
            if there.mode != new.mode and new.type != LINK and not needed:
                self._files.chmod(new)
            return
        if there is not None and not (change.is_untouched(there) and self._cleared(there, new)):
            self._set_aside(new.path)
        # A service that has taken its files over must still be able to write them.
        given = {(0, 0), *(entry.owner for entry in change.had if entry)}
        kept = owner if there is not None and there.type == new.type and owner not in given else None
        self._files.put(new, kept or owner_of(new, self._user), self._store.content(new))

    def _cleared(self, there: BundleEntry, new: BundleEntry) -> bool:
        """Make way for something new, and say whether that has worked. A folder with files of the service stays."""
        if FOLDER not in (there.type, new.type):
            return True  # a rename replaces it
        self._files.remove(there.path)
        return self._files.look(there.path) is None

    def _set_aside(self, path: bytes) -> None:
        folder, name = posixpath.split(path)
        names = (name[: NAME_MAX - 20] + f".kept-{number}".encode() for number in count(1))
        free = next(one for one in names if self._files.look(posixpath.join(folder, one)) is None)
        # First the line: after a crash, nothing would show the conflict any more.
        self._conflict(
            f"this version and the service both changed {quote_file_name(path)}; the service's is now {quote_file_name(free)}"
        )
        self._files.rename(path, free)

    def _conflict(self, text: str) -> None:
        self._conflicts += 1
        if self._conflicts <= TOLD_MAX:
            self._tell(text)
