"""Looks at and reads the results of an allocation that has ended, as `program` does with files: they are in an archive.

The document names the `archive`. The names in it are absolute paths without the first slash. `missing` has
sentences about what the node could not store of the path.
"""

from __future__ import annotations

import os
import posixpath
import tarfile
from collections.abc import Iterator

from deployments.spec.formats.archives import extract_subarchive, open_archive_file
from workers.storage.browse.packer import name_of, read_on
from workers.storage.browse.program import Output, run
from workers.storage.browse.tree import FILE, Facts, Fault, Order


class Kept:
    """The entries of an archive. Folders above them may have no entry of their own."""

    def __init__(self, path: str) -> None:
        self.path = path

    def __iter__(self) -> Iterator[tarfile.TarInfo]:
        with tarfile.open(self.path, "r:", encoding="utf-8", errors="surrogateescape") as tar:
            while (info := tar.next()) is not None:
                tar.members.clear()  # type: ignore[attr-defined] # it would remember them all
                yield info

    def below(self, path: str) -> tuple[Facts, dict[str, Facts]]:
        """Return the facts about a path, and those about each entry of a folder. Raise Fault if it is not there."""
        own: Facts = {}
        entries: dict[str, Facts] = {}
        sizes: dict[str, int] = {}  # a further name of a file has no size of its own
        for info in self:
            name = _plain(info.name)
            sizes[name] = info.size = sizes.get(_plain(info.linkname), 0) if info.islnk() else info.size
            if name == path:
                own = facts_of(info, name)
            elif not path or name.startswith(f"{path}/"):
                first, _, rest = name[len(path) :].strip("/").partition("/")
                if not rest:
                    entries[first] = facts_of(info, first)
                elif first not in entries:
                    entries[first] = {"name": first, "type": "folder", "size": 0, "mode": 0o755, "changed": 0}
        if not own and not entries:
            raise Fault("not_found", f"/{path} is not among the results")
        return own or {"name": path or ".", "type": "folder", "size": 0, "mode": 0o755, "changed": 0}, entries

    def file(self, path: str) -> tarfile.TarInfo:
        """Return the entry with the content of a file."""
        for info in self:
            if _plain(info.name) == path:
                if info.isreg():
                    return info
                if info.islnk():
                    return self.file(_plain(info.linkname))
                raise Fault("not_a_file", f"/{path} is no file")
        self.below(path)
        raise Fault("not_a_file", f"/{path} is no file")

    def packed(self, path: str, top: str) -> Iterator[bytes]:
        """Yield an archive of a file or folder, which is called `top` in it."""
        with open_archive_file(self.path) as archive:
            yield from extract_subarchive(archive, os.fsencode(path), os.fsencode(top))


def _plain(name: str) -> str:
    return posixpath.normpath(f"/{name}").strip("/")


def facts_of(info: tarfile.TarInfo, name: str) -> Facts:
    """Return the facts about an entry, which is called `name` in them."""
    kind = "folder" if info.isdir() else "link" if info.issym() else "file"
    found: Facts = {
        "name": name,
        "type": kind,
        "size": info.size,
        "mode": info.mode,
        "changed": int(info.mtime),
    }
    return found | {"to": info.linkname} if info.issym() else found


def work(document: Order, out: Output) -> None:
    """Do what the document says."""
    kept, act, words = Kept(document["archive"]), document["act"], document["words"]
    path, numbers = _plain(words[0]), [int(word) for word in words[1:]]
    if act == "look":
        own, entries = kept.below(path)
        if own["type"] == "folder":
            first, most = numbers
            found = sorted(
                entries.values(),
                key=lambda one: (one["type"] != "folder", one["name"].casefold(), one["name"]),
            )
            own |= {"total": len(found), "entries": found[first : first + most]}
        out.say(own)
    elif act == "read":
        info, (first, most) = kept.file(path), numbers
        size = max(0, info.size - first)
        size = min(size, most) if most else size
        handle = os.open(kept.path, FILE)
        os.lseek(handle, info.offset_data + first, os.SEEK_SET)
        out.say(facts_of(info, posixpath.basename(path)) | {"bytes": size}, read_on(handle, size, path))
    elif act == "pack":
        own, _ = kept.below(path)
        top = name_of(words[0]) if path else "."
        out.say(own | {"name": top}, kept.packed(path, top))
        for text in document.get("missing", ()) if own["type"] == "folder" else ():
            out.leave_out(text)
    else:
        raise Fault("ended", "the allocation has ended, so its files can only be read")


def main() -> int:
    """Do the work of the first argument."""
    return run(work)
