"""The input and the result of a selection of files."""

import os
from collections.abc import Sequence, Set
from dataclasses import dataclass, field
from enum import Enum, Flag, auto
from typing import NamedTuple, Protocol

from deployments.formats.ignore import IgnoreRules
from deployments.formats.selection.gitignore import GitScope


class Purpose(Enum):
    """Why a folder is sent. A build, a mount and a copy into a volume or container need the folder as it is."""

    UPLOAD = auto()
    BUILD = auto()
    COPY = auto()


class Reason(Flag):
    """Why a path stays at home. It may have several reasons, of which people are shown the first."""

    NONE = 0
    CREDENTIAL = auto()
    TOOLING = auto()  # .git, virtual environments and __pycache__
    RESULT = auto()
    IGNORE_FILE = auto()
    GITIGNORE = auto()


class FolderEntry(NamedTuple):
    """A file, link or folder. Only a file has a size. `is_harmless`: it is known to be no credential."""

    name: str
    is_folder: bool
    size: int = 0
    is_harmless: bool = False


class FolderSource(Protocol):
    """A folder on a disk, in a bundle or in a browser. Paths begin at its top. All methods may raise Refusal."""

    def list_entries(self, folder: str) -> Sequence[FolderEntry]:
        """Return the content of a folder, whose path is empty or ends with a slash."""

    def read_ignore_file(self, path: str) -> bytes | None:
        """Return the content of a file; None if there is none."""

    def has_credential_content(self, path: str) -> bool:
        """Say whether a file has a password, a token or a private key in it."""

    def find_git_scope(self, folder: str) -> GitScope | None:
        """Return the scope for the top, or for a folder with `.git` in it; None if that is no repository."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SelectionRequest:
    """The caller's choices for one folder. Paths begin at its top, which is the empty path."""

    purpose: Purpose = Purpose.UPLOAD
    # The paths of `--include`, and those that always travel.
    included: Set[str] = frozenset()
    # The paths that the command names.
    arguments: Set[str] = frozenset()
    # The paths that downloads have brought: those that are part of the project, and those that stay at home.
    results: Set[str] = frozenset()
    withheld_results: Set[str] = frozenset()
    # These paths stay at home even if they are included, as with `--exclude`.
    excluded: IgnoreRules = field(default_factory=IgnoreRules)
    # The Dockerfile of a build; empty if it is inline.
    dockerfile: str = ""
    uses_dmsignore: bool = True
    uses_dockerignore: bool = True


@dataclass(frozen=True, slots=True)
class Omission:
    """A file, or a folder with all its content, that stays at home."""

    path: str
    is_folder: bool
    reasons: Reason


@dataclass(slots=True)
class Selection:
    """The paths that travel, each with its size, and those that do not.

    As a `PathFilter`, it also holds back files that have appeared since, because nobody has judged them.
    """

    sent: dict[str, int] = field(default_factory=dict)
    omissions: list[Omission] = field(default_factory=list)
    # Git ignores these sent paths, and only an argument or a download speaks for them.
    ignored: set[str] = field(default_factory=set)

    @property
    def size(self) -> int:
        """The bytes of all files that travel."""
        return sum(self.sent.values())

    @property
    def withheld_credentials(self) -> list[Omission]:
        """The credentials that stay at home although no ignore file says so."""
        return [omission for omission in self.omissions if omission.reasons == Reason.CREDENTIAL]

    def matches(self, path: bytes) -> bool:
        """Say whether a file or folder stays at home."""
        return os.fsdecode(path) not in self.sent

    matches_all = matches
