"""The exact packages of a job: a lock of uv, and requirements that `uv pip compile` has written.

pylock.toml would say more, but to write that, uv downloads every wheel for which the index has no hash, each time.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

from workers.scripts.installer.uv_lock import UvLock

_INDEX_COMMENT: Final = "# from "
_VERSIONED: Final = re.compile(r"([\w.-]+)(?:\[.*\])?==([^\s;]+)(?: ; (.*))?")
_FROM_GIT: Final = re.compile(r"(([\w.-]+)(?:\[.*\])? @ git\+\S+@)([0-9a-f]{40})(\S*)")
_NAME_END: Final = re.compile(r"[^\w.-]")
_FROM_SERVER: Final = re.compile(r"(?!-e)(\S+ @ )?(git\+|https?://)")


@dataclass(frozen=True)
class Requirement:
    """One line of uv's output, and the index in which uv has found the package, if it says so."""

    text: str
    index: str = ""

    @property
    def is_local(self) -> bool:
        """Whether it is made of the project's files, which differ from job to job."""
        return not (_VERSIONED.match(self.text) or _FROM_SERVER.match(self.text))

    @property
    def name(self) -> str:
        """Its name. uv writes that of a local package only if the project has."""
        return _NAME_END.split(self.text)[0]

    def find_version(self) -> tuple[str, str, str] | None:
        """Return its name, its version and its marker, if it comes from an index."""
        match = _VERSIONED.match(self.text)
        return (match[1], match[2], match[3] or "") if match else None

    def find_commit(self) -> tuple[str, str] | None:
        """Return its name and its commit, if it comes from Git."""
        match = _FROM_GIT.match(self.text)
        return (match[2], match[3]) if match else None

    def replace_commit(self, commit: str) -> str:
        """Return the line for another commit of the same repository."""
        return _FROM_GIT.sub(rf"\g<1>{commit}\g<4>", self.text)


def parse_requirements(text: str) -> list[Requirement]:
    """Return the requirements in uv's output."""
    requirements: list[Requirement] = []
    for line in map(str.strip, text.splitlines()):
        if line.startswith(_INDEX_COMMENT):
            requirements[-1] = Requirement(requirements[-1].text, line[len(_INDEX_COMMENT) :])
        elif line and not line.startswith(("#", "--")):
            requirements.append(Requirement(line))
    return requirements


def map_versions(requirements: list[Requirement]) -> dict[str, str]:
    """Return the versions of the packages that come from an index."""
    return {found[0]: found[1] for found in filter(None, map(Requirement.find_version, requirements))}


@dataclass(frozen=True)
class Resolution:
    """`resolved` has what uv has chosen for this machine, and `locked` what the project's pylock.toml names.

    The packages of `uv_lock` come with them, except those that they have `replaced`.
    """

    resolved: list[Requirement] = field(default_factory=list)
    locked: list[Requirement] = field(default_factory=list)
    uv_lock: UvLock = field(default_factory=UvLock)
    replaced: list[str] = field(default_factory=list)

    def list_local(self) -> list[str]:
        """Return the requirements that each job builds for itself."""
        return [requirement.text for requirement in (*self.resolved, *self.locked) if requirement.is_local]

    def group_shared_by_index(self) -> dict[str, list[str]]:
        """Return the other ones of `resolved`."""
        groups: dict[str, list[str]] = {}
        for requirement in self.resolved:
            if not requirement.is_local:
                groups.setdefault(requirement.index, []).append(requirement.text)
        return groups

    def map_commits(self) -> dict[str, str]:
        """Return the commits of the packages that come from Git."""
        commits = filter(None, map(Requirement.find_commit, (*self.resolved, *self.locked)))
        return {**self.uv_lock.map_commits(), **dict(commits)}
