"""Chooses the file that names a project's packages. The caller reads the files, so they can be anywhere."""

from __future__ import annotations

import tomllib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.spec.python.poetry import format_specifier
from deployments.spec.python.requirements import read_requirement_files
from deployments.spec.python.script_block import find_script_block

# Returns the text of a file by its path in a folder; empty if there is none.
TextReader = Callable[[str], str]
PYPROJECT: Final = "pyproject.toml"
REQUIREMENTS: Final = "requirements.txt"
UNSUPPORTED_FILES: Final = ("environment.yml", "environment.yaml", "Pipfile")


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
        ("setup.py", Tool.OTHER, "setup(" in read_text("setup.py")),
    )
    for file, tool, applies in candidates:
        if applies and read_text(file):
            included = tuple(read_requirement_files(file, read_text)) if tool is Tool.PIP else ()
            return Dependencies(file, tool, (*companions, *included), requires_python)
    return None


def find_unsupported_file(read_text: TextReader) -> str:
    """Return the name of a folder's dependency file that uv cannot read; empty if it has none."""
    return next(filter(read_text, UNSUPPORTED_FILES), "")


def build_unsupported_file_refusal(path: str) -> Refusal:
    """Return the refusal for a project that names its packages only in such a file."""
    return Refusal(
        "unsupported_dependencies",
        f"the project names its packages only in {path}, which uv cannot install",
        hint=f"list them in {REQUIREMENTS}, or use an image that has them: {DMS} run --upload . IMAGE python train.py",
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
