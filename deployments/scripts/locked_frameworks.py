"""Finds the frameworks whose versions a project's files fix. What the files leave open, the installer checks."""

import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from pydantic import AliasChoices, AliasPath, BaseModel, Field, ValidationError

from deployments.ensemble.workload.python import PythonEnvironment
from deployments.scripts.dependencies import TextReader
from deployments.scripts.frameworks import (
    Framework,
    find_frameworks,
    list_locked_torch_builds,
    list_published_torch_builds,
)
from deployments.scripts.local_sources import PYPROJECT
from deployments.scripts.poetry import normalize_name
from deployments.scripts.requirements import read_requirement_files

_FRAMEWORK_NAME: Final = re.compile(r"torch|jax|tensorflow", re.IGNORECASE)
# Nearly all of a lock lists files, one in each line, which would take most of the time to parse.
_FILE_LINE: Final = re.compile(r"^ +\{ ?(?:url|file) = .*\},?\r?$", re.MULTILINE)
_REQUIREMENT: Final = re.compile(r"^([A-Za-z0-9][\w.-]*)(?: *== *([\w.+]+) *(?:[\\#].*)?\r?$)?", re.MULTILINE)
_INDEX_OPTION: Final = re.compile(r"^\s*(-i|-f|--(extra-)?index-url|--find-links)", re.MULTILINE)


class _Dependency(BaseModel):
    name: str
    version: str = ""
    extra: list[str] = []


class _UvPackage(BaseModel):
    name: str
    version: str = ""
    source: dict[str, str] = {}
    dependencies: list[_Dependency] = []
    extras: dict[str, list[_Dependency]] = Field({}, alias="optional-dependencies")
    groups: dict[str, list[_Dependency]] = Field({}, alias="dev-dependencies")


class _UvLock(BaseModel):
    package: list[_UvPackage] = []
    manifest_requirements: list[_Dependency] = Field(
        [], validation_alias=AliasPath("manifest", "requirements")
    )


class _FlatPackage(BaseModel):
    name: str
    version: str = ""
    optional: bool = False


class _FlatLock(BaseModel):
    """pylock.toml or poetry.lock."""

    packages: list[_FlatPackage] = Field([], validation_alias=AliasChoices("packages", "package"))


def find_locked_frameworks(python: PythonEnvironment, read_text: TextReader) -> list[Framework] | None:
    """Return the frameworks of a lock that also fixes their builds; None if the project has no such lock."""
    file = python.dependencies
    name = f"{file}.lock" if file.endswith(".py") else "uv.lock" if file == PYPROJECT else file
    if not name.endswith((".lock", ".toml")) or not (text := read_text(name)):
        return None
    if not _FRAMEWORK_NAME.search(text) or any(map(_FRAMEWORK_NAME.search, python.additions)):
        return None
    try:
        document = tomllib.loads(_FILE_LINE.sub("", text))
        if name.endswith(".lock"):
            packages = set(_iter_selected_packages(_UvLock.model_validate(document), python))
        else:
            packages = {(entry.name, entry.version) for entry in _FlatLock.model_validate(document).packages}
    except tomllib.TOMLDecodeError, ValidationError, RecursionError:
        return None  # uv says what is wrong with it
    versions = {**dict.fromkeys(_list_names(python.additions), ""), **dict(sorted(packages))}
    return find_frameworks(versions, list_locked_torch_builds(packages), image_has_cudnn=True)


def _iter_selected_packages(lock: _UvLock, python: PythonEnvironment) -> Iterator[tuple[str, str]]:
    """Yield the names and versions that the job's extras and groups lead to, on any platform."""
    by_name: dict[str, list[_UvPackage]] = {}
    waiting = list(lock.manifest_requirements)
    for package in lock.package:
        by_name.setdefault(package.name, []).append(package)
        is_root = "." in (package.source.get("editable"), package.source.get("virtual"))
        if package.name == normalize_name(python.package) or (is_root and not python.package):
            waiting.append(_Dependency(name=package.name, extra=list(map(normalize_name, python.extras))))
            for group in ("dev", *map(normalize_name, python.groups)):
                waiting += package.groups.get(group, ())
    seen = set[tuple[str, str, str]]()
    while waiting:
        dependency = waiting.pop()
        for package in by_name.get(dependency.name, ()):
            for extra in ("", *dependency.extra) if dependency.version in ("", package.version) else ():
                if (key := (package.name, package.version, extra)) not in seen:
                    seen.add(key)
                    waiting += package.extras.get(extra, ()) if extra else package.dependencies
                    yield package.name, package.version


def find_pinned_frameworks(python: PythonEnvironment, read_text: TextReader) -> list[Framework]:
    """Return the frameworks of poetry.lock or of a requirements file, which leave the build to the machine."""
    if python.dependencies == PYPROJECT and "torch" in (text := read_text("poetry.lock")):
        try:
            packages = _FlatLock.model_validate(tomllib.loads(_FILE_LINE.sub("", text))).packages
        except tomllib.TOMLDecodeError, ValidationError, RecursionError:
            return []
        pairs = [(package.name, "" if package.optional else package.version) for package in packages]
    elif python.dependencies.endswith((".txt", ".in")):
        text = "\n".join(read_requirement_files(python.dependencies, read_text).values())
        pairs = [] if _INDEX_OPTION.search(text) else _REQUIREMENT.findall(text)
    else:
        return []
    names = [*(normalize_name(name) for name, _ in pairs), *_list_names(python.additions)]
    versions = {normalize_name(name): version for name, version in pairs}
    # Only a resolution shows which libraries JAX gets, and which of several versions applies.
    if names.count("torch") != 1 or "torch" not in versions or "jax" in names:
        return []
    return find_kept_frameworks({**dict.fromkeys(names, ""), **versions})


def find_kept_frameworks(versions: Mapping[str, str]) -> list[Framework]:
    """Return the frameworks among versions that stay while each machine chooses its own build of PyTorch."""
    builds = list_published_torch_builds(versions.get("torch", ""))
    return find_frameworks(versions, builds, image_has_cudnn=True)


def _list_names(requirements: Sequence[str]) -> list[str]:
    return [normalize_name(match[1]) for match in map(_REQUIREMENT.match, requirements) if match]
