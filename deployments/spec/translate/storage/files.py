"""Translate the files that a compose file mounts, and its configs and secrets.

Files travel in parts, with their owners and modes. Where nothing can be uploaded, texts become a part of the ensemble.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Mapping as Variables
from dataclasses import dataclass, field
from typing import Any, Protocol

from capabilities.rules.product import DMS
from deployments.spec.ensemble import limits
from deployments.spec.ensemble.names import SECRET
from deployments.spec.ensemble.problems import Mark
from deployments.spec.ensemble.text.tree import Mapping, Scalar
from deployments.spec.ensemble.workload.files import BUNDLE, MODIFIED
from deployments.spec.formats.entries import FILE, FOLDER, ID_MAX, MODE_MAX
from deployments.spec.translate import members
from deployments.spec.translate.notes import Files, Folders, Notes, Section, no_files, no_folders

# As in Compose, for a config or secret that is no file.
USUAL_MODE = "0444"
SECRETS = "/run/secrets"
OTHERS_RUN = 0o001
RIGHTS = ("uid", "gid", "mode")
_DIGITS = re.compile(r"[0-9]{1,12}")
_OCTAL = re.compile(r"(?:0o)?[0-7]{1,12}")


class Beside(Protocol):
    """Files and folders beside the compose file, which can travel in parts."""

    def kind(self, name: str) -> str:
        """Return `file` or `folder`, and an empty text for anything else."""

    def mode(self, name: str) -> int:
        """Return the mode of an existing file."""

    def modified(self, name: str) -> str:
        """Return the time of an existing file; empty if the ensemble shall not have it."""

    def real(self, name: str) -> str:
        """Return the absolute path without links."""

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
    # Configs and secrets of the root by kind and name: `content`, `file` or `secret`; None if it cannot be had.
    shared: dict[tuple[str, str], dict[str, str] | None] = field(default_factory=dict)

    def kind(self, source: str) -> str:
        """Return whether there is a `file` or `folder` of this name; empty if that is unknown."""
        if self.beside is not None:
            return self.beside.kind(source)
        return FILE if self.files(source) is not None else FOLDER if self.folders(source) else ""

    def real(self, source: str) -> str:
        """Return an absolute path that is the same for all names of one file or folder."""
        if self.beside is not None:
            return self.beside.real(source)
        return posixpath.normpath(posixpath.join("/\0" * 16, source))  # some folder with room for `..`

    def file(
        self, source: str, target: str, path: str, mark: Mark, *, read_only: bool = False
    ) -> list[dict[str, Any]]:
        """Return the file `source` in the form of the ensemble; nothing if it cannot travel, which is noted."""
        if digest := self.packed(source):
            return [{"path": _place(target), BUNDLE: digest} | ({} if read_only else {"read_only": False})]
        text = self.files(source)
        if text is None:
            self.notes.lost(path, mark, *self._missing(source))
            return []
        return self.text(text, target, path, mark, source=source)

    def text(
        self, text: str, target: str, path: str, mark: Mark, *, source: str = ""
    ) -> list[dict[str, Any]]:
        """Return a file with this content in the form of the ensemble. `source` is the file that has it here."""
        self.left -= len(text.encode(errors="replace"))
        if self.left < 0:
            self.notes.lost(path, mark, f"{target[:80]}: {limits.PROJECT_TEXTS.exceeded}", "use a volume")
            return []
        return [{"path": _place(target), "content": text} | self._facts(source)]

    def texts(self, source: str, target: str) -> list[dict[str, Any]]:
        """Return the files of a folder as a part of the ensemble; nothing unless all of them can be that."""
        texts, size = {}, 0
        for name in self.folders(source):
            text = self.files(posixpath.join(source, name))
            size += len((text or "").encode(errors="replace"))
            if text is None or size > self.left:
                return []
            texts[name] = text
        found: list[dict[str, Any]] = []
        for name, text in texts.items():
            here, there = posixpath.join(source, name), posixpath.join(target, name)
            found += self.text(text, there, "", Mark(0, 0), source=here)
        return found

    def packed(self, source: str) -> str:
        """Return the digest of a file or folder that travels in parts; empty if it cannot."""
        return self.beside.packed(source) if self.beside is not None and self.beside.kind(source) else ""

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

    def read(self, root: Section, environ: Variables[str, str]) -> None:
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
                    content = {FILE: file} if self.kind(file) == FILE else None
                elif (variable := one.text("environment")) in environ:
                    content = {"content": environ[variable]}
                if content is None:
                    section.lost(name, f"{name[:60]}: its content cannot be read here", "write `file: NAME`")
                one.rest(known=members.FILE)
                self.shared[kind, name] = content

    def of_service(self, service: Section) -> list[dict[str, Any]]:
        """Return the configs and secrets of a service as files."""
        found: list[dict[str, Any]] = []
        for kind, folder in (("configs", "/"), ("secrets", SECRETS)):
            for path, row in service.rows(kind):
                one = Section(self.notes, path, row if isinstance(row, Mapping) else Mapping({}, row.mark))
                name = row.text if isinstance(row, Scalar) else one.text("source")
                place = posixpath.join(folder, one.text("target") or name)
                if (kind, name) not in self.shared:
                    self.notes.lost(path, row.mark, f"there is no {name[:60]!r} in `{kind}`")
                found += self._given(self.shared.get((kind, name)) or {}, place, one)
                one.rest()
        return found

    def _given(self, content: dict[str, str], place: str, one: Section) -> list[dict[str, Any]]:
        """Return a config or secret as the service `one` gets it."""
        if FILE in content:
            for key in filter(one.text, RIGHTS):
                one.lost(key, f"the file keeps its own {key}, as with Compose", "change the file itself")
            return self.file(content[FILE], place, one.path, one.node.mark, read_only=True)
        rights = _rights(one)
        if "secret" in content:
            return [{"path": _place(place), **content, **rights}]
        found = self.text(content["content"], place, one.path, one.node.mark) if content else []
        return [file | {"mode": USUAL_MODE} | rights for file in found]


def _place(target: str) -> str:
    return posixpath.normpath(target).replace("//", "/")


def _rights(one: Section) -> dict[str, int | str]:
    """Return the owner and the mode that a service asks for."""
    found: dict[str, int | str] = {}
    for key in filter(one.text, ("uid", "gid")):
        if not _DIGITS.fullmatch(text := one.text(key)) or int(text) > ID_MAX:
            one.notes.refuse(
                one.at(key), one.mark(key), f"{text[:20]!r} is no {key}", 'a number, such as "1000"'
            )
        elif int(text):
            found[key] = int(text)
    if text := one.text("mode"):
        # YAML reads 0440 as an octal number, and 288 as a decimal one. Compose reads a text as octal.
        node = one.take("mode")
        decimal = isinstance(node, Scalar) and isinstance(node.value, int) and not text.startswith("0")
        if not (_DIGITS if decimal else _OCTAL).fullmatch(text):
            one.notes.refuse(one.at("mode"), one.mark("mode"), f"{text[:20]!r} is no mode", "such as 0440")
            return found
        mode = int(text, 10 if decimal else 8)
        if mode > MODE_MAX:
            one.lost("mode", "the setuid, setgid and sticky bits")
        found["mode"] = f"{mode & MODE_MAX:04o}"
    return found
