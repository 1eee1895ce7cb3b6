"""Runs a command in the project of a folder that somebody has chosen, as `run` does on the command line."""

import os
import posixpath
from collections.abc import Callable, Collection, Sequence, Set
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from capabilities.rules.text import decode_text_file
from deployments.formats.selection.arguments import (
    is_provided_in_job,
    is_spelled_as_path,
    list_innermost_values,
)
from deployments.scripts.dependencies import Project, find_project
from deployments.scripts.images import VERSION_FILE
from deployments.scripts.notebooks import NOTEBOOK_SUFFIX, expand_notebook_command, is_notebook
from deployments.scripts.passwords import list_files_to_send

TOP: Final = Path("/work")
# Any other absolute path may be where the job gets the results of one that it waits for.
HOME_FOLDERS: Final = ("home", "Users")


@dataclass(frozen=True, slots=True)
class ChosenFolder:
    """Implements `FileTree` for a folder that stands at `TOP`. The functions get paths from there."""

    is_file: Callable[[str], bool]
    read_beginning: Callable[[str], bytes]

    def has_file(self, path: Path) -> bool:
        """Say whether a normalized path is a file of the folder."""
        return path.is_relative_to(TOP) and self.is_file(path.relative_to(TOP).as_posix())

    def read_text(self, folder: Path, name: str) -> str:
        """Return the text of a file; empty if there is none."""
        if not self.has_file(path := _join_path(folder, name)):
            return ""
        return (
            decode_text_file(self.read_beginning(path.relative_to(TOP).as_posix()), errors="replace") or "\n"
        )

    def expand_pattern(self, folder: Path, pattern: str) -> list[Path]:
        """Return nothing: all of the folder travels, so the members of a workspace need not be found."""
        return []

    def list_candidate_folders(self, start: Path) -> list[Path]:
        """Return `start` and the folders above it."""
        return [folder for folder in (start, *start.parents) if folder.is_relative_to(TOP)]

    def is_repository(self, folder: Path) -> bool:
        """An upload has no `.git`, and the person's choice says as much."""
        return folder == TOP


@dataclass(frozen=True, slots=True)
class ProjectCommand:
    """A command as the container runs it, with its project and its script."""

    words: Sequence[str]
    project: Project
    script: Path | None

    @classmethod
    def find(cls, folder: ChosenFolder, words: Sequence[str], workdir: str = "") -> ProjectCommand:
        """Return the command, whose first script leads to the project. Raises Refusal."""
        start, words = _join_path(TOP, workdir), list(words)
        if words and words[0].lower().endswith(".py"):
            words.insert(0, "python")
        elif words and "/" not in words[0] and words[0].endswith(".sh"):  # it would be looked up in PATH
            words[0] = f"./{words[0]}"
        script = _find_script(folder, words, start)
        origin = script.parent if script else start
        project = find_project(folder, origin if origin.is_relative_to(TOP) else TOP, script)
        return cls(expand_notebook_command(words), project, script)

    def list_required_paths(self, included: Set[str]) -> set[str]:
        """Return the paths that always travel. Raises Refusal for a password in one that is not `included`.

        The site chooses the image later, so it needs each version file.
        """
        project = self.project
        files = [folder / VERSION_FILE for folder in project.tree.list_candidate_folders(project.folder)]
        files += [
            *list_files_to_send(project, {TOP / path for path in included}),
            *filter(None, [self.script]),
        ]
        return {file.relative_to(TOP).as_posix() for file in files if TOP in file.parents}


def require_paths_in_job(words: Sequence[str], places: Collection[str]) -> None:
    """Raise Refusal if a command that starts at `TOP` names a path outside it, its mounts and its results."""
    for value in chain.from_iterable(map(list_innermost_values, words)):
        is_inside = not value.startswith("~/") and _join_path(TOP, value).is_relative_to(TOP)
        is_path = is_spelled_as_path(value, HOME_FOLDERS)
        if is_path and not (is_inside or is_provided_in_job(value, str(TOP), places)):
            raise Refusal(
                "path_outside_project",
                f"{value[:200]} lies outside the folder, so the job could neither read it nor bring it back",
                status=422,
                hint="use a path in the folder, or add an absolute one to the results or the volumes",
            )


def _find_script(folder: ChosenFolder, words: Sequence[str], start: Path) -> Path | None:
    for index, word in enumerate(words):
        is_program = index == 0 and (word.startswith(("./", "../")) or is_notebook(word))
        is_python_script = index == 1 and words[0] in ("python", "python3") and word.lower().endswith(".py")
        is_script = is_program or is_python_script
        may_be_script = is_script or word.endswith((".py", ".sh", NOTEBOOK_SUFFIX))
        if may_be_script and folder.has_file(path := _join_path(start, word)):
            return path
        if is_script:
            missing = posixpath.relpath(_join_path(start, word), TOP)
            raise Refusal("no_script", f"the folder has no {missing[:200]}", status=422)
    return None


def _join_path(folder: Path, name: str) -> Path:
    return Path(os.path.normpath(folder / name))
