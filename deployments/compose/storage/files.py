"""Translate the files that a compose file mounts, and its configs and secrets.

Files travel in parts, with their owners and modes. Where nothing can be uploaded, texts become a part of the ensemble.
"""

import posixpath
import re
from collections.abc import Mapping as Variables
from dataclasses import dataclass, field
from typing import Any, Protocol

from capabilities.rules.product import DMS
from deployments.compose import compose_fields
from deployments.compose.notes import (
    ComposeSection,
    FolderLister,
    TextFileReader,
    TranslationNotes,
    no_files,
    no_folders,
)
from deployments.ensemble import limits
from deployments.ensemble.names import SECRET
from deployments.ensemble.problems import SourcePosition
from deployments.ensemble.text.tree import Mapping, Scalar
from deployments.ensemble.workload.files import BUNDLE, MODIFIED, SECRETS_FOLDER
from deployments.formats.entries import FILE, FOLDER, ID_MAX, MODE_MAX

# As in Compose, for a config or secret that is no file.
DEFAULT_MODE = "0444"
OTHERS_RUN = 0o001
RIGHTS = ("uid", "gid", "mode")
_DIGITS = re.compile(r"[0-9]{1,12}")
_OCTAL = re.compile(r"(?:0o)?[0-7]{1,12}")


class ProjectFolder(Protocol):
    """Files and folders beside the compose file, which can travel in parts."""

    def detect_kind(self, name: str) -> str:
        """Return `file` or `folder`, and an empty text for anything else."""

    def read_mode(self, name: str) -> int:
        """Return the mode of an existing file."""

    def read_mtime(self, name: str) -> str:
        """Return the time of an existing file; empty if the ensemble shall not have it."""

    def resolve_path(self, name: str) -> str:
        """Return the absolute path without links."""

    def pack_path(self, name: str) -> str:
        """Return the digest of a file or folder; empty if it cannot travel."""

    def pack_build_context(self, name: str, dockerfile: str, *, inline: str = "") -> str:
        """Return that of a folder from which an image is built, without what its .dockerignore names.

        An `inline` Dockerfile has no path.
        """


@dataclass(slots=True)
class LocalFiles:
    """Reads the local files that a compose file names, so that they travel with the deployment."""

    notes: TranslationNotes
    files: TextFileReader
    folders: FolderLister = no_folders
    beside: ProjectFolder | None = None
    # An ensemble has at most 1 MiB, and the rest of it needs some of that.
    left: int = limits.PROJECT_TEXTS.most
    # Configs and secrets of the root by kind and name: `content`, `file` or `secret`; None if it cannot be had.
    shared: dict[tuple[str, str], dict[str, str] | None] = field(default_factory=dict)

    def detect_kind(self, source: str) -> str:
        """Return whether there is a `file` or `folder` of this name; empty if that is unknown."""
        if self.beside is not None:
            return self.beside.detect_kind(source)
        return FILE if self.files(source) is not None else FOLDER if self.folders(source) else ""

    def resolve_path(self, source: str) -> str:
        """Return an absolute path that is the same for all names of one file or folder."""
        if self.beside is not None:
            return self.beside.resolve_path(source)
        return posixpath.normpath(posixpath.join("/\0" * 16, source))  # some folder with room for `..`

    def attach_file(
        self, source: str, target: str, path: str, mark: SourcePosition, *, read_only: bool = False
    ) -> list[dict[str, Any]]:
        """Return the file `source` in the form of the ensemble; nothing if it cannot travel, which is noted."""
        if digest := self.pack_path(source):
            return [
                {"path": _normalize_target(target), BUNDLE: digest}
                | ({} if read_only else {"read_only": False})
            ]
        text = self.files(source)
        if text is None:
            self.notes.record_difference(path, mark, *self._describe_missing_file(source))
            return []
        return self.inline_text(text, target, path, mark, source=source)

    def inline_text(
        self, text: str, target: str, path: str, mark: SourcePosition, *, source: str = ""
    ) -> list[dict[str, Any]]:
        """Return a file with this content in the form of the ensemble. `source` is the file that has it here."""
        self.left -= len(text.encode(errors="replace"))
        if self.left < 0:
            self.notes.record_error(
                path, mark, f"{target[:80]}: {limits.PROJECT_TEXTS.exceeded_message}", "use a volume"
            )
            return []
        return [{"path": _normalize_target(target), "content": text} | self._read_file_metadata(source)]

    def inline_folder(self, source: str, target: str) -> list[dict[str, Any]]:
        """Return the files of a folder as a part of the ensemble; nothing unless all of them can be that."""
        texts, size = {}, 0
        for name in self.folders(source):
            text = self.files(posixpath.join(source, name))
            size += len((text or "").encode(errors="replace"))
            if text is None or size > self.left:
                return []
            texts[name] = text
        entries: list[dict[str, Any]] = []
        for name, text in texts.items():
            source_path, target_path = posixpath.join(source, name), posixpath.join(target, name)
            entries += self.inline_text(text, target_path, "", SourcePosition(0, 0), source=source_path)
        return entries

    def pack_path(self, source: str) -> str:
        """Return the digest of a file or folder that travels in parts; empty if it cannot."""
        return (
            self.beside.pack_path(source)
            if self.beside is not None and self.beside.detect_kind(source)
            else ""
        )

    def _read_file_metadata(self, source: str) -> dict[str, str]:
        """Return the time of a file, and the mode of a program; other files have the usual one."""
        if not source or self.beside is None or self.beside.detect_kind(source) != FILE:
            return {}
        mode = "0755" if self.beside.read_mode(source) & OTHERS_RUN else ""
        return {
            key: text for key, text in (("mode", mode), (MODIFIED, self.beside.read_mtime(source))) if text
        }

    def _describe_missing_file(self, source: str) -> tuple[str, str]:
        if self.files is no_files:
            return (
                f"the file {source[:80]} is missing: only the text of the compose file is here",
                f"{DMS} deploy, in the folder of the compose file, takes it along",
            )
        return f"the file {source[:80]} is missing here, no text, or too large", "put it there"

    def read_configs_and_secrets(self, root: ComposeSection, environ: Variables[str, str]) -> None:
        """Read the configs and secrets of the root."""
        for kind in ("configs", "secrets"):
            section = root.read_section(kind)
            for name in section.node.items if section else ():
                assert section is not None
                definition = section.read_section(name)
                if definition is None:
                    continue
                has_content = definition.take("content") is not None
                content = {"content": definition.read_text("content")} if has_content else None
                external = kind == "secrets" and definition.read_flag("external")
                secret_name = definition.read_text("name") or name
                if external and SECRET.fullmatch(secret_name):
                    # A secret of the site, which nobody reads here.
                    content = {"secret": secret_name}
                elif file := definition.read_text("file"):
                    content = {FILE: file} if self.detect_kind(file) == FILE else None
                elif (variable := definition.read_text("environment")) in environ:
                    content = {"content": environ[variable]}
                definition.report_unread_fields(known_fields=compose_fields.FILE)
                self.shared[kind, name] = content

    def read_service_files(self, service: ComposeSection) -> list[dict[str, Any]]:
        """Return the configs and secrets of a service as files."""
        entries: list[dict[str, Any]] = []
        for kind, folder in (("configs", "/"), ("secrets", SECRETS_FOLDER)):
            for path, row in service.read_list(kind):
                reference = ComposeSection(
                    self.notes, path, row if isinstance(row, Mapping) else Mapping({}, row.mark)
                )
                name = row.text if isinstance(row, Scalar) else reference.read_text("source")
                place = posixpath.join(folder, reference.read_text("target") or name)
                if (kind, name) not in self.shared:
                    self.notes.record_error(path, row.mark, f"there is no {name[:60]!r} in `{kind}`")
                elif self.shared[kind, name] is None:
                    hint = (
                        "put its `file` beside the compose file and deploy that folder, or set its variable"
                    )
                    self.notes.record_error(
                        path, row.mark, f"the content of {name[:60]} cannot be read", hint
                    )
                files = self._build_file_entries(self.shared.get((kind, name)) or {}, place, reference)
                entries += map(_mark_confidential, files) if kind == "secrets" else files
                reference.report_unread_fields()
        return entries

    def _build_file_entries(
        self, content: dict[str, str], place: str, reference: ComposeSection
    ) -> list[dict[str, Any]]:
        """Return a config or secret as the service `reference` gets it."""
        if FILE in content:
            for key in filter(reference.read_text, RIGHTS):
                reference.record_difference(
                    key, f"the file keeps its own {key}, as with Compose", "change the file itself"
                )
            return self.attach_file(content[FILE], place, reference.path, reference.node.mark, read_only=True)
        rights = _read_owner_and_mode(reference)
        if "secret" in content:
            return [{"path": _normalize_target(place), **content, **rights}]
        entries = (
            self.inline_text(content["content"], place, reference.path, reference.node.mark)
            if content
            else []
        )
        return [file | {"mode": DEFAULT_MODE} | rights for file in entries]


def _mark_confidential(file: dict[str, Any]) -> dict[str, Any]:
    """Mark a secret only if nothing else shows that it is one, so that most ensembles stay as they were."""
    is_evident = "secret" in file or file["path"].startswith(f"{SECRETS_FOLDER}/")
    return file if is_evident else file | {"confidential": True}


def _normalize_target(target: str) -> str:
    return posixpath.normpath(target).replace("//", "/")


def _read_owner_and_mode(reference: ComposeSection) -> dict[str, int | str]:
    """Return the owner and the mode that a service asks for."""
    fields: dict[str, int | str] = {}
    for key in filter(reference.read_text, ("uid", "gid")):
        if not _DIGITS.fullmatch(text := reference.read_text(key)) or int(text) > ID_MAX:
            reference.notes.record_error(
                reference.format_path(key),
                reference.locate_key(key),
                f"{text[:20]!r} is no {key}",
                'a number, such as "1000"',
            )
        elif int(text):
            fields[key] = int(text)
    if text := reference.read_text("mode"):
        # YAML reads 0440 as an octal number, and 288 as a decimal one. Compose reads a text as octal.
        node = reference.take("mode")
        decimal = isinstance(node, Scalar) and isinstance(node.value, int) and not text.startswith("0")
        if not (_DIGITS if decimal else _OCTAL).fullmatch(text):
            reference.notes.record_error(
                reference.format_path("mode"),
                reference.locate_key("mode"),
                f"{text[:20]!r} is no mode",
                "such as 0440",
            )
            return fields
        mode = int(text, 10 if decimal else 8)
        if mode > MODE_MAX:
            reference.record_difference("mode", "the setuid, setgid and sticky bits")
        fields["mode"] = f"{mode & MODE_MAX:04o}"
    return fields
