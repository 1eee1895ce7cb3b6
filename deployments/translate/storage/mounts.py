"""Translate the volumes of a service: named volumes, folders, and what ensembles lack."""

from __future__ import annotations

import hashlib
import posixpath
import re
from dataclasses import dataclass, field
from typing import Any

from capabilities.rules.product import DMS
from deployments.ensemble.members.container import BUNDLE, FILES, UNNAMED, VOLUME_PATH
from deployments.ensemble.names import VOLUME
from deployments.ensemble.problems import Mark
from deployments.ensemble.text.tree import Mapping, Scalar, Sequence, Tree
from deployments.formats.entries import FILE
from deployments.rules.host_paths import ENGINE_SOCKET, means_engine
from deployments.translate import members
from deployments.translate.notes import Notes, Part
from deployments.translate.project.merge import target_of
from deployments.translate.storage.engine_socket import note_socket
from deployments.translate.storage.files import Carried
from node.allowance.rules import HOST_PATHS, READ_ONLY

_UNFIT = re.compile(r"[^A-Za-z0-9_.-]+")
# Files that many projects mount, and whose names do not show it by an ending.
_FILE_NAMES = frozenset({"Caddyfile", "Corefile"})
_FREE_OPTIONS = frozenset({"rw", "ro", "z", "Z", "nocopy", "consistent", "cached", "delegated", ""})


@dataclass(slots=True)
class Sources:
    """The volumes of the compose file and their names in the ensemble, which begin with `project` as in compose.

    `own` is the prefix that is different for every project, even if its name has letters that `project` cannot contain.
    Release 0.1 used `project` and the last part of a folder's path, so that different volumes could get the same name.
    The first volume with such a name keeps it. `formerly` has the other names under which a volume's data may be.
    """

    notes: Notes
    project: str
    own: str = ""
    declared: dict[str, str] = field(default_factory=dict)
    marks: dict[str, Mark] = field(default_factory=dict)
    formerly: dict[str, list[str]] = field(default_factory=dict)
    external: list[str] = field(default_factory=list)
    _given: dict[str, str] = field(default_factory=dict)
    _taken: set[str] = field(default_factory=set)

    def named(self, name: str) -> str:
        """Return the source that the ensemble mounts for the volume `name`."""
        return self.declared.get(name) or self._name(f"volume {name}", name, name)

    def folder(self, path: str) -> str:
        """Return the volume that replaces a relative folder. Each folder has its own."""
        whole = posixpath.normpath(path)
        last = posixpath.basename(whole).strip(".~") or "folder"
        return self._name(
            f"folder {whole}", f"{last}-bind" if last in self.declared else last, whole.replace("/", "_")
        )

    def _exactly(self, text: str) -> str:
        """Return the volume for a full name without a prefix, which other projects may use too."""
        name, old = exact_name(text), volume_name(text)
        if name != old:
            self.formerly[name] = [old]
        return name

    def _name(self, what: str, before: str, now: str) -> str:
        if what in self._given:
            return self._given[what]
        old = volume_name(f"{self.project}_{before}" if self.project else before)
        new = exact_name(f"{self.own}_{now}" if self.own else now)
        if new in self._taken:
            new = _marked(new, what)
        name, other = (old, new) if self.own == self.project and old not in self._taken else (new, old)
        self._given[what] = name
        self._taken.add(name)
        if other != name:
            self.formerly[name] = [other]
        return name

    def read(self, root: Part) -> None:
        """Read the `volumes` of the root."""
        volumes = root.part("volumes")
        for name in volumes.node.items if volumes else ():
            assert volumes is not None
            self.declared[name] = self._name(f"volume {name}", name, name)
            one = volumes.part(name)
            if one is not None:
                self._one(name, one)
                self._taken.add(self.declared[name])

    def _one(self, name: str, one: Part) -> None:
        if said := one.text("name"):
            self.declared[name] = self._exactly(said)
        old = one.part("external") if isinstance(one.take("external"), Mapping) else None
        if old is not None or one.true("external"):
            before = self.declared[name]
            self.declared[name] = self._exactly((old and old.text("name")) or one.text("name") or name)
            if old is not None and before != self.declared[name]:
                # Releases up to 0.2 did not read `external: {name: ..}`, and made a volume of the project.
                self.formerly.setdefault(self.declared[name], []).append(before)
            self.external.append(self.declared[name])
            one.lost(
                "external", "what an external volume holds; on a node it begins empty in the owner's folder"
            )
        driver = one.text("driver")
        if driver and driver != "local":
            one.lost("driver", f"the driver {driver[:40]}: a local volume stands for it")
        options = one.part("driver_opts")
        if options is not None:
            device = options.text("device")
            if device.startswith("/") and options.text("type") in ("", "none"):
                self.declared[name] = posixpath.normpath(device).replace("//", "/")
                one.lost(
                    "driver_opts",
                    f"the folder {device[:80]} is the host's: the node's owner must allow it",
                    "or leave driver_opts out for a volume in the owner's folder",
                )
            else:
                one.lost("driver_opts", "a local volume without options stands for it")
        one.rest(known=members.VOLUME)


def volume_name(text: str) -> str:
    """Return `text` as a volume's name."""
    name = _UNFIT.sub("-", text).lstrip("_.-")[:120] or "volume"
    assert VOLUME.fullmatch(name)
    return name


def exact_name(text: str) -> str:
    """Return a volume's name that no other text gets: if `text` had to be changed, a hash of it is appended."""
    name = volume_name(text)
    return name if name == text else _marked(name, text)


def _marked(name: str, text: str) -> str:
    digest = hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:8]
    return f"{name[:110].rstrip('_.-') or 'volume'}-{digest}"


def own_prefix(project: str, plain: str) -> str:
    """Return the prefix of the names of a project's volumes.

    That is `plain`, the name as compose shortens it. If letters were lost, a hash is appended, because other projects
    could have the same short name.
    """
    lost = any(letter.isalnum() and not letter.isascii() for letter in project)
    return _marked(plain or "project", project) if lost else plain


def with_volumes_from(service: Mapping, path: str, services: dict[str, Mapping], notes: Notes) -> Mapping:
    """Return the service with the volumes of others that `volumes_from` names. Its own ones come last and count."""
    found: list[Tree] = []
    for where, row in Part(notes, path, service).rows("volumes_from"):
        name, _, mode = row.text.partition(":") if isinstance(row, Scalar) else ("", "", "")
        other = services.get(name)
        if other is None:
            notes.lost(where, row.mark, f"the volumes of {name[:60]!r}, which is no service here")
            continue
        for _, item in Part(notes, "", other).rows("volumes"):
            notes.repeat(item, where, row.mark)
            if _is_unnamed(item):
                what = f"sharing {target_of(item)[:60]} with {name[:60]}: each has a volume of its own there"
                notes.lost(where, row.mark, what, "give the volume a name")
            elif isinstance(item, Scalar) and mode == "ro":
                text = ":".join([*item.text.split(":")[:2], "ro"])
                item = Scalar(text, text, item.mark)
            elif isinstance(item, Mapping) and mode == "ro":
                item = Mapping(
                    item.items | {"read_only": Scalar("true", True, item.mark)}, item.mark, item.marks
                )
            found.append(item)
    if "volumes_from" not in service.items:
        return service
    own = Part(notes, path, service).rows("volumes")
    targets = {target_of(item) for _, item in own}
    rows = [item for item in found if target_of(item) not in targets] + [item for _, item in own]
    items = {key: item for key, item in service.items.items() if key != "volumes_from"}
    return Mapping(items | {"volumes": Sequence(rows, service.mark)}, service.mark, service.marks)


def _is_unnamed(item: Tree) -> bool:
    return (
        ":" not in item.text
        if isinstance(item, Scalar)
        else isinstance(item, Mapping) and "source" not in item.items
    )


@dataclass(frozen=True, slots=True)
class _Mount:
    kind: str
    source: str
    target: str
    read_only: bool


def read_mounts(
    service: Part, sources: Sources, carried: Carried
) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Return the volumes of a service, and the members of its execution with its files and its unnamed volumes."""
    unnamed: list[str] = []
    found: dict[str, dict[str, Any]] = {}
    files = carried.of_service(service)
    for path, item in service.rows("volumes"):
        mount = _mount(service.notes, path, item)
        if mount is None:
            continue
        notes, mark = service.notes, item.mark
        if not mount.target.startswith("/"):
            notes.lost(path, mark, f"{mount.target[:60]!r} is no absolute path inside", "begin it with /")
            continue
        target = posixpath.normpath(mount.target).replace("//", "/")
        if mount.kind == "volume" and not mount.source:
            if not VOLUME_PATH.fullmatch(target):
                notes.lost(path, mark, f"no volume can be at {target[:60]!r}", "mount it elsewhere")
            elif target not in unnamed:
                unnamed.append(target)
            if mount.read_only:
                notes.lost(path, mark, "read_only: the service can write to a volume without a name")
            continue
        if mount.kind == "bind" and not mount.source.startswith("/"):
            if _is_file(mount, carried):
                files += carried.file(mount.source, mount.target, path, mark, read_only=mount.read_only)
                continue
            if mount.read_only and (inside := carried.folder(mount.source, mount.target)) is not None:
                files += inside
                continue
        begin = ""
        if mount.kind == "bind" and not mount.source.startswith("/"):
            begin = carried.packed(mount.source)
        source = _source(mount, path, mark, sources, filled=bool(begin))
        if source is None:
            continue
        if target in found:
            notes.lost(path, mark, f"{target} is mounted twice: this one counts, the earlier one does not")
        found[target] = {"type": "local", "src": source, "mount_destination": target} | (
            {"read_only": True} if mount.read_only else {}
        )
        if begin:
            files = [file for file in files if file["path"] != target] + [{"path": target, BUNDLE: begin}]
        if source.startswith("/") and not mount.read_only and not source.endswith(".sock"):
            found[target]["create"] = True  # as Docker does
        if formerly := sources.formerly.get(source):
            found[target]["formerly"] = formerly
    return list(found.values()), {key: value for key, value in ((FILES, files), (UNNAMED, unnamed)) if value}


def _mount(notes: Notes, path: str, item: Tree) -> _Mount | None:
    if isinstance(item, Mapping):
        part = Part(notes, path, item)
        mount = _Mount(
            part.text("type") or "volume", part.text("source"), part.text("target"), part.true("read_only")
        )
        part.rest(silent=frozenset({"bind", "volume", "consistency", "tmpfs"}))
        return mount
    if not isinstance(item, Scalar) or not item.text:
        notes.lost(path, item.mark, "no volume that can be read", "such as data:/data")
        return None
    pieces = item.text.split(":")
    if len(pieces) == 1:
        return _Mount("volume", "", pieces[0], False)
    if len(pieces) > 3:
        notes.lost(path, item.mark, "no volume that can be read", "such as data:/data:ro")
        return None
    options = pieces[2].split(",") if len(pieces) == 3 else []
    for option in options:
        if option not in _FREE_OPTIONS:
            notes.lost(path, item.mark, f"the option {option[:40]}")
    source = pieces[0]
    kind = "bind" if source.startswith(("/", ".", "~")) or "/" in source else "volume"
    return _Mount(kind, source, pieces[1], "ro" in options)


def _source(mount: _Mount, path: str, mark: Mark, sources: Sources, *, filled: bool) -> str | None:
    notes = sources.notes
    if mount.kind == "volume":
        return sources.named(mount.source)
    if mount.kind != "bind":
        notes.lost(path, mark, f"{mount.kind[:20]} mounts: the container's own disk takes its place")
        return None
    if means_engine(mount.source):
        note_socket(notes, path, mark)
        return ENGINE_SOCKET
    if mount.source.startswith("/"):
        folder = posixpath.normpath(mount.source).replace("//", "/")
        wanted = folder + (READ_ONLY if mount.read_only else "")
        notes.lost(
            path,
            mark,
            f"{folder[:80]} is kept, but is the host's: the node's owner must allow it",
            f"{DMS} allow {HOST_PATHS} {wanted}, or use a named volume",
        )
        return folder
    name = sources.folder(mount.source)
    if filled:
        notes.lost(
            path,
            mark,
            f"the service works on a copy of {mount.source[:80]}: the volume {name}, which begins with its files",
            "`apply` merges what you change here into the volume, and keeps what the service has written",
        )
        return name
    notes.lost(
        path,
        mark,
        f"{mount.source[:80]} is empty or not here: it becomes the volume {name}, empty at first",
        "copy the files into it once, or build them into the image",
    )
    return name


def _is_file(mount: _Mount, carried: Carried) -> bool:
    """Return whether a file is mounted: it exists, or both paths end like that of a file."""
    if kind := carried.kind(mount.source):
        return kind == FILE
    ends = [posixpath.basename(path) for path in (mount.source, mount.target)]
    return all(posixpath.splitext(end)[1] or end in _FILE_NAMES for end in ends)
