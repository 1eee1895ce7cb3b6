"""Finds the folders and files from which a project takes packages, instead of from an index.

The installer imports this module, so it needs only the standard library of Python 3.8.
"""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol
from urllib.parse import unquote

from deployments.scripts.poetry import normalize_name
from deployments.scripts.requirements import read_requirement_files
from deployments.scripts.script_block import find_script_block

PYPROJECT: Final = "pyproject.toml"
UV_SETTINGS: Final = "uv.toml"
# These say what a folder's package needs, and how it is built.
BUILD_FILES: Final = (PYPROJECT, "setup.py", "setup.cfg")
_REQUIREMENT: Final = re.compile(
    r"\s*(?P<option>(?:-e|--editable|-f|--find-links)[ =]*|\w[\w.-]*(?:\[.*?\])? *@ *)?"
    r"(?P<place>[^\s#;\[-][^#;\[]*)"
)
_PATH_WITHOUT_OPTION: Final = re.compile(r"\.|file:|[^\s=<>]*/|\S*\.(whl|tar\.gz|zip)$")
_PYLOCK_PATH: Final = re.compile(r"""\bpath *= *["']([^"']+)""")


class FileReader(Protocol):
    """The files around a project."""

    def read_text(self, folder: Path, name: str) -> str:
        """Return the text of a file, which is empty only if there is none."""

    def expand_pattern(self, folder: Path, pattern: str) -> list[Path]:
        """Return the paths that match a pattern with wildcards."""


@dataclass(frozen=True)
class LocalSource:
    """A package's folder or archive, or a folder of wheels, which `file` names as `text`."""

    path: Path
    text: str
    file: Path


@dataclass(frozen=True)
class SourceFinder:
    """Follows a project's paths. `parse_toml` gets a text and its file's name."""

    reader: FileReader
    parse_toml: Callable[[str, str], Mapping[str, Any]]

    def find_workspace(self, member: Path, above: Iterable[Path]) -> Path | None:
        """Return the folder of the uv workspace that a project belongs to, which is one of those above it."""
        for folder in above:
            if "workspace" not in self.reader.read_text(
                folder, PYPROJECT
            ):  # it may be a template, and no TOML
                continue
            workspace = get_table(self._read_toml(folder, PYPROJECT), "tool", "uv", "workspace")
            is_member, is_excluded = (
                any(
                    member.match(os.path.normpath(Path(glob.escape(str(folder)), pattern)))
                    for pattern in _list_texts(workspace.get(key))
                )
                for key in ("members", "exclude")
            )
            if is_member and not is_excluded:
                return folder if get_table(self._read_toml(member, PYPROJECT), "project") else None
        return None

    def list_sources(self, folder: Path, file: str, workspace: Path | None = None) -> list[LocalSource]:
        """Return the sources of a project's dependency file, and those that these have in turn."""
        sources: dict[Path, LocalSource] = {}
        waiting = list(self._iter_named_sources(folder, file, workspace or folder))
        while waiting:
            source = waiting.pop(0)
            if source.path not in sources:
                sources[source.path] = source
                waiting += self._iter_package_sources(source.path, is_member=False)
        return list(sources.values())

    def _iter_named_sources(self, folder: Path, file: str, workspace: Path) -> Iterator[LocalSource]:
        if file.endswith((".txt", ".in")):
            texts = read_requirement_files(file, lambda name: self.reader.read_text(folder, name))
            for name, text in texts.items():
                yield from _build_sources(folder, folder / name, iter_requirement_paths(text.splitlines()))
        elif file.startswith("pylock."):
            paths = _PYLOCK_PATH.findall(self.reader.read_text(folder, file))
            yield from _build_sources(folder, folder / file, paths)
        elif file.endswith(".py") and file not in BUILD_FILES:
            block = self.parse_toml(find_script_block(self.reader.read_text(folder, file)) or "", file)
            in_block = _iter_table_paths({**block, "project": block}, is_member=True)
            yield from _build_sources((folder / file).parent, folder / file, in_block)
        elif file:
            yield from self._iter_package_sources(workspace, is_member=True)
            for member in self._list_members(workspace):
                yield LocalSource(member, os.path.relpath(member, workspace), workspace / PYPROJECT)
                yield from self._iter_package_sources(member, is_member=True)
        settings = self._read_toml(workspace, UV_SETTINGS)
        yield from _build_sources(workspace, workspace / UV_SETTINGS, _iter_index_paths(settings))

    def _list_members(self, workspace: Path) -> list[Path]:
        table = get_table(self._read_toml(workspace, PYPROJECT), "tool", "uv", "workspace")
        members, excluded = (
            {
                _join_path(workspace, path)
                for pattern in _list_texts(table.get(key))
                for path in (
                    self.reader.expand_pattern(workspace, pattern) if glob.has_magic(pattern) else [pattern]
                )
            }
            for key in ("members", "exclude")
        )
        return sorted(member for member in members - excluded if self.reader.read_text(member, PYPROJECT))

    def _iter_package_sources(self, folder: Path, *, is_member: bool) -> Iterator[LocalSource]:
        paths = _iter_table_paths(self._read_toml(folder, PYPROJECT), is_member=is_member)
        return _build_sources(folder, folder / PYPROJECT, paths)

    def _read_toml(self, folder: Path, name: str) -> Mapping[str, Any]:
        text = self.reader.read_text(folder, name)
        return self.parse_toml(text, str(folder / name)) if text else {}


def iter_requirement_paths(lines: Iterable[str]) -> Iterator[str]:
    """Yield the paths and addresses in the lines of a requirements file."""
    for match in filter(None, map(_REQUIREMENT.match, lines)):
        place = match["place"].strip(" \t\\\"'").partition(" --")[0].strip()
        if match["option"] or _PATH_WITHOUT_OPTION.match(place):
            yield place


def _iter_table_paths(pyproject: Mapping[str, Any], *, is_member: bool) -> Iterator[str]:
    """uv reads neither the groups nor the indexes of a package that is only a dependency."""
    project, uv = get_table(pyproject, "project"), get_table(pyproject, "tool", "uv")
    poetry = get_table(pyproject, "tool", "poetry")
    lists = [project.get("dependencies"), *get_table(project, "optional-dependencies").values()]
    lists.append(get_table(pyproject, "build-system").get("requires"))
    tables = [get_table(poetry, "dependencies")]
    if is_member:
        lists += get_table(pyproject, "dependency-groups").values()
        tables += [get_table(poetry, "group", name, "dependencies") for name in get_table(poetry, "group")]
        tables.append(get_table(poetry, "dev-dependencies"))
        yield from _iter_index_paths(uv)
    requirements = [text for entries in lists for text in _list_texts(entries)]
    yield from iter_requirement_paths(text for text in requirements if "@" in text)
    names = {normalize_name(re.split(r"[^\w.-]", text.strip())[0]) for text in requirements}
    takes_all = is_member or "dependencies" in _list_texts(project.get("dynamic"))
    sources = get_table(uv, "sources")
    tables.append({name: sources[name] for name in sources if takes_all or normalize_name(name) in names})
    for table in tables:
        for value in table.values():
            yield from _list_texts([entry.get("path") for entry in _list_tables(value)])


def _iter_index_paths(settings: Mapping[str, Any]) -> Iterator[str]:
    yield from _list_texts(settings.get("find-links"))
    yield from _list_texts([index.get("url") for index in _list_tables(settings.get("index"))])


def _build_sources(folder: Path, file: Path, texts: Iterable[str]) -> Iterator[LocalSource]:
    """Yield those that are paths from this folder. Other addresses, and paths with variables, are left to uv."""
    for text in texts:
        path = re.sub(r"(^file://)?/?\$\{PROJECT_ROOT\}", ".", text)
        path = unquote(re.sub("^file:(//)?", "", path)) if path.startswith("file:") else path
        if not re.search(r"://|^git[+@]|\$|\0", path):
            yield LocalSource(_join_path(folder, path), path, _join_path(folder, file))


def _join_path(folder: Path, path: str | Path) -> Path:
    return Path(os.path.normpath(folder / path))


def get_table(document: Mapping[str, Any], *keys: str) -> Mapping[str, Any]:
    """Return a nested table of a TOML document; empty if there is none, or something else."""
    for key in keys:
        document = value if isinstance(value := document.get(key), dict) else {}
    return document


def _list_texts(value: object) -> list[str]:
    return [entry for entry in value if isinstance(entry, str)] if isinstance(value, list) else []


def _list_tables(value: object) -> Sequence[Mapping[str, Any]]:
    return [entry for entry in (value if isinstance(value, list) else [value]) if isinstance(entry, dict)]
