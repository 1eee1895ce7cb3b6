"""Resolves a project's dependencies, with the versions that the job had before, if it has run already."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from deployments.spec.python.pins import Pins
from workers.executors.docker.python.installer.gpu_builds import BUILD_LIBRARY, choose_torch_variables
from workers.executors.docker.python.installer.lock_files import list_locked_requirements
from workers.executors.docker.python.installer.project import Project
from workers.executors.docker.python.installer.protocol import JOB_FOLDER, Failure, InstallError, Order
from workers.executors.docker.python.installer.resolution import (
    Requirement,
    Resolution,
    map_versions,
    parse_requirements,
)
from workers.executors.docker.python.installer.uv import VERSION_VARIABLES, Uv, write_requirements

OUTPUT: Final = JOB_FOLDER / "resolved.txt"
OUTPUT_OPTIONS: Final = (
    "--no-annotate",
    "--no-strip-extras",
    "--emit-index-annotation",
    f"--output-file={OUTPUT}",
)
# The cache may know enough. And a project may only lack its version, which other packages must not be given.
FALLBACKS: Final = {Failure.INDEX_UNREACHABLE: {"UV_OFFLINE": "1"}, Failure.REFUSED: VERSION_VARIABLES}


def format_constraint(name: str, operator: str, version: str, marker: str = "") -> str:
    """Return a line that leaves the choice of PyTorch's build, such as +cu126, and of its libraries to the machine."""
    if BUILD_LIBRARY.fullmatch(name):
        return ""
    return f"{name}{operator}{version.partition('+')[0]}" + (f" ; {marker}" if marker else "")


def list_poetry_constraints(project: Project) -> list[str]:
    """Return the versions in poetry.lock. It has several of a package if they depend on Python or the platform."""
    constraints = []
    for name, entries in project.map_poetry_versions().items():
        if len(entries) == 1:
            constraints.append(format_constraint(name, "==", entries[0][0]))
        elif all(marker for _, marker in entries):
            constraints += [format_constraint(name, "==", version, marker) for version, marker in entries]
        else:  # Poetry 1 does not say which, but sorts them
            constraints.append(format_constraint(name, "<=", entries[-1][0]))
    return constraints


class Resolver:
    """Resolves the packages of one order. `pins` are those that fit its dependency files."""

    def __init__(self, order: Order, project: Project, uv: Uv, pins: Pins | None) -> None:
        self._order = order
        self._project = project
        self._uv = uv
        self._versions = pins.versions if pins else {}
        self._commits = pins.commits if pins else {}

    def resolve(self) -> Resolution:
        """Return the job's packages. Those of `--with` must fit the project's lock file, if it has one."""
        project, additions = self._project, self._order.additions
        sources: list[str | Path] = [write_requirements("with", additions)] if additions else []
        if project.has_lock_file:
            locked = list_locked_requirements(project, self._uv)
            versions = filter(None, map(Requirement.find_version, locked))
            constraints = [
                format_constraint(name, "==", version, marker) for name, version, marker in versions
            ]
        else:
            sources, locked = [*project.list_sources(), *sources], []
            constraints = list_poetry_constraints(project)
        constraints += [format_constraint(name, "==", version) for name, version in self._versions.items()]
        return Resolution(self._compile_for_cards(sources, constraints) if sources else [], locked)

    def _compile_for_cards(
        self, sources: Sequence[str | Path], constraints: Sequence[str]
    ) -> list[Requirement]:
        """Resolve with the project's own indexes, and again with PyTorch's if its build does not fit the machine."""
        arguments = [*sources, "--constraints", write_requirements("constraints", constraints)]
        if self._commits:
            arguments += ["--overrides", write_requirements("commits", self._list_pinned_commits(sources))]
        requirements = self._compile_with_fallback(arguments, {})
        if variables := choose_torch_variables(self._order, map_versions(requirements)):
            try:
                return self._compile_with_fallback(arguments, variables)
            except InstallError as error:
                # The first build still works on the CPU, and a job with a GPU is told if it does not fit.
                # But one that has had such a build before waits for it.
                had_own_build = self._order.gpu_platform and "+" in self._versions.get("torch", "")
                passing = () if had_own_build else (Failure.INDEX_UNREACHABLE,)
                if error.failure not in (Failure.REFUSED, *passing):
                    raise
        return requirements

    def _list_pinned_commits(self, sources: Sequence[str | Path]) -> list[str]:
        """Return the requirements from Git with their earlier commits. Only the project may name the repositories."""
        return [
            requirement.replace_commit(self._commits[found[0]])
            for requirement in self._compile_with_fallback(sources, {})
            if (found := requirement.find_commit()) and found[0] in self._commits
        ]

    def _compile_with_fallback(
        self, arguments: Sequence[str | Path], variables: Mapping[str, str]
    ) -> list[Requirement]:
        try:
            return self._compile(arguments, variables)
        except InstallError as error:
            if error.failure in FALLBACKS:
                with suppress(InstallError):
                    return self._compile(arguments, {**variables, **FALLBACKS[error.failure]})
            raise

    def _compile(self, arguments: Sequence[str | Path], variables: Mapping[str, str]) -> list[Requirement]:
        # uv prefers the versions in an existing output, also those that no constraint keeps.
        OUTPUT.write_text("".join(f"{name}=={version}\n" for name, version in self._versions.items()))
        options = ("--python", sys.executable, *self._uv.index_options, *OUTPUT_OPTIONS)
        self._uv.run("pip", "compile", *arguments, *options, variables=variables)
        return parse_requirements(OUTPUT.read_text(encoding="utf-8"))
