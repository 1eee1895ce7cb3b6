"""Describes the results that an attempt has left, and those that are missing.

A version of results is a bundle. The files of each path of `results` lie under its position:

    0/model.pt
    1/lightning_logs/..
    paths.json       ["out", "/work"], because a later version of the job may have other `results`
    originals.json   for `keep_changes`: the `FolderChanges`
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from itertools import chain, repeat
from typing import Any, Final, Self, TypedDict

from deployments.formats.entries import PATH_MAX
from deployments.formats.paths import normalize_from_root

PATHS_FILE, ORIGINALS_FILE = "paths.json", "originals.json"
ORIGINALS_MAX_BYTES: Final = 64 << 20
# Python makes these again, so they are no changes of a job's folder.
GENERATED_FOLDERS: Final = frozenset({"__pycache__", ".venv"})


@dataclass(frozen=True, slots=True)
class FolderChanges:
    """A job's changes to the upload at `folder`. That is empty in versions that do not know their deletions.

    By their paths in the folder, `originals` has the fingerprints that the changed files had in the upload, and
    `deleted` those of the entries that are gone. `superseded_version` is that of the ensemble's field `superseded`.
    """

    originals: Mapping[str, object] = field(default_factory=dict)
    folder: str = ""
    deleted: Mapping[str, object] = field(default_factory=dict)
    superseded_version: int = 0

    def document(self) -> dict[str, object]:
        """Return the content of the file. Sites refuse further files, so the rest has a key that is no path."""
        rest = {"folder": self.folder, "deleted": self.deleted, "superseded_version": self.superseded_version}
        return {**self.originals, "/": rest}

    @classmethod
    def parse(cls, data: bytes | None) -> Self:
        """Return the changes in a file that may be missing or invalid: another site may have written it."""
        with suppress(ValueError, RecursionError):
            match document := json.loads(data or b""):
                case {
                    "/": {"folder": str(folder), "deleted": dict(deleted), "superseded_version": int(version)}
                }:
                    "".join([folder, *deleted]).encode(errors="surrogateescape")  # as the names of files do
                    return cls(document, folder, deleted, version)
                case dict():
                    return cls(document)
        return cls()


class OmissionKind(StrEnum):
    """Why something is not among the stored results."""

    ABSENT = "absent"  # the workload has written nothing there
    LOST = "lost"  # it has, but that was not stored
    NO_SPACE = "no_space"  # as `LOST`, because the disk was full
    SKIPPED = "skipped"  # other changes than the named results, which are whole, were over a limit
    RETAINED = "retained"  # as `LOST`, but the machine that ran it still has all of it


class OmissionDocument(TypedDict):
    """The facts of the sentence at the same position of `left_out`. `kind` is an `OmissionKind`."""

    kind: str
    path: str


@dataclass(frozen=True, slots=True)
class Omission:
    """Something that the results lack, with its sentence. Without a `path` it may concern any of them."""

    text: str
    kind: OmissionKind = OmissionKind.LOST
    path: str = ""

    @classmethod
    def for_retained_path(cls, path: str) -> Self:
        """Return the omission of a path that is complete only where the allocation ran."""
        return cls(f"cp can still fetch all of {path} from where it ran", OmissionKind.RETAINED, path)

    def document(self) -> dict[str, str]:
        """Return it as a row stores it."""
        return asdict(self)

    @property
    def is_loss(self) -> bool:
        """Whether the workload wrote results that the site does not have."""
        return self.kind not in (OmissionKind.ABSENT, OmissionKind.SKIPPED)


def dump_omissions(omissions: Iterable[Omission]) -> list[OmissionDocument]:
    """Return the facts that accompany the sentences of `left_out`."""
    return [{"kind": omission.kind.value, "path": omission.path} for omission in omissions]


def parse_omissions(left_out: Sequence[str], documents: object) -> tuple[Omission, ...]:
    """Return the omissions of an event or a message, one for each sentence."""
    facts = chain(documents if isinstance(documents, list) else (), repeat(None))
    return tuple(map(_parse_omission, left_out, facts, strict=False))


def _parse_omission(text: str, document: object) -> Omission:
    """Return an omission. One of an unknown kind counts as a loss."""
    fields = document if isinstance(document, dict) else {}
    kind = next((kind for kind in OmissionKind if kind == fields.get("kind")), OmissionKind.LOST)
    return Omission(text, kind, str(fields.get("path") or "")[:PATH_MAX])


@dataclass(frozen=True, slots=True)
class AttemptResults:
    """The results of an attempt.

    `places` has the absolute path for each path in the ensemble, empty if there was nothing. `omissions` has
    all that is missing. `paths` are those of the ensemble. Behind them, both have the places at which a script has
    written outside its project.
    """

    size: int = 0
    places: tuple[str, ...] = ()
    omissions: tuple[Omission, ...] = ()
    attempt: int = 0
    paths: tuple[str, ...] = ()

    @classmethod
    def parse(cls, document: Mapping[str, Any]) -> Self:
        """Return the results that the data of a timeline event describes."""
        return cls(
            size=document.get("size", 0),
            places=tuple(document.get("places", ())),
            omissions=parse_omissions(document.get("left_out", ()), document.get("omissions")),
            attempt=document.get("attempt", 0),
            paths=tuple(document.get("paths", ())),
        )

    def document(self) -> dict[str, Any]:
        """Return the data of the timeline event."""
        return asdict(self) | {"left_out": self.left_out, "omissions": dump_omissions(self.omissions)}

    @property
    def left_out(self) -> tuple[str, ...]:
        """The sentences about all that is missing."""
        return tuple(omission.text for omission in self.omissions)

    @property
    def losses(self) -> list[str]:
        """The sentences about content that the attempt wrote, and that is not among its stored results."""
        return [omission.text for omission in self.omissions if omission.is_loss]

    @property
    def has_skipped_files(self) -> bool:
        """Whether changes beside the named results were over a limit."""
        return any(omission.kind is OmissionKind.SKIPPED for omission in self.omissions)

    @property
    def retained_paths(self) -> list[str]:
        """The paths that are whole only where the allocation ran. One is relative if its node could not resolve it."""
        return [omission.path for omission in self.omissions if omission.kind is OmissionKind.RETAINED]

    @property
    def allows_fallback(self) -> bool:
        """Whether a job may continue from an earlier version, because this one will never be whole.

        Results that a machine holds for exceeding a limit do not: the next attempt would lose its work in the same way.
        """
        has_met_full_disk = any(omission.kind is OmissionKind.NO_SPACE for omission in self.omissions)
        return bool(self.losses) and (has_met_full_disk or not self.retained_paths)

    def resolve_retained_path(self, path: str) -> str:
        """Return the name that the executor has for a path at or below a held one; empty for any other path."""
        wanted = normalize_from_root(path)
        for retained in self.retained_paths:
            if f"{wanted}/".startswith(normalize_from_root(retained).rstrip("/") + "/"):
                return wanted if retained.startswith("/") else wanted[1:] or "."
        return ""

    def list_losses_below(self, path: str) -> list[str]:
        """Return the sentences about lost content that a copy of the folder at `path` may lack."""
        folder = normalize_from_root(path).rstrip("/") + "/"
        places = list(filter(None, self.places))
        # A named path is stored by itself, so it lacks nothing of what the folder around it has lost.
        nearest = max((place for place in places if folder.startswith(f"{place}/")), key=len, default="")
        others = [place for place in places if place != nearest and not place.startswith(folder)]
        return [
            omission.text for omission in self.omissions if omission.is_loss and omission.path not in others
        ]
