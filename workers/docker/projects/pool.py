"""Lends each job a copy of its project that no other job has, and takes it back for the person's next job.

    DMS_HOME/work/projects/<name of a container>/                        a copy that a job has
    DMS_HOME/work/volumes/<the person's folder>/.job-cache/projects/*/   the copies that wait

A copy counts as the disk of its job, and then as a part of the person's cache, outside the folder that jobs mount. It
changes hands by a rename. It is compared with its stamps each time, so a crash at any point costs only time.
"""

import heapq
import logging
import os
import posixpath
import time
import uuid
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock_if_free, hold_file_lock_when_free
from deployments.formats.entries import BundleEntry
from node.volumes.rules import JOB_CACHE_VOLUME
from node.workers.stopping import Interrupted, sleep_unless_stopping
from workers.caches.folders import IDLE_PROJECTS
from workers.docker.archive import open_container_archive
from workers.docker.engine import Engine
from workers.docker.projects.adoption import (
    adopt_written_files,
    forget_written_files,
    record_written_files,
)
from workers.docker.projects.changes import open_changes_archive
from workers.docker.projects.conditions import can_mount_project, can_site_enter
from workers.docker.projects.folder import (
    LISTED_MAX,
    PROJECT,
    LentProject,
    Origin,
    ProjectFolder,
)
from workers.docker.rules.documents import Container
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest

logger = logging.getLogger(__name__)
IDLE_MAX: Final = 4
SAMPLE_SIZE: Final = 32
LOCK_RETRY_S: Final = 0.02
# The mark of a copy that an ended job is just giving back, and how long a start waits for it.
RETURNING: Final = "returning"
RETURN_WAIT_S: Final = 3.0


class ProjectPool:
    """The copies of projects on one node."""

    def __init__(self, engine: Engine, home: Path) -> None:
        self._engine = engine
        self._home = home
        self._lent = home / "work" / "projects"

    @contextmanager
    def lend(self, request: ExecutionRequest, name: str) -> Iterator[LentProject | None]:
        """Give the folder for the container of this name, which the block creates. None if that needs a plain copy."""
        upload, cache = request.project, request.cache
        if not (upload and cache and can_mount_project(self._engine, request, upload.path, self._lent)):
            yield None
            return
        mount_points = tuple(mount.destination for mount in request.mounts)
        entries = upload.list_entries(mount_points, request.workload.working_directory)
        if not (entries and can_site_enter(self._engine, entries[0])):
            yield None
            return
        origin = Origin(
            str(cache.with_name(IDLE_PROJECTS)), str(upload.bundle_folder), _sample_chunks(entries)
        )
        folder = ProjectFolder(self._lent / name)
        with hold_file_lock_when_free(self._get_lock(name), partial(sleep_unless_stopping, LOCK_RETRY_S)):
            if folder.root.exists() and self._is_mounted(folder):
                present = folder.compare()  # an earlier worker has created the container
            else:
                self._take_copy(folder, origin)
                present = folder.reset(entries)
            yield LentProject(folder, upload, entries, present)

    def _take_copy(self, folder: ProjectFolder, origin: Origin) -> None:
        """Put the person's most similar copy in the place of the folder, or else an empty one."""
        self._lent.mkdir(mode=0o700, parents=True, exist_ok=True)
        until = time.monotonic() + RETURN_WAIT_S
        while not folder.root.exists():
            is_returning = self._is_copy_returning(origin)
            if similar := _find_similar_copy(origin):
                with suppress(FileNotFoundError):  # another start was faster
                    similar.root.rename(folder.root)
            elif is_returning and time.monotonic() < until:
                sleep_unless_stopping(LOCK_RETRY_S)
            else:
                folder.root.mkdir(mode=0o700)
        (folder.root / RETURNING).unlink(missing_ok=True)
        forget_written_files(folder)
        folder.files.mkdir(exist_ok=True)
        folder.write_origin(origin)

    def _is_copy_returning(self, origin: Origin) -> bool:
        returning = (ProjectFolder(marker.parent) for marker in self._lent.glob(f"*/{RETURNING}"))
        return any(_count_shared_samples(folder, origin) for folder in returning)

    def remember_results(
        self, container: Container, files: Mapping[str, BundleEntry], read_at_ns: int
    ) -> None:
        """Let the folder of an ended container keep these files, by their absolute paths, when it is taken back."""
        folder, target = self._find_mounted_folder(container)
        if folder is None or container["State"].get("Status") != "exited":
            return
        # A file that was read at a mount inside the folder is not the one that the folder has there.
        destinations = (f"{mount['Destination']}/" for mount in container.get("Mounts") or ())
        top = f"{target}/"
        nested = tuple(place for place in destinations if place.startswith(top) and place != top)
        entries = {
            path.removeprefix(top): entry
            for path, entry in files.items()
            if path.startswith(top) and not f"{path}/".startswith(nested)
        }
        if 0 < len(entries) <= LISTED_MAX and (origin := folder.read_origin()):
            with suppress(OSError):  # then the next start copies them
                record_written_files(folder, entries, read_at_ns)
                # The next upload may have them or not, and finds the folder either way.
                sample = {*origin.sample, *_sample_chunks(entries.values())}
                folder.write_origin(replace(origin, sample=sorted(sample)))

    @contextmanager
    def take_back(self, container: Container) -> Iterator[None]:
        """Take back the folder of a container that the block removes. If that fails, `sweep` does it."""
        folder, _ = self._find_mounted_folder(container)
        if folder:
            with suppress(OSError):  # a full disk must not prevent the removal
                (folder.root / RETURNING).touch()
        yield
        if folder:
            with suppress(Interrupted):
                self._release(folder)

    def discard_idle_copies(self, person_folder: str) -> None:
        """Delete the waiting copies of a person, or with `*` of everybody."""
        for root in self._list_idle_roots(person_folder):
            self._discard(root)

    def _list_idle_roots(self, person_folder: str) -> list[Path]:
        return list(self._home.glob(f"work/volumes/{person_folder}/{JOB_CACHE_VOLUME}/{IDLE_PROJECTS}/*"))

    def sweep(self) -> None:
        """Take back the copies whose containers are gone, and delete those that wait in vain."""
        for root in self._list_idle_roots("*"):
            if _has_expired(ProjectFolder(root)):
                self._discard(root)
        if names := {root.name for root in self._lent.glob("*/")}:
            for name in names - self._list_mounted_names(PROJECT):
                self._release(ProjectFolder(self._lent / name))

    def _release(self, folder: ProjectFolder) -> None:
        """Let a folder that no container has wait for the next job, with the upload and the stored results."""
        try:
            with hold_file_lock_if_free(self._get_lock(folder.root.name)) as is_free:
                if is_free and folder.root.exists() and not self._is_mounted(folder):
                    self._keep_or_remove(folder)
        except (ExecutorError, OSError) as error:
            logger.warning("taking back %s: %s; the next turn tries again", folder.root, error)

    def _keep_or_remove(self, folder: ProjectFolder) -> None:
        origin = folder.read_origin()
        with suppress(OSError):  # the person's cache has been cleared, or is on another disk
            adopt_written_files(folder)
            if origin and Path(origin.bundle_folder).exists() and folder.reset().unchanged:
                idle = Path(origin.idle_folder)
                idle.mkdir(mode=0o700, exist_ok=True)
                os.utime(folder.root)
                folder.root.rename(idle / uuid.uuid4().hex)
                for root in _list_idle_copies(idle)[IDLE_MAX:]:
                    self._discard(root)
                return
        folder.remove()

    def _discard(self, root: Path) -> None:
        """Delete a waiting copy, unless a start has just taken it."""
        with suppress(FileNotFoundError):
            self._lent.mkdir(mode=0o700, exist_ok=True)
            folder = ProjectFolder(root.rename(self._lent / root.name))
            folder.forget_origin()
            self._release(folder)

    def _get_lock(self, name: str) -> Path:
        return self._home / "run" / "tasks" / f"project.{name}"

    def _is_mounted(self, folder: ProjectFolder) -> bool:
        return bool(self._list_mounted_names(f"{PROJECT}={folder.root.name}"))

    def _list_mounted_names(self, label: str) -> set[str]:
        with self._engine.translate_errors("listing containers", Cause.ENGINE_UNREACHABLE):
            containers = self._engine.client().containers(all=True, filters={"label": label})
        return {container["Labels"][PROJECT] for container in containers}

    def _find_mounted_folder(self, container: Container) -> tuple[ProjectFolder | None, str]:
        """Return the folder of an inspected container, and its path there. An image could set any label."""
        for mount in (container.get("HostConfig") or {}).get("Mounts") or ():
            if (root := Path(mount.get("Source", "")).parent).parent == self._lent:
                return ProjectFolder(root), mount["Target"]
        return None, ""

    def measure_bytes(self, container: Container) -> int:
        """Return the size of a container's folder; 0 if it has none."""
        folder, _ = self._find_mounted_folder(container)
        return folder.measure_bytes() if folder else 0

    def list_mounts(self, container: Container) -> dict[str, Path]:
        """Return the files of a container's folder, if it has one, by their path in the container."""
        folder, path = self._find_mounted_folder(container)
        return {path: folder.files} if folder else {}

    def list_unchanged_files(self, container: Container, path: str) -> dict[str, os.stat_result]:
        """Return the uploaded files below a path that the job is known not to have changed."""
        folder, target = self._find_mounted_folder(container)
        return folder.compare().unchanged if folder and target == path else {}

    def open_changes(
        self, container: Container, path: str, is_skipped: Callable[[bytes], bool]
    ) -> tuple[Generator[bytes], list[str]] | None:
        """Do as `open_changes_archive` for a path of a container. None if the engine has to read everything."""
        folder, target = self._find_mounted_folder(container)
        # While a job runs, it could replace a folder with a link to any place of the machine.
        if folder is None or container["State"].get("Status") not in ("exited", "created"):
            return None
        destinations = [PurePosixPath(mount["Destination"]) for mount in container.get("Mounts") or ()]
        above = filter(PurePosixPath(path).is_relative_to, destinations)
        if max(above, key=lambda place: len(place.parts), default=None) != PurePosixPath(target):
            return None
        nested = (place.relative_to(path) for place in destinations if PurePosixPath(path) in place.parents)
        if not all(is_skipped(bytes(place)) for place in nested):
            return None
        return open_changes_archive(
            folder,
            posixpath.relpath(path, target),
            posixpath.basename(path),
            lambda below: is_skipped(os.fsencode(below)),
            lambda below: open_container_archive(self._engine, container, f"{path}/{below}")[1],
        )


def _sample_chunks(entries: Iterable[BundleEntry]) -> list[str]:
    """Digests are random, so the lowest ones are a fair sample, and the same for a similar project."""
    return heapq.nsmallest(SAMPLE_SIZE, {chunk for entry in entries for chunk in entry.chunks})


def _list_idle_copies(idle: Path) -> list[Path]:
    """Return the waiting copies of a person, the last used first."""
    return sorted(idle.glob("*"), key=_read_last_use, reverse=True)


def _find_similar_copy(origin: Origin) -> ProjectFolder | None:
    copies = map(ProjectFolder, _list_idle_copies(Path(origin.idle_folder)))
    counts = {folder: count for folder in copies if (count := _count_shared_samples(folder, origin))}
    return max(counts, key=counts.__getitem__, default=None)


def _count_shared_samples(folder: ProjectFolder, origin: Origin) -> int:
    """Return how similar a copy is to an upload. 0 if it is another person's, or more likely another project."""
    other = folder.read_origin()
    if other is None or other.idle_folder != origin.idle_folder:
        return 0
    shared = len(set(other.sample) & set(origin.sample))
    return shared + 1 if 2 * shared >= min(len(other.sample), len(origin.sample)) else 0


def _has_expired(folder: ProjectFolder) -> bool:
    origin, unused_s = folder.read_origin(), time.time() - _read_last_use(folder.root)
    return origin is None or not Path(origin.bundle_folder).exists() or unused_s > NUMBERS.files_kept_s


def _read_last_use(root: Path) -> float:
    try:
        return root.stat().st_mtime
    except FileNotFoundError:
        return 0.0
