"""Read one item of a service's `volumes`, in the short or the long form."""

from __future__ import annotations

import posixpath
from dataclasses import dataclass, replace

from deployments.spec.ensemble.members.volumes import is_subpath
from deployments.spec.ensemble.problems import Mark
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Tree
from deployments.spec.formats.entries import PATH_MAX
from deployments.spec.translate.notes import Notes, Section

_FREE_OPTIONS = frozenset({"rw", "ro", "nocopy", "consistent", "cached", "delegated", "rprivate", ""})
_UNLABELLED = "host paths keep their SELinux labels, and the node labels its own folders"


@dataclass(frozen=True, slots=True)
class Row:
    """A mount as the file has it, with its path and its place in the file."""

    path: str
    mark: Mark
    kind: str
    source: str
    target: str
    read_only: bool = False
    subpath: str = ""
    nocopy: bool = False

    @property
    def is_relative(self) -> bool:
        """Whether it mounts a file or folder beside the compose file."""
        return self.kind == "bind" and not self.source.startswith("/")


def read_row(notes: Notes, path: str, item: Tree) -> Row | None:
    """Return a mount with a plain target; None if there is none, which is noted."""
    row = _long(Section(notes, path, item)) if isinstance(item, Mapping) else _short(notes, path, item)
    if row is None:
        return None
    if not row.target.startswith("/") or len(row.target) > PATH_MAX:
        notes.lost(path, row.mark, f"{row.target[:60]!r} is no absolute path inside", "begin it with /")
        return None
    return replace(row, target=posixpath.normpath(row.target).replace("//", "/"))


def _long(part: Section) -> Row:
    kind, source, target = part.text("type") or "volume", part.text("source"), part.text("target")
    row = Row(part.path, part.node.mark, kind, source, target, part.true("read_only"))
    if volume := part.part("volume"):
        row = replace(row, subpath=_subpath(volume), nocopy=volume.true("nocopy"))
        volume.rest()
    if bind := part.part("bind"):
        if bind.text("propagation") not in ("", "rprivate"):
            bind.lost("propagation", "mounts that are made later do not appear on the other side")
        if bind.text("create_host_path") and not bind.true("create_host_path"):
            bind.lost("create_host_path", "a missing folder is made all the same")
        if bind.text("selinux"):
            bind.lost("selinux", _UNLABELLED)
        bind.rest()
    part.take("consistency")  # it has no effect on Linux
    part.take("tmpfs")  # the whole mount is listed
    part.rest()
    return row


def _subpath(volume: Section) -> str:
    """Return the subpath. A wrong one is an error, because the whole volume would show more than the file allows."""
    path = posixpath.normpath(volume.text("subpath"))
    if path != "." and not is_subpath(path):
        said = f"{path[:60]!r} is no path inside the volume"
        volume.notes.refuse(volume.at("subpath"), volume.mark("subpath"), said, "such as public/html")
    return "" if path == "." else path


def _short(notes: Notes, path: str, item: Tree) -> Row | None:
    pieces = item.text.split(":") if isinstance(item, Scalar) and item.text else []
    if not 0 < len(pieces) <= 3:
        notes.lost(path, item.mark, "no volume that can be read", "such as data:/data or data:/data:ro")
        return None
    if len(pieces) == 1:
        return Row(path, item.mark, "volume", "", pieces[0])
    source, options = pieces[0], pieces[2].split(",") if len(pieces) == 3 else []
    for option in options:
        if option in ("z", "Z"):
            notes.lost(path, item.mark, f"the option {option}: {_UNLABELLED}")
        elif option not in _FREE_OPTIONS:
            notes.lost(path, item.mark, f"the option {option[:40]}")
    if len(source) == 1 and source.isalpha():
        said = f"{source} is the name of a volume here; compose takes it for a drive of Windows"
        notes.lost(path, item.mark, said, "write a longer name, or a relative folder")
    kind = "bind" if source.startswith(("/", ".", "~")) or "/" in source else "volume"
    return Row(path, item.mark, kind, source, pieces[1], "ro" in options, nocopy="nocopy" in options)
