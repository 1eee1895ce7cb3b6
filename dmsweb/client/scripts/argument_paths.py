"""Follows the paths in a script's arguments on this computer, and spells them as the job needs them."""

import os
import posixpath
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from deployments.formats.entries import NAME_MAX
from deployments.formats.selection.arguments import (
    SHORT_OPTION,
    is_spelled_as_path,
    list_innermost_values,
)
from dmsweb.client.single_task import FOLDER

# An argument in one of these is a path, even if this computer has no such folder.
USUAL_TOP_FOLDERS: Final = frozenset(
    {
        "content",
        "data",
        "datasets",
        "home",
        "in",
        "input",
        "kaggle",
        "media",
        "mnt",
        "models",
        "out",
        "output",
    }
    | {"outputs", "results", "root", "runs", "scratch", "Users", "Volumes", "workspace"}
)
_SEPARATORS: Final = r"""\s=,:;@<>|&\[\]{}()"'"""
# A path follows a separator. Of several slashes it has the last, but in a URL a host follows the first two.
_START: Final = re.compile(
    rf"(?:{SHORT_OPTION}|^|(?<=[{_SEPARATORS}])(?!(?<=:)//[^/]))(?:/+(?=/))?+(?=[^{_SEPARATORS}])"
)
_END: Final = re.compile(rf"[{_SEPARATORS}]|\Z")
_END_OF_NAME: Final = re.compile(rf"[/{_SEPARATORS}]|\Z")


@dataclass(frozen=True, slots=True)
class NamedPath:
    """A path as an argument has it, and its place on this computer."""

    text: str
    place: Path


def iter_named_paths(arguments: Iterable[str], project: Path | None = None) -> Iterator[NamedPath]:
    """Yield the values that are certainly paths: by their spelling, or because their folder exists.

    With `project`, the arguments are those of the job, which has that folder at /work.
    """
    top_folders = {*USUAL_TOP_FOLDERS, Path(FOLDER).name}
    with suppress(OSError):
        top_folders.update(path.name for path in Path("/").iterdir())
    for word in arguments:
        for value in () if "\0" in word else list_innermost_values(word):
            is_in_folder = "/" in value[1:] and not value.startswith("/") and _is_folder(value.split("/")[0])
            if is_spelled_as_path(value, top_folders) or is_in_folder:
                path = Path(_expand_home(value))
                if project and path.is_relative_to(FOLDER):
                    path = project / path.relative_to(FOLDER)
                yield NamedPath(value, Path(os.path.realpath(path)))


@dataclass(frozen=True, slots=True)
class PathTranslator:
    """Rewrites the paths that enter the project `folder` from outside. Those into the job's `mounts` stay."""

    folder: Path
    mounts: Sequence[str] = ()
    # False if the job starts elsewhere on purpose, so that a relative path is meant from there.
    reads_relative_paths: bool = True

    def map_to_container(self, place: Path) -> str:
        """Return the job's path for a place in the project."""
        return posixpath.normpath(posixpath.join(FOLDER, place.relative_to(self.folder).as_posix()))

    def translate_word(self, word: str) -> str:
        """Return an argument in which each path into the project names the same file in the job."""
        if "/" not in word or "\0" in word:
            return word
        parts, done = [], 0
        for start in (match.end() for match in _START.finditer(word)):
            if start >= done:
                end = _find_end_of_path(word, start)
                parts += [word[done:start], self.translate_path(word[start:end])]
                done = end
        return "".join(parts) + word[done:]

    def translate_path(self, text: str) -> str:
        """Return the path with the job's name for the point at which it last enters the project."""
        is_relative = not text.startswith(("/", "~/"))
        if "/" not in text or self._is_mounted(text) or (is_relative and not self.reads_relative_paths):
            return text
        steps = _expand_home(text).split("/")
        place = Path.cwd() if is_relative else Path("/")
        translated = steps
        for index, step in enumerate(steps):
            was_inside = place.is_relative_to(self.folder)
            # A link inside the project travels as a link.
            is_followed = step == ".." or not was_inside
            place = Path(os.path.realpath(place / step)) if is_followed else place / step
            if place.is_relative_to(self.folder) and not was_inside:
                translated = [self.map_to_container(place), *steps[index + 1 :]]
        return "/".join(translated) if place.is_relative_to(self.folder) else text

    def _is_mounted(self, text: str) -> bool:
        mounts = (mount for mount in self.mounts if not self.folder.is_relative_to(mount))
        return any(map(Path(text).is_relative_to, mounts))


def _find_end_of_path(word: str, start: int) -> int:
    """Return the position of the next separator that is no part of an existing name, as a space may be."""
    existing = start
    for match in _END_OF_NAME.finditer(word, start + 1):
        if os.path.lexists(_expand_home(word[start : match.end() if match[0] == "/" else match.start()])):
            existing = match.start()
        elif match[0] == "/" or match.start() - existing > NAME_MAX:
            break
    return next(_END.finditer(word, existing)).start()


def _expand_home(text: str) -> str:
    """Expand only `~/`: to Hydra, `~key` removes a key, and `~` is null."""
    return os.path.expanduser(text) if text.startswith("~/") else text  # noqa: PTH111 - it never raises


def _is_folder(text: str) -> bool:
    return os.path.isdir(text)  # noqa: PTH112 - any text
