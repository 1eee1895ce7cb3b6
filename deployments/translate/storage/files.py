"""Translate the files that a compose file mounts, and its configs and secrets.

Short texts become a part of the ensemble, so that people can read them there. Everything else travels in parts.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping as Variables
from dataclasses import dataclass, field
from typing import Any, Protocol

from capabilities.rules.product import DMS
from deployments.ensemble import limits
from deployments.ensemble.members.container import BUNDLE, MODIFIED
from deployments.ensemble.names import SECRET
from deployments.ensemble.problems import Mark
from deployments.ensemble.text.tree import Mapping, Scalar, Tree
from deployments.formats.entries import FILE, FOLDER
from deployments.translate import members
from deployments.translate.notes import Files, Folders, Notes, Part, no_files, no_folders

# A longer text travels in parts, if it can.
SHORT_BYTES = 65_536
SECRETS = "/run/secrets"
OTHERS_RUN = 0o001


class Beside(Protocol):
    """Files and folders beside the compose file, which can travel in parts."""

    def kind(self, name: str) -> str:
        """Return `file` or `folder`, and an empty text for anything else."""

    def mode(self, name: str) -> int:
        """Return the mode of an existing file."""

    def modified(self, name: str) -> str:
        """Return the time of an existing file; empty if the ensemble shall not have it."""

    def announce(self, name: str) -> None:
        """Hear that the files of a folder become a part of the ensemble."""

    def packed(self, name: str) -> str:
        """Return the digest of a file or folder; empty if it cannot travel."""

    def context(self, name: str, dockerfile: str) -> str:
        """Return that of a folder from which an image is built, without what its .dockerignore names."""


@dataclass(slots=True)
class Carried:
    """Reads the local files that a compose file names, so that they travel with the deployment."""

    notes: Notes
    files: Files
    folders: Folders = no_folders
    beside: Beside | None = None
    # An ensemble has at most 1 MiB, and the rest of it needs some of that.
    left: int = limits.PROJECT_TEXTS.most
    # Configs and secrets of the root by kind and name: `content`, `bundle` or `secret`; None if it cannot be had.
    shared: dict[tuple[str, str], dict[str, str] | None] = field(default_factory=dict)

    def kind(self, source: str) -> str:
        """Return whether there is a `file` or `folder` of this name; empty if that is unknown."""
        if self.beside is not None:
            return self.beside.kind(source)
        return FILE if self.files(source) is not None else FOLDER if self.folders(source) else ""

    def file(
        self, source: str, target: str, path: str, mark: Mark, *, read_only: bool = False
    ) -> list[dict[str, Any]]:
        """Return the file `source` in the form of the ensemble; nothing if it cannot travel, which is noted."""
        content = self._content(source)
        if content is None:
            self.notes.lost(path, mark, *self._missing(source))
            return []
        if BUNDLE in content:
            changes = {} if read_only else {"read_only": False}
            return [{"path": _place(target), **content, **changes}]
        return self.text(content["content"], target, path, mark, source=source)

    def text(
        self, text: str, target: str, path: str, mark: Mark, *, source: str = ""
    ) -> list[dict[str, Any]]:
        """Return a file with this content in the form of the ensemble. `source` is the file that has it here."""
        self.left -= len(text.encode())
        if self.left < 0:
            self.notes.lost(path, mark, f"{target[:80]}: {limits.PROJECT_TEXTS.exceeded}", "use a volume")
            return []
        return [{"path": _place(target), "content": text} | self._facts(source)]

    def folder(self, source: str, target: str) -> list[dict[str, Any]] | None:
        """Return the files of a folder that is only read; None if it has none, or not all of them can travel."""
        names = self.folders(source)
        texts: dict[str, str | None] = {}
        size = 0
        for name in names:
            texts[name] = text = self.files(posixpath.join(source, name))
            size += len((text or "").encode())
            if text is None or size > self.left:
                break
        readable = bool(texts) and None not in texts.values() and size <= self.left
        if not (readable and size <= SHORT_BYTES) and (digest := self.packed(source)):
            return [{"path": _place(target), BUNDLE: digest}]
        if not readable:
            return None
        if self.beside is not None:
            self.beside.announce(source)
        found: list[dict[str, Any]] = []
        for name, text in texts.items():
            here, there = posixpath.join(source, name), posixpath.join(target, name)
            found += self.text(text or "", there, "", Mark(0, 0), source=here)
        return found

    def packed(self, source: str) -> str:
        """Return the digest of a file or folder that travels in parts; empty if it cannot."""
        return self.beside.packed(source) if self.beside is not None and self.beside.kind(source) else ""

    def _content(self, source: str) -> dict[str, str] | None:
        text = self.files(source)
        if text is not None and len(text.encode()) <= min(self.left, SHORT_BYTES):
            return {"content": text}
        if digest := self.packed(source):
            return {BUNDLE: digest}
        return None if text is None else {"content": text}

    def _facts(self, source: str) -> dict[str, str]:
        """Return the time of a file, and the mode of a program; other files have the usual one."""
        if not source or self.beside is None or self.beside.kind(source) != FILE:
            return {}
        mode = "0755" if self.beside.mode(source) & OTHERS_RUN else ""
        return {key: text for key, text in (("mode", mode), (MODIFIED, self.beside.modified(source))) if text}

    def _missing(self, source: str) -> tuple[str, str]:
        if self.files is no_files:
            return (
                f"the file {source[:80]} is missing: only the text of the compose file is here",
                f"{DMS} deploy, in the folder of the compose file, takes it along",
            )
        return f"the file {source[:80]} is missing here, no text, or too large", "put it there"

    def read(self, root: Part, environ: Variables[str, str]) -> None:
        """Read the configs and secrets of the root."""
        for kind in ("configs", "secrets"):
            section = root.part(kind)
            for name in section.node.items if section else ():
                assert section is not None
                one = section.part(name)
                if one is None:
                    continue
                content = {"content": text} if (text := one.text("content")) else None
                external = kind == "secrets" and one.true("external")
                called = one.text("name") or name
                if external and SECRET.fullmatch(called):
                    # A secret of the site, which nobody reads here.
                    content = {"secret": called}
                elif file := one.text("file"):
                    content = self._content(file)
                elif (variable := one.text("environment")) in environ:
                    content = {"content": environ[variable]}
                if content is None:
                    section.lost(name, f"{name[:60]}: its content cannot be read here", "write `file: NAME`")
                one.rest(known=members.FILE)
                self.shared[kind, name] = content

    def of_service(self, service: Part) -> list[dict[str, Any]]:
        """Return the configs and secrets of a service as files."""
        found: list[dict[str, Any]] = []
        for kind, folder in (("configs", "/"), ("secrets", SECRETS)):
            for path, row in service.rows(kind):
                name, target = _named(service, path, row)
                content = self.shared.get((kind, name))
                place = posixpath.join(folder, target or name)
                if content is not None and not content.keys().isdisjoint((BUNDLE, "secret")):
                    found.append({"path": _place(place), **content})
                elif content is not None:
                    found += self.text(content["content"], place, path, row.mark)
                elif (kind, name) not in self.shared:
                    self.notes.lost(path, row.mark, f"there is no {name[:60]!r} in `{kind}`")
        return found


def _place(target: str) -> str:
    return posixpath.normpath(target).replace("//", "/")


def _named(service: Part, path: str, row: Tree) -> tuple[str, str]:
    if isinstance(row, Mapping):
        one = Part(service.notes, path, row)
        name, target = one.text("source"), one.text("target")
        one.rest(silent=frozenset({"uid", "gid", "mode"}))
        return name, target
    return (row.text if isinstance(row, Scalar) else ""), ""
