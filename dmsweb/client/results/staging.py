"""The hidden folder beside the destination of a download, which Git and uploads ignore.

    .dms-results/incoming/RANDOM/   a download that is not whole yet
    .dms-results/earlier/TIME/      the person's files that a download has replaced
    .dms-results/versions/TIME/     earlier results that a download has replaced or deleted
    .dms-results/withheld/TIME/     results that must not go to their places

It is on the destination's file system, so that each file gets to its place with a rename.
"""

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from capabilities.rules.file_locks import acquire_lock
from capabilities.rules.refusal import Refusal
from deployments.formats.selection.gitignore import GITIGNORE
from deployments.formats.selection.select import RESULTS_FOLDER
from dmsweb.client.retry import is_transient

INCOMING, EARLIER, VERSIONS, WITHHELD = "incoming", "earlier", "versions", "withheld"


@dataclass(frozen=True, slots=True)
class StagingArea:
    """The space of one download. `root` does not exist at first. `leftovers` are folders of interrupted ones."""

    base: Path
    root: Path
    leftovers: list[Path]

    def create_dated_folder(self, kind: str) -> Path:
        """Return a new folder for files that stay."""
        parent, stamp = self.base / RESULTS_FOLDER / kind, time.strftime("%Y-%m-%d_%H-%M-%S")
        parent.mkdir(exist_ok=True)
        try:
            (parent / stamp).mkdir()
        except FileExistsError:
            return Path(tempfile.mkdtemp(prefix=f"{stamp}_", dir=parent))
        return parent / stamp


@contextmanager
def open_staging_area(base: Path, name: str) -> Iterator[StagingArea]:
    """Give a download its space below `base`. What an interrupted one has received stays for the next one."""
    incoming = base / RESULTS_FOLDER / INCOMING
    with ExitStack() as locks:
        with lock_folder(base):
            create_ignored_folder(incoming.parent)
            incoming.mkdir(exist_ok=True)
            abandoned = [
                folder
                for folder in incoming.iterdir()
                if locks.enter_context(lock_folder(folder, wait=False))
            ]
            own = Path(tempfile.mkdtemp(dir=incoming))
            locks.enter_context(lock_folder(own))
        area = StagingArea(base, own / name, abandoned)
        obsolete = [own, *abandoned]
        try:
            yield area
        except (KeyboardInterrupt, Refusal) as error:
            if not isinstance(error, Refusal) or is_transient(error, while_waiting=True):
                obsolete = [] if os.path.lexists(area.root) else [own]
            raise
        finally:
            for folder in obsolete:
                _delete_folder(folder)
            with lock_folder(base):
                _remove_if_unused(incoming)


def create_ignored_folder(folder: Path) -> None:
    """Make a folder that Git ignores, without a change to the project's own ignore files."""
    folder.mkdir(exist_ok=True)
    with suppress(FileExistsError), (folder / GITIGNORE).open("x") as file:
        file.write("*\n")


@contextmanager
def lock_folder(folder: Path, *, wait: bool = True) -> Iterator[bool]:
    """Keep other downloads out of a folder, and yield whether that worked. Some network file systems have no locks."""
    with ExitStack() as stack:
        try:
            handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
            stack.callback(os.close, handle)
            is_locked = acquire_lock(handle, wait=wait)
        except OSError:
            is_locked = False
        yield is_locked


def iter_tree(top: str | Path) -> Iterator[os.DirEntry[str]]:
    """Yield all below a folder, each folder before its content. It follows no link, and does not recurse."""
    folders = [os.fspath(top)]
    while folders:
        with os.scandir(folders.pop()) as listing:
            entries = list(listing)
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                folders.append(entry.path)
            yield entry


def _delete_folder(folder: Path) -> None:
    with suppress(OSError, RecursionError):
        for entry in iter_tree(folder):
            if entry.is_dir(follow_symlinks=False):
                Path(entry.path).chmod(0o700)  # the job may have closed it
        shutil.rmtree(folder)


def _remove_if_unused(incoming: Path) -> None:
    with suppress(OSError):
        incoming.rmdir()
        if [entry.name for entry in incoming.parent.iterdir()] == [GITIGNORE]:
            (incoming.parent / GITIGNORE).unlink()
            incoming.parent.rmdir()
