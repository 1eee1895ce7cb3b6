"""Reads which packages a uv.lock names. Parsing all of its TOML would take longer than the rest of a start."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

_PACKAGE: Final = re.compile(
    r'\[\[package\]\]\r?\nname = "(.+)"\r?\n(?:version = "(.+)"\r?\n)?source = \{ ([\w-]+) = "([^"]*)"'
)
_LOCAL_KINDS: Final = ("editable", "directory", "path")


class LockedPackage(NamedTuple):
    """A package from a `registry`, from `git`, a `url`, or a path. One that is built to learn its version has none."""

    name: str
    version: str
    kind: str
    place: str


@dataclass(frozen=True)
class UvLock:
    """The text of a lock, which has the packages of all platforms, extras and members. It is empty if there is none."""

    text: str = ""

    @cached_property
    def packages(self) -> frozenset[LockedPackage]:
        """All that it names."""
        return frozenset(LockedPackage(*fields) for fields in _PACKAGE.findall(self.text))

    def list_names(self, *, is_local: bool) -> list[str]:
        """Return the packages that are made of the project's files, or those of other people."""
        installed = (package for package in self.packages if package.kind != "virtual")
        return sorted({package.name for package in installed if (package.kind in _LOCAL_KINDS) == is_local})

    def list_indexes(self) -> list[str]:
        """Return the addresses of its indexes, and the paths of its folders of wheels."""
        return sorted({package.place for package in self.packages if package.kind == "registry"})

    def map_commits(self) -> dict[str, str]:
        """Return the commits of the packages that come from Git."""
        return {name: place.rpartition("#")[2] for name, _, kind, place in self.packages if kind == "git"}

    def format_preferences(self, versions: Mapping[str, str], commits: Mapping[str, str]) -> str:
        """Return an outdated lock, from which uv takes these versions and commits wherever the project allows them.

        A build of PyTorch such as +cpu counts only if this lock's index has such builds.
        """
        entries = {}
        for name, version, kind, place in sorted(self.packages):
            if kind == "registry" and name in versions:
                pinned = versions[name] if "+" in version else versions[name].partition("+")[0]
                entries[name] = f'version = "{pinned}"\nsource = {{ registry = "{place}" }}'
            elif kind == "git" and name in commits:
                address = f"{place.rpartition('#')[0]}#{commits[name]}"
                entries[name] = f'version = "{version}"\nsource = {{ git = "{address}" }}'
        header = self.text.partition("[[package]]")[0]
        return header + "".join(f'[[package]]\nname = "{name}"\n{entry}\n' for name, entry in entries.items())
