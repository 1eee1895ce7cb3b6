"""Looks at and reads the results of an allocation that has ended, as `program` does with files: they are in an archive.

The document names the `archive`. The names in it are absolute paths without the first slash. `missing` has
sentences about what the node could not store of the path.
"""

from __future__ import annotations

import os
import posixpath
import tarfile
from collections.abc import Iterable, Iterator

from deployments.spec.formats.archives import extract_subarchive, open_archive_file
from workers.storage.browse.packer import get_archive_name, read_file_chunks
from workers.storage.browse.program import ProgramOutput, run_file_program
from workers.storage.browse.tree import FILE, FileFacts, FileOperationError, FileRequest


class ResultsReader:
    """The entries of an archive. Folders above them may have no entry of their own."""

    def __init__(self, path: str) -> None:
        self.path = path

    def __iter__(self) -> Iterator[tarfile.TarInfo]:
        with tarfile.open(self.path, "r:", encoding="utf-8", errors="surrogateescape") as tar:
            while (info := tar.next()) is not None:
                tar.members.clear()  # type: ignore[attr-defined] # it would remember them all
                yield info

    def inspect_path(self, path: str) -> tuple[FileFacts, dict[str, FileFacts]]:
        """Return the facts about a path, and those about each entry of a folder.

        Raise FileOperationError if it is not there.
        """
        own: FileFacts = {}
        entries: dict[str, FileFacts] = {}
        sizes: dict[str, int] = {}  # a further name of a file has no size of its own
        for info in self:
            name = _normalize_path(info.name)
            sizes[name] = info.size = (
                sizes.get(_normalize_path(info.linkname), 0) if info.islnk() else info.size
            )
            if name == path:
                own = build_tar_entry_facts(info, name)
            elif not path or name.startswith(f"{path}/"):
                first, _, rest = name[len(path) :].strip("/").partition("/")
                if not rest:
                    entries[first] = build_tar_entry_facts(info, first)
                elif first not in entries:
                    entries[first] = {"name": first, "type": "folder", "size": 0, "mode": 0o755, "changed": 0}
        if not own and not entries:
            raise FileOperationError("not_found", f"/{path} is not among the results")
        return own or {"name": path or ".", "type": "folder", "size": 0, "mode": 0o755, "changed": 0}, entries

    def require_file(self, path: str) -> tarfile.TarInfo:
        """Return the entry with the content of a file."""
        for info in self:
            if _normalize_path(info.name) == path:
                if info.isreg():
                    return info
                if info.islnk():
                    return self.require_file(_normalize_path(info.linkname))
                raise FileOperationError("not_a_file", f"/{path} is no file")
        self.inspect_path(path)
        raise FileOperationError("not_a_file", f"/{path} is no file")

    def read_content(self, info: tarfile.TarInfo, offset: int, size: int) -> Iterator[bytes]:
        """Yield `size` bytes of a file, from `offset` on."""
        with os.fdopen(os.open(self.path, FILE), "rb", buffering=0) as archive:
            archive.seek(info.offset_data + offset)
            yield from read_file_chunks(archive.fileno(), size, info.name)

    def pack_path(self, path: str, top: str) -> Iterator[bytes]:
        """Yield an archive of a file or folder, which is called `top` in it."""
        with open_archive_file(self.path) as archive:
            yield from extract_subarchive(archive, os.fsencode(path), os.fsencode(top))


def _normalize_path(name: str) -> str:
    return posixpath.normpath(f"/{name}").strip("/")


def build_tar_entry_facts(info: tarfile.TarInfo, name: str) -> FileFacts:
    """Return the facts about an entry, which is called `name` in them."""
    kind = "folder" if info.isdir() else "link" if info.issym() else "file"
    facts: FileFacts = {
        "name": name,
        "type": kind,
        "size": info.size,
        "mode": info.mode,
        "changed": int(info.mtime),
    }
    return facts | {"to": info.linkname} if info.issym() else facts


def run_results_action(
    reader: ResultsReader, action: str, arguments: list[str]
) -> tuple[FileFacts, Iterable[bytes]]:
    """Return the facts and the content that an action gives. Raise FileOperationError."""
    path, numbers = _normalize_path(arguments[0]), [int(word) for word in arguments[1:]]
    if action == "look":
        own, entries = reader.inspect_path(path)
        if own["type"] == "folder":
            first, limit = numbers
            sorted_entries = sorted(
                entries.values(),
                key=lambda entry: (entry["type"] != "folder", entry["name"].casefold(), entry["name"]),
            )
            own |= {"total": len(sorted_entries), "entries": sorted_entries[first : first + limit]}
        return own, ()
    if action == "read":
        info, (first, limit) = reader.require_file(path), numbers
        size = max(0, info.size - first)
        size = min(size, limit) if limit else size
        facts = build_tar_entry_facts(info, posixpath.basename(path)) | {"bytes": size}
        return facts, reader.read_content(info, first, size)
    if action == "pack":
        own, _ = reader.inspect_path(path)
        top = get_archive_name(arguments[0]) if path else "."
        return own | {"name": top}, reader.pack_path(path, top)
    raise FileOperationError("ended", "the service has ended, so its files can only be read")


def serve_results_request(document: FileRequest, out: ProgramOutput) -> None:
    """Do what the document says."""
    facts, content = run_results_action(
        ResultsReader(document["archive"]), document["act"], document["words"]
    )
    out.respond(facts, content)
    if document["act"] == "pack" and facts["type"] == "folder":
        for text in document.get("missing", ()):
            out.report_omission(text)


def main() -> int:
    """Do the work of the first argument."""
    return run_file_program(serve_results_request)
