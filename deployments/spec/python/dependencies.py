"""Finds a script's project and its dependency file. The caller reads the files, so they can be anywhere."""

import glob
import os
import tomllib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.spec.python.images import VERSION_FILE, choose_python_image, choose_requested_image
from deployments.spec.python.poetry import format_specifier
from deployments.spec.python.requirements import read_requirement_files
from deployments.spec.python.script_block import find_script_block

# Returns the text of a file by its path in a folder; empty if there is none.
TextReader = Callable[[str], str]
PYPROJECT: Final = "pyproject.toml"
REQUIREMENTS: Final = "requirements.txt"
UNSUPPORTED_FILES: Final = ("environment.yml", "environment.yaml", "Pipfile")
# People keep all kinds of things in these folders of their home.
PERSONAL_FOLDERS: Final = ("Desktop", "Documents", "Downloads")
# A lock file is only tested for its existence, and a script's block stands at its top.
READ_MAX_BYTES: Final = 1 << 20


class Tool(Enum):
    """The program for which a dependency file is written."""

    SCRIPT = auto()
    UV = auto()
    POETRY = auto()
    PIP = auto()
    OTHER = auto()


@dataclass(frozen=True, slots=True)
class Dependencies:
    """A dependency file, with the files that the installer reads beside it, and the Python that it asks for."""

    file: str
    tool: Tool
    companions: tuple[str, ...] = ()
    requires_python: str = ""

    @property
    def has_extras(self) -> bool:
        """Whether the file can have extras and groups."""
        return self.tool not in (Tool.SCRIPT, Tool.PIP)


class FileTree(Protocol):
    """The files around a script: on a disk, in an upload or in a browser."""

    def read_text(self, folder: Path, name: str) -> str:
        """Return the text of a file, which is empty only if there is none. Raises Refusal if it cannot be read."""

    def list_candidate_folders(self, start: Path) -> list[Path]:
        """Return `start` and the folders above it that can be its project."""

    def is_repository(self, folder: Path) -> bool:
        """Say whether a folder is the top of a Git repository."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Project:
    """A folder with its dependencies. Of a folder that `is_personal`, such as a home, only the script travels."""

    tree: FileTree
    folder: Path
    dependencies: Dependencies | None = None
    workspace_member: str = ""
    is_personal: bool = False

    def find_enclosing_folder(self) -> Path:
        """Return the folder that also has the included requirements, as after `-r ../base.txt`, if that can travel."""
        files, folders = self.list_required_files(), self.tree.list_candidate_folders(self.folder)
        return next((top for top in folders if all(file.is_relative_to(top) for file in files)), self.folder)

    def list_required_files(self) -> list[Path]:
        """Return the files that travel if they exist, whatever the ignore files say."""
        names = (self.dependencies.file, *self.dependencies.companions) if self.dependencies else ()
        inside = (name for name in (VERSION_FILE, *names) if not name.startswith("/"))
        return [Path(os.path.normpath(self.folder / name)) for name in inside]

    def choose_image(self, request: str = "") -> str:
        """Return the image with the Python that the person, or else the project, asks for. Raises Refusal."""
        folders = self.tree.list_candidate_folders(self.folder)
        texts = (self.tree.read_text(folder, VERSION_FILE) for folder in folders)
        version_file, dependencies = next(filter(None, texts), ""), self.dependencies
        requires_python = dependencies.requires_python if dependencies else ""
        if request:
            return choose_requested_image(request, requires_python)
        try:
            return choose_python_image(version_file, requires_python)
        except Refusal:
            if dependencies and dependencies.tool is Tool.SCRIPT:  # it is independent of its project
                return choose_python_image("", requires_python)
            raise


def find_project(
    tree: FileTree,
    start: Path,
    script: Path | None,
    *,
    within: Path | None = None,
    has_packages: bool = False,
) -> Project:
    """Return the project at or above the folder `start`, but not above `within`. Raises Refusal.

    With `has_packages`, the person provides them otherwise, so a file that uv cannot read is no obstacle.
    """
    folders = [
        folder for folder in tree.list_candidate_folders(start) if not within or folder.is_relative_to(within)
    ]
    project = next(_iter_projects(tree, folders), None)
    if project is None:
        is_in_repository = folders and tree.is_repository(folders[-1])
        project = Project(
            tree=tree, folder=folders[-1] if is_in_repository else start, is_personal=not folders
        )
    if script and script.suffix == ".py":
        name = script.relative_to(project.folder).as_posix()
        if block := find_script_dependencies(name, tree.read_text(project.folder, name)):
            return replace(project, dependencies=block, workspace_member="")
    is_bare = project.dependencies is None and not (project.is_personal or has_packages)
    if is_bare and (file := find_unsupported_file(partial(tree.read_text, project.folder))):
        raise build_unsupported_file_refusal(str(project.folder / file))
    return project


def _iter_projects(tree: FileTree, folders: list[Path]) -> Iterator[Project]:
    """Yield the folders that have a dependency file, the nearest first, and then those with an unsupported one."""
    for index, folder in enumerate(folders):
        if dependencies := find_folder_dependencies(partial(tree.read_text, folder)):
            yield _find_workspace(tree, folder, folders[index + 1 :]) or Project(
                tree=tree, folder=folder, dependencies=dependencies
            )
    for folder in folders:
        if find_unsupported_file(partial(tree.read_text, folder)):
            yield Project(tree=tree, folder=folder)


def _find_workspace(tree: FileTree, member: Path, above: list[Path]) -> Project | None:
    """Return the uv workspace that a project belongs to. That has its lock file, and the members that it needs."""
    for folder in above:
        read_text = partial(tree.read_text, folder)
        if read_text("uv.lock") and (name := read_project_name(partial(tree.read_text, member))):
            members, excluded = list_workspace_patterns(read_text)
            if _matches_any(member, folder, members) and not _matches_any(member, folder, excluded):
                dependencies = find_folder_dependencies(read_text)
                return Project(tree=tree, folder=folder, dependencies=dependencies, workspace_member=name)
    return None


def _matches_any(path: Path, folder: Path, patterns: list[str]) -> bool:
    return any(path.match(str(Path(glob.escape(str(folder)), pattern))) for pattern in patterns)


def find_script_dependencies(name: str, source: str) -> Dependencies | None:
    """Return the dependencies in a script's own block, if it has one."""
    if (block := find_script_block(source)) is None:
        return None
    return Dependencies(name, Tool.SCRIPT, (), str(parse_toml(block, name).get("requires-python", "")))


def find_folder_dependencies(read_text: TextReader) -> Dependencies | None:
    """Return the dependencies of a folder; None if it is no project. Raises Refusal if its pyproject.toml is broken."""
    pyproject = parse_toml(read_text(PYPROJECT), PYPROJECT)
    project, poetry = _get_table(pyproject, "project"), _get_table(pyproject, "tool", "poetry")
    poetry_python = format_specifier(str(_get_table(poetry, "dependencies").get("python", "*")))
    requires_python = str(project.get("requires-python", poetry_python))
    companions = (PYPROJECT, "poetry.lock", "uv.toml", "setup.cfg")
    names_packages = (
        project.get("dependencies")
        or "dependencies" in project.get("dynamic", ())
        or _get_table(poetry, "dependencies").keys() - {"python"}
    )
    own_tool = Tool.POETRY if poetry else Tool.UV
    # The first match counts. A project without dependencies may still have extras, groups or modules to install.
    candidates = (
        ("uv.lock", Tool.UV, True),
        ("pylock.toml", Tool.OTHER, True),
        (PYPROJECT, own_tool, names_packages),
        (REQUIREMENTS, Tool.PIP, True),
        (PYPROJECT, own_tool, project or poetry or "dependency-groups" in pyproject),
    )
    for file, tool, applies in candidates:
        if applies and read_text(file):
            included = tuple(read_requirement_files(file, read_text)) if tool is Tool.PIP else ()
            return Dependencies(file, tool, (*companions, *included), requires_python)
    if "setup(" in read_text("setup.py"):
        return Dependencies("setup.py", Tool.OTHER, companions, requires_python)
    return None


def find_unsupported_file(read_text: TextReader) -> str:
    """Return the name of a folder's dependency file that uv cannot read; empty if it has none."""
    return next(filter(read_text, UNSUPPORTED_FILES), "")


def build_unsupported_file_refusal(path: str) -> Refusal:
    """Return the refusal for a project that names its packages only in such a file."""
    return Refusal(
        "unsupported_dependencies",
        f"the project names its packages only in {path}, which uv cannot install",
        hint=f"list them in {REQUIREMENTS}, or use an image that has them: {DMS} run --image IMAGE train.py",
    )


def list_workspace_patterns(read_text: TextReader) -> tuple[list[str], list[str]]:
    """Return the patterns for the members of a folder's uv workspace, and for the folders that it excludes."""
    workspace = _get_table(parse_toml(read_text(PYPROJECT), PYPROJECT), "tool", "uv", "workspace")
    return list(map(str, workspace.get("members", ()))), list(map(str, workspace.get("exclude", ())))


def read_project_name(read_text: TextReader) -> str:
    """Return the name in a folder's pyproject.toml; empty if it has none."""
    return str(_get_table(parse_toml(read_text(PYPROJECT), PYPROJECT), "project").get("name", ""))


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """Return the content of a TOML text. Raises Refusal."""
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise Refusal("invalid_dependencies", f"{name} has no valid TOML: {error}") from None


def _get_table(document: Mapping[str, Any], *keys: str) -> Mapping[str, Any]:
    for key in keys:
        document = value if isinstance(value := document.get(key), dict) else {}
    return document
