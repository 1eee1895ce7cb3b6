"""Keeps the local files that a download replaces or deletes."""

import errno
import os
import shutil
import tempfile
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Final

from dmsweb.client.results.staging import VERSIONS, StagingArea

NEWEST_VERSIONS_KEPT: Final = 3


class KeptFiles:
    """The files that one download has put into the staging area's dated `folders`. Both are listed by kind."""

    def __init__(self, area: StagingArea) -> None:
        self.folders: dict[str, Path] = {}
        self.places: defaultdict[str, list[Path]] = defaultdict(list)
        self._area = area

    def keep(self, kind: str, source: str | Path, place: Path) -> None:
        """Move a file or folder into the folder of a kind, under the path of `place`."""
        if kind not in self.folders:
            self.folders[kind] = self._area.create_dated_folder(kind)
        target = self.folders[kind] / place.relative_to(self._area.base)
        target.parent.mkdir(parents=True, exist_ok=True)
        if os.path.lexists(target):  # the download itself has a file with the marked name
            target = Path(tempfile.mkdtemp(dir=target.parent), target.name)
        move_path(source, target)
        self.places[kind].append(place)

    def delete_old_versions(self) -> None:
        """Keep only the newest versions, and the largest, of each result that has just got another.

        The largest is probably the real model, if a few trial runs have followed it.
        """
        if VERSIONS not in self.folders:
            return
        dated_folders = list(self.folders[VERSIONS].parent.iterdir())
        for place in self.places[VERSIONS]:
            path = place.relative_to(self._area.base)
            versions = [folder / path for folder in dated_folders if _has_own_file(folder, path)]
            versions.sort(
                key=lambda version: (version.lstat().st_ctime_ns, version), reverse=True
            )  # a rename sets it
            largest = max(versions, key=lambda version: version.lstat().st_size, default=None)
            for version in versions[NEWEST_VERSIONS_KEPT:]:
                if version != largest:
                    version.unlink()
                    with suppress(OSError):
                        os.removedirs(version.parent)


def _has_own_file(folder: Path, path: Path) -> bool:
    """Say whether a file or a link lies at the path. A kept link may lead to a folder of the project."""
    place = folder / path
    return os.path.lexists(place) and not is_folder(place) and place.parent.resolve() == place.parent


def is_folder(path: str | Path) -> bool:
    """Say whether a path is a folder, and no link to one."""
    return os.path.isdir(path) and not os.path.islink(path)  # noqa: PTH112, PTH114 - faster for each small file


def move_path(source: str | Path, target: str | Path) -> None:
    """Rename a file or folder, also into another file system that is mounted inside the destination."""
    try:
        os.replace(source, target)  # noqa: PTH105
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        shutil.move(source, target)
