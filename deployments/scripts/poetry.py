"""Writes Poetry's dependencies in the standard form, which uv reads.

The installer imports this module, so it needs only the standard library of Python 3.8.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

_CLAUSE: Final = re.compile(r"(\^|~=|~|===|==|!=|<=|>=|<|>|=)?\s*v?([0-9*][^\s,]*)")
_RELEASE: Final = re.compile(r"[0-9]+(?:\.[0-9]+)*")
_UNION: Final = re.compile(r"\|\|?")


@dataclass(frozen=True)
class PoetryRequirement:
    """A requirement in the standard form. `source` names the index that has the package."""

    name: str
    text: str
    source: str = ""


def convert_constraint(constraint: str) -> list[list[tuple[str, str]]]:
    """Return the alternatives of a constraint such as `^1.2 || ~2.0`, each as operators with their versions."""
    return [
        [bound for clause in _CLAUSE.findall(alternative) for bound in _convert_clause(*clause)]
        for alternative in _UNION.split(constraint)
    ]


def _convert_clause(operator: str, version: str) -> list[tuple[str, str]]:
    release = _RELEASE.match(version)
    if release is None:  # a lone *
        return []
    if operator not in ("^", "~"):
        return [("==" if operator in ("", "=") else operator, version)]
    numbers = [int(number) for number in release[0].split(".")]
    # A tilde keeps the minor version. A caret keeps the first number that is not zero.
    first_nonzero = next((index for index, number in enumerate(numbers) if number), 2)
    kept = min(1 if operator == "~" else min(first_nonzero, 2), len(numbers) - 1)
    return [(">=", release[0] if "*" in version else version), ("<", _raise_number(numbers, kept))]


def _raise_number(numbers: Sequence[int], index: int) -> str:
    return ".".join(map(str, [*numbers[:index], numbers[index] + 1]))


def format_specifier(constraint: str) -> str:
    """Return a constraint in the standard form. That has no alternatives, so those become one range around them all."""
    alternatives = convert_constraint(constraint)
    bounds = alternatives[0]
    if len(alternatives) > 1:
        lower = [_find_bound(alternative, (">=", ">", "~=", "==")) for alternative in alternatives]
        upper = [_find_bound(alternative, ("<=", "<", "==")) for alternative in alternatives]
        bounds = [(">=", min(lower, key=_parse_release))] if all(lower) else []
        if all(upper):
            highest = max(upper, key=_parse_release)
            is_open = all(
                ("<", highest) in bounds for bounds, top in zip(alternatives, upper) if top == highest
            )
            bounds.append(("<" if is_open else "<=", highest))
    return ",".join(operator + version for operator, version in bounds)


def _find_bound(bounds: Sequence[tuple[str, str]], operators: Sequence[str]) -> str:
    return next((version for operator, version in bounds if operator in operators and "*" not in version), "")


def _parse_release(version: str) -> list[int]:
    return [int(number) for number in _RELEASE.findall(version)[0].split(".")]


def list_poetry_requirements(
    poetry: Mapping[str, Any], project: Path, *, extras: Sequence[str], groups: Sequence[str]
) -> list[PoetryRequirement]:
    """Return what `poetry install` takes from the table `tool.poetry`, with these extras and optional groups."""
    wanted = {normalize_name(name) for extra in extras for name in poetry.get("extras", {}).get(extra, ())}
    tables = [poetry.get("dependencies", {}), poetry.get("dev-dependencies", {})]
    tables += [
        group.get("dependencies", {})
        for name, group in poetry.get("group", {}).items()
        if name in groups or not group.get("optional")
    ]
    return [
        PoetryRequirement(name, _format_requirement(name, dependency, project), dependency.get("source", ""))
        for table in tables
        for name, dependency in _iter_dependencies(table)
        if name != "python" and (normalize_name(name) in wanted or not dependency.get("optional"))
    ]


def normalize_name(name: str) -> str:
    """Return the name of a package as indexes and lock files write it."""
    return re.sub(r"[-_.]+", "-", name).lower()


def _iter_dependencies(table: Mapping[str, Any]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    for name, value in table.items():
        for variant in value if isinstance(value, list) else [value]:
            yield name, {"version": variant} if isinstance(variant, str) else variant


def _format_requirement(name: str, dependency: Mapping[str, Any], project: Path) -> str:
    extras = f"[{','.join(dependency['extras'])}]" if dependency.get("extras") else ""
    url = _format_url(dependency, project)
    target = f" @ {url}" if url else format_specifier(dependency.get("version", "*"))
    markers = [
        dependency.get("markers", ""),
        _format_python_marker(dependency.get("python", "*")),
        f"sys_platform == '{dependency['platform']}'" if "platform" in dependency else "",
    ]
    marker = " and ".join(f"({marker})" for marker in markers if marker)
    return f"{name}{extras}{target}" + (f" ; {marker}" if marker else "")


def _format_url(dependency: Mapping[str, Any], project: Path) -> str:
    if "path" in dependency:
        return (project / str(dependency["path"])).resolve().as_uri()
    url: str = dependency.get("url", "")
    if "git" in dependency:
        revision = dependency.get("rev") or dependency.get("tag") or dependency.get("branch")
        repository = re.sub(r"^(\w+@[\w.-]+):", r"ssh://\1/", re.sub(r"^git\+", "", dependency["git"]))
        url = f"git+{repository}" + (f"@{revision}" if revision else "")
    return url + (f"#subdirectory={dependency['subdirectory']}" if "subdirectory" in dependency else "")


def _format_python_marker(constraint: str) -> str:
    alternatives = convert_constraint(constraint)
    if not all(alternatives):
        return ""
    return " or ".join(
        " and ".join(
            f"{'python_full_version' if version.count('.') > 1 else 'python_version'} {operator} '{version}'"
            for operator, version in bounds
        )
        for bounds in alternatives
    )
