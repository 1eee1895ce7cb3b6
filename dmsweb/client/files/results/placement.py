"""Moves a staged download to its place. No file of this machine is lost, and no code is planted on it.

| a result meets | then |
|---|---|
| the same content | nothing changes |
| a repository, an environment, a credential or an ignore file | the result is withheld |
| a source file, or a file that was edited since the command began | the result arrives beside it |
| any other file | that file is moved aside, unless the result begins with all of it, as a log does |

What another run has left in a folder that receives results is moved aside, too.
"""

import errno
import math
import os
import posixpath
import shutil
import stat
import tempfile
from collections.abc import Iterator, Set
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from deployments.spec.formats.code_files import is_code_name, is_settings_name
from deployments.spec.formats.selection.gitignore import GitScope
from dmsweb.client.files.results import file_kinds
from dmsweb.client.files.results.staging import EARLIER, WITHHELD, StagingArea, iter_tree
from dmsweb.client.files.selection.download_history import DownloadHistory
from dmsweb.client.files.selection.git import load_top_scope
from dmsweb.client.script.project import is_personal_folder
from dmsweb.client.single_task import FOLDER
from workers.storage.browse.tree import CHUNK_BYTES, FileOperationError, format_file_name

# A name keeps so many bytes before the mark of its job.
_MARKED_NAME_MAX_BYTES = 240


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """Where a download comes from. `path` is absolute, and `attempt` tells the runs of one job apart.

    `uploaded` has the folders, and the unchanged files, that the job got with its upload; None if that is unknown.
    Their paths begin at `path`, which is the empty one.
    """

    job_id: str
    attempt: int
    path: str
    uploaded: Set[str] | None = None

    @property
    def run(self) -> str:
        return f"{self.job_id}/{self.attempt}"


@dataclass(frozen=True, slots=True)
class Destination:
    """The resolved place of a download.

    Files that were changed here after `began_at` stay where they are. A `cp` has no such time: it replaces what it
    is told to, and leaves all files alone whose origin it does not know.
    """

    place: Path
    began_at: float = math.inf

    def is_project(self, source_path: str) -> bool:
        """Say whether the results go among a person's own files, and not into a folder for results."""
        return self.place.is_dir() and (
            source_path in (FOLDER, "/")
            or Path.cwd().is_relative_to(self.place)
            or is_personal_folder(self.place)
            or os.path.lexists(self.place / ".git")
        )

    def choose_staging_base(self, source_path: str) -> Path:
        """Return the folder in which the download is staged, and files are moved aside."""
        place, parent = self.place, self.place.parent
        is_parent_usable = os.access(parent, os.W_OK) and not place.is_mount()
        if self.is_project(source_path) or (place.is_dir() and not is_parent_usable):
            return place
        return parent


@dataclass(slots=True)
class PlacementReport:
    """The exceptions of one placement. The `edited` and `beside` pairs are a local path and its result's."""

    moved_count: int = 0
    earlier_folder: Path | None = None
    withheld: list[Path] = field(default_factory=list)
    withheld_folder: Path | None = None
    edited: list[tuple[Path, Path]] = field(default_factory=list)
    beside: list[tuple[Path, Path]] = field(default_factory=list)
    foreign_links: list[tuple[Path, str]] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class _TopFolder:
    """A folder that holds one run: the destination, or the uppermost folder for output in a project.

    `is_downloaded`: a download has made it. `is_job_made`: the job has made it, under this very name.
    """

    path: Path
    is_downloaded: bool
    is_job_made: bool
    is_at_project_top: bool


class _Arrival(NamedTuple):
    """A staged file, link or folder, with its place and its path in the download.

    They are strings, because for a small file, pathlib would take longer than the disk.
    """

    staged: str
    place: str
    path: str
    top: _TopFolder | None = None


class ResultsPlacer:
    """Places one download. The caller holds the lock of the staging area's base."""

    def __init__(
        self, area: StagingArea, origin: Origin, destination: Destination, history: DownloadHistory
    ) -> None:
        self.report = PlacementReport()
        self._area, self._origin, self._destination, self._history = area, origin, destination, history
        self._is_project = destination.is_project(origin.path)

    def place_all(self) -> None:
        """Raises FileOperationError or OSError. Each file is then either at its old place or at its new one."""
        staged, place = self._area.root, self._destination.place
        root = _Arrival(str(staged), str(place), "")
        if staged.is_symlink():  # the other side follows a link that is asked for
            self.report.foreign_links.append((place, str(staged.readlink())))
        elif staged.exists() and os.path.lexists(place) and staged.is_dir() != _is_folder(place):
            # Under another name, the caller's next step would not find what it has asked for.
            raise FileOperationError("exists", f"{format_file_name(root.place)} is in the way")
        elif staged.is_dir():
            self._prepare_tree()
            folders = [root]
            while folders:
                folders += self._place_folder(folders.pop())
        elif staged.exists():
            self._place_file(root)

    # Links

    def _prepare_tree(self) -> None:
        """Open the staged folders to their owner, and apply the rule for links."""
        root = self._area.root
        root.chmod(root.stat().st_mode | stat.S_IRWXU)
        for entry in iter_tree(root):
            if entry.is_symlink():
                self._make_link_relative(Path(entry.path))
            elif entry.is_dir():
                Path(entry.path).chmod(entry.stat().st_mode | stat.S_IRWXU)

    def _make_link_relative(self, link: Path) -> None:
        """Keep a link that points into the download, and drop any other."""
        path, target, place = link.relative_to(self._area.root), str(link.readlink()), self._destination.place
        folder = posixpath.join(self._origin.path, path.parent)
        inside = Path(posixpath.relpath(posixpath.join(folder, target), self._origin.path))
        changed_ns = link.lstat().st_mtime_ns
        link.unlink()
        if (
            inside.parts[:1] == ("..",)
            or any(map(file_kinds.is_protected_name, (inside, *inside.parents)))
            or not Path(os.path.realpath(place / inside)).is_relative_to(
                place
            )  # behind a link of this machine
        ):
            self.report.foreign_links.append((place / path, target))
            return
        link.symlink_to(os.path.relpath(place / inside, place / path.parent))
        os.utime(link, ns=(changed_ns, changed_ns), follow_symlinks=False)

    # Folders

    def _place_folder(self, folder: _Arrival) -> Iterator[_Arrival]:
        """Place the files of a folder, and yield its subfolders."""
        place, top = self._clear_way_for_folder(folder), folder.top
        is_new = not os.path.lexists(place)
        if is_new:
            place.mkdir(stat.S_IMODE(os.stat(folder.staged).st_mode))
        if top is None and (top := self._find_top_folder(folder, place, is_new=is_new)):
            has_files = any(not entry.is_dir() for entry in iter_tree(folder.staged))
            if has_files and not is_new:
                self._move_other_runs_aside(Path(folder.staged), top)
        if is_new:
            self._history.record(place, top.path if top else place, self._origin.run)
        place_prefix, path_prefix = os.path.join(place, ""), posixpath.join(folder.path, "")
        for entry in sorted(os.scandir(folder.staged), key=attrgetter("name")):
            child = _Arrival(entry.path, place_prefix + entry.name, path_prefix + entry.name, top)
            if self._is_protected(child, entry):
                self._withhold(child)
            elif entry.is_dir(follow_symlinks=False):
                yield child
            else:
                self._place_file(child)

    def _clear_way_for_folder(self, folder: _Arrival) -> Path:
        """Return the place of a folder. Nothing is written through a link, which may lead anywhere."""
        place = Path(folder.place)
        if _is_folder(place) or not os.path.lexists(place):
            return place
        if self._history.find(place) is None:
            place = self._divert(place, self.report.beside)
        if os.path.lexists(place) and not _is_folder(place):
            self._move_aside(place)
        return place

    def _find_top_folder(self, folder: _Arrival, place: Path, *, is_new: bool) -> _TopFolder | None:
        """Return the folder as one that holds a run; None if it is a part of the person's project."""
        if self._is_project and not folder.path:
            return None
        uploaded, name = self._origin.uploaded, posixpath.basename(folder.path or self._origin.path)
        is_in_home = self._is_project and is_personal_folder(self._destination.place)
        top = _TopFolder(
            place,
            is_downloaded=is_new or self._history.find(place) is not None,
            is_job_made=uploaded is not None
            and folder.path not in uploaded
            and name == place.name
            and not is_in_home,
            is_at_project_top=place.parent == self._destination.place,
        )
        is_output = top.is_downloaded or top.is_job_made or not self._is_project
        return top if is_output or self._is_placeholder(place) else None

    def _is_placeholder(self, folder: Path) -> bool:
        """Say whether a folder has only results, and files such as `.gitkeep` that keep it in a repository."""
        return all(
            entry.name.lower().startswith((".", "readme")) or self._history.find(entry)
            for entry in folder.iterdir()
        )

    def _move_other_runs_aside(self, staged: Path, top: _TopFolder) -> None:
        """Move aside what the download lacks, and what another run has left."""
        folders, emptied = [top.path], set[Path]()
        while folders:
            for place in sorted(folders.pop().iterdir()):
                if file_kinds.is_protected_name(place):
                    continue
                if _is_folder(place):
                    if not (file_kinds.is_environment(place) or os.path.lexists(place / ".git")):
                        folders.append(place)
                elif not os.path.lexists(staged / place.relative_to(top.path)) and self._is_of_other_run(
                    place, top
                ):
                    self._move_aside(place)
                    emptied.update(place.relative_to(top.path).parents[:-1])
        for path in sorted(emptied, reverse=True):  # an empty checkpoint-300 would mislead a trainer, too
            with suppress(OSError):
                (top.path / path).rmdir()

    def _is_of_other_run(self, place: Path, top: _TopFolder) -> bool:
        record = self._history.find(place)
        if record and record.run == self._origin.run:
            return False
        if record and record.run and top.path.is_relative_to(record.top):
            return not self._is_tracked(place)
        # It may be from a run on this machine, unless the job has got the folder with its upload.
        return (
            top.is_job_made
            and self._destination.began_at != math.inf
            and (record is not None or not (self._is_edited(place) or is_code_name(place.name)))
            and not self._is_tracked(place)
            and not self._is_local_credential(str(place))
        )

    # Files

    def _place_file(self, file: _Arrival) -> None:
        place: str | Path = file.place
        is_taken = os.path.lexists(place)
        if not is_taken:
            if self._is_planted_code(file):
                place = self._divert(Path(place), self.report.beside)
        elif _is_folder(place) or self._history.find(place) is None:
            if _has_same_content(file.staged, place) or self._is_unchanged_upload(file):
                return
            if _is_folder(place) or self._is_source_file(file):
                place = self._divert(Path(place), self.report.beside)
            elif self._is_edited(place):
                place = self._divert(Path(place), self.report.edited)
        if place != file.place:
            is_taken = os.path.lexists(place)
        if is_taken and not _begins_with(file.staged, place):
            self._move_aside(Path(place))
        _move(file.staged, place)
        self._history.record(place, file.top.path if file.top else place, self._origin.run)

    def _is_protected(self, arrival: _Arrival, staged: os.DirEntry[str]) -> bool:
        place = arrival.place
        if file_kinds.is_protected_name(place) or self._is_local_credential(place):
            return True
        if self._is_project and file_kinds.is_project_tooling(staged.name, is_at_top="/" not in arrival.path):
            return True
        return staged.is_dir(follow_symlinks=False) and any(
            map(file_kinds.is_environment, (staged.path, place))
        )

    def _is_local_credential(self, place: str) -> bool:
        return file_kinds.contains_credential(place) and self._history.find(place) is None

    def _is_planted_code(self, file: _Arrival) -> bool:
        """Say whether a new file could run unasked, as `torch.py` beside the script would."""
        if not self._is_project:
            return False
        top, name = file.top, os.path.basename(file.place)
        # Frameworks search the folders of a program for plugins, so only a folder at the project's top is exempt.
        if (
            top
            and top.is_downloaded
            and top.is_at_project_top
            and top.path.name not in file_kinds.NAMESPACE_PACKAGES
        ):
            return file_kinds.is_autoloaded_name(name)
        if os.path.islink(file.staged):  # it could give a folder with code another name
            return is_code_name(name) or name in file_kinds.NAMESPACE_PACKAGES
        return is_code_name(name) or bool(os.stat(file.staged).st_mode & stat.S_IXUSR)

    def _is_source_file(self, file: _Arrival) -> bool:
        """Say whether the local file is a part of the person's program. One that was asked for by name is none."""
        if not file.path:
            return False
        name = os.path.basename(file.place)
        is_output = file.top and (file.top.is_downloaded or file.top.is_job_made)
        if is_code_name(name):
            return True
        return not is_output and (is_settings_name(name) or _is_script(file.place))

    def _is_unchanged_upload(self, file: _Arrival) -> bool:
        """Say whether the job only returns what it was given, so that the file here is the newer one."""
        return self._destination.began_at != math.inf and file.path in (self._origin.uploaded or ())

    def _is_edited(self, place: str | Path) -> bool:
        return os.lstat(place).st_ctime > self._destination.began_at

    def _is_tracked(self, place: Path) -> bool:
        return self._git.is_tracked(place.relative_to(self._destination.place).as_posix())

    @cached_property
    def _git(self) -> GitScope:
        return load_top_scope(self._destination.place)

    def _divert(self, place: Path, reported: list[tuple[Path, Path]]) -> Path:
        """Return the place beside a local path, whose name has the mark of the job, and report both."""
        name = os.fsdecode(os.fsencode(place.name)[:_MARKED_NAME_MAX_BYTES])
        marked = place.parent / f"{name}.{self._origin.job_id[:8]}"
        reported.append((place, marked))
        return marked

    def _move_aside(self, place: Path) -> None:
        report = self.report
        report.earlier_folder = report.earlier_folder or self._area.create_dated_folder(EARLIER)
        self._move_into(report.earlier_folder, place, place)
        report.moved_count += 1

    def _withhold(self, arrival: _Arrival) -> None:
        if os.path.lexists(arrival.place) and _has_same_content(arrival.staged, arrival.place):
            return
        report, place = self.report, Path(arrival.place)
        report.withheld_folder = report.withheld_folder or self._area.create_dated_folder(WITHHELD)
        self._move_into(report.withheld_folder, arrival.staged, place)
        report.withheld.append(place)

    def _move_into(self, folder: Path, source: str | Path, place: Path) -> None:
        target = folder / place.relative_to(self._area.base)
        target.parent.mkdir(parents=True, exist_ok=True)
        if os.path.lexists(target):  # the download itself has a file with the marked name
            target = Path(tempfile.mkdtemp(dir=target.parent), target.name)
        _move(source, target)


def _move(source: str | Path, target: str | Path) -> None:
    try:
        os.replace(source, target)
    except OSError as error:
        if error.errno != errno.EXDEV:  # another file system is mounted inside the destination
            raise
        shutil.move(source, target)


def _is_folder(path: str | Path) -> bool:
    return os.path.isdir(path) and not os.path.islink(path)


def _is_script(place: str) -> bool:
    if not os.path.isfile(place):
        return False
    with open(place, "rb") as file:
        return file.read(2) == b"#!"


def _has_same_content(staged: str, place: str | Path) -> bool:
    return os.lstat(staged).st_size == os.lstat(place).st_size and _begins_with(staged, place)


def _begins_with(staged: str, place: str | Path) -> bool:
    """Say whether a result has all that the local file has, so that nothing is lost with that file."""
    new, old = os.lstat(staged), os.lstat(place)
    if stat.S_ISLNK(new.st_mode) and stat.S_ISLNK(old.st_mode):
        return Path(staged).readlink() == Path(place).readlink()
    if not (stat.S_ISREG(new.st_mode) and stat.S_ISREG(old.st_mode)) or new.st_size < old.st_size:
        return False
    if os.path.samestat(new, old):
        return True
    try:
        with open(staged, "rb") as new_file, open(place, "rb") as old_file:
            blocks = iter(partial(old_file.read, CHUNK_BYTES), b"")
            return all(block == new_file.read(len(block)) for block in blocks)
    except PermissionError:
        return False
