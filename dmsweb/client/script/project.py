"""Finds the project that a script belongs to."""

from __future__ import annotations

import glob
import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from capabilities.rules.text import decode_text_file
from deployments.spec.python.dependencies import (
    Dependencies,
    Tool,
    build_unsupported_file_refusal,
    find_folder_dependencies,
    find_script_dependencies,
    find_unsupported_file,
    list_workspace_patterns,
    read_project_name,
)
from deployments.spec.python.images import VERSION_FILE, choose_python_image

# People keep all kinds of things in these folders of their home.
PERSONAL_FOLDERS: Final = ("Desktop", "Documents", "Downloads")
# A lock file is only tested for its existence, and a script's block stands at its top.
READ_MAX_BYTES: Final = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Project:
    """A folder with its dependencies. Of a folder that `is_personal`, such as a home, only the script travels."""

    folder: Path
    dependencies: Dependencies | None = None
    workspace_member: str = ""
    is_personal: bool = False

    def find_enclosing_folder(self) -> Path:
        """Return the folder that also has the included requirements, as after `-r ../base.txt`, if that can travel."""
        names = self.dependencies.companions if self.dependencies else ()
        files = [Path(os.path.normpath(self.folder / name)) for name in names if name.startswith("../")]
        folders = list_candidate_folders(self.folder)
        return next((top for top in folders if all(file.is_relative_to(top) for file in files)), self.folder)

    def choose_image(self) -> str:
        """Return the image with the Python that the project asks for. Raises Refusal."""
        texts = (read_text(folder, VERSION_FILE) for folder in list_candidate_folders(self.folder))
        version_file, dependencies = next(filter(None, texts), ""), self.dependencies
        requires_python = dependencies.requires_python if dependencies else ""
        try:
            return choose_python_image(version_file, requires_python)
        except Refusal:
            if dependencies and dependencies.tool is Tool.SCRIPT:  # it is independent of its project
                return choose_python_image("", requires_python)
            raise


def read_text(folder: Path, name: str) -> str:
    """Return the text of a file; empty if there is none. Raises Refusal if it cannot be read."""
    try:
        with (folder / name).open("rb") as file:
            return decode_text_file(file.read(READ_MAX_BYTES), errors="replace") or "\n"
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError, ValueError):
        return ""
    except OSError as error:
        raise Refusal("unreadable_file", f"{folder / name}: {error.strerror}") from None


def is_personal_folder(folder: Path) -> bool:
    """Say whether a folder has other things than one project: a home, a folder above it, or one such as /tmp."""
    home = Path.home().resolve()
    is_in_home = folder.parent == home and folder.name in PERSONAL_FOLDERS
    return is_in_home or home.is_relative_to(folder) or bool(folder.stat().st_mode & stat.S_ISVTX)


def list_candidate_folders(start: Path) -> list[Path]:
    """Return `start` and the folders above it that can be its project, up to the top of its Git repository."""
    folders = list(takewhile(lambda folder: not is_personal_folder(folder), (start, *start.parents)))
    top = next((index for index, folder in enumerate(folders) if (folder / ".git").exists()), len(folders))
    return folders[: top + 1]


def find_project(start: Path, script: Path | None, *, within: Path | None = None) -> Project:
    """Return the project at or above the folder `start`, but not above `within`. Raises Refusal."""
    folders = [
        folder for folder in list_candidate_folders(start) if not within or folder.is_relative_to(within)
    ]
    project = next(_iter_projects(folders), None)
    if project is None:
        is_in_repository = folders and (folders[-1] / ".git").exists()
        project = Project(folder=folders[-1] if is_in_repository else start, is_personal=not folders)
    if script and script.suffix == ".py":
        name = script.relative_to(project.folder).as_posix()
        if block := find_script_dependencies(name, read_text(project.folder, name)):
            return replace(project, dependencies=block, workspace_member="")
    is_bare = project.dependencies is None and not project.is_personal
    if is_bare and (file := find_unsupported_file(partial(read_text, project.folder))):
        raise build_unsupported_file_refusal(str(project.folder / file))
    return project


def _iter_projects(folders: list[Path]) -> Iterator[Project]:
    """Yield the folders that have a dependency file, the nearest first, and then those with an unsupported one."""
    for index, folder in enumerate(folders):
        if dependencies := find_folder_dependencies(partial(read_text, folder)):
            yield _find_workspace(folder, folders[index + 1 :]) or Project(
                folder=folder, dependencies=dependencies
            )
    yield from (
        Project(folder=folder) for folder in folders if find_unsupported_file(partial(read_text, folder))
    )


def _find_workspace(member: Path, above: list[Path]) -> Project | None:
    """Return the uv workspace that a project belongs to. That has its lock file, and the members that it needs."""
    for folder in above:
        if (folder / "uv.lock").is_file() and (name := read_project_name(partial(read_text, member))):
            members, excluded = list_workspace_patterns(partial(read_text, folder))
            if _matches_any(member, folder, members) and not _matches_any(member, folder, excluded):
                dependencies = find_folder_dependencies(partial(read_text, folder))
                return Project(folder=folder, dependencies=dependencies, workspace_member=name)
    return None


def _matches_any(path: Path, folder: Path, patterns: list[str]) -> bool:
    return any(path.match(str(Path(glob.escape(str(folder)), pattern))) for pattern in patterns)
