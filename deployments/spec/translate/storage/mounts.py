"""Translate the volumes of a service: named volumes, folders, and what ensembles lack."""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Collection
from collections.abc import Mapping as MapOf
from dataclasses import dataclass, field
from typing import Any

from capabilities.rules.product import DMS
from deployments.rules.host_paths import ENGINE_SOCKET, MOUNT_SHARE_ON_HOST, means_engine
from deployments.spec.ensemble.names import VOLUME
from deployments.spec.ensemble.problems import Mark, join
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Sequence, Tree
from deployments.spec.ensemble.workload.files import FILES
from deployments.spec.ensemble.workload.model import UNNAMED
from deployments.spec.ensemble.workload.options import VOLUME_PATH
from deployments.spec.translate import members
from deployments.spec.translate.notes import OWN, Notes, Section
from deployments.spec.translate.project.merge import target_of
from deployments.spec.translate.storage.engine_socket import note_socket
from deployments.spec.translate.storage.files import Carried
from deployments.spec.translate.storage.relative import Relative, is_file
from deployments.spec.translate.storage.rows import Row, read_row
from deployments.spec.translate.storage.written import Written
from node.allowance.rules import HOST_PATHS, READ_ONLY

_UNFIT = re.compile(r"[^A-Za-z0-9_.-]+")
_NETWORK_TYPES = frozenset({"nfs", "nfs3", "nfs4", "cifs", "smb", "smb3", "smbfs"})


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
    network_shares: list[str] = field(default_factory=list)
    shared: set[str] = field(default_factory=set)
    written: Written = field(default_factory=Written)
    machines: dict[str, str] = field(default_factory=dict)  # by the path of each service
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

    def read(self, root: Section) -> None:
        """Read the `volumes` of the root."""
        volumes = root.part("volumes")
        for name in volumes.node.items if volumes else ():
            assert volumes is not None
            self.declared[name] = self._name(f"volume {name}", name, name)
            one = volumes.part(name)
            if one is not None:
                self._one(name, one)
                self._taken.add(self.declared[name])

    def _one(self, name: str, one: Section) -> None:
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
            elif (kind := options.text("type").lower()) in _NETWORK_TYPES:
                # Only the site knows whether the deployment exists already, so the refusal is left to it.
                self.network_shares.append(self.declared[name])
                one.lost(
                    "driver_opts",
                    f"the {kind} share is not mounted: a new deployment is refused, "
                    "and an existing one keeps its local volume",
                    MOUNT_SHARE_ON_HOST,
                )
            else:
                one.lost("driver_opts", "a local volume without options stands for it")
        if own := one.part(OWN):
            if own.true("shared"):
                self.shared.add(self.declared[name])
            own.rest(known=frozenset({"shared"}))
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
    for where, row in Section(notes, path, service).rows("volumes_from"):
        name, _, mode = row.text.partition(":") if isinstance(row, Scalar) else ("", "", "")
        other = services.get(name)
        if other is None:
            notes.lost(where, row.mark, f"the volumes of {name[:60]!r}, which is no service here")
            continue
        for _, item in Section(notes, "", other).rows("volumes"):
            notes.repeat(item, where, row.mark)
            if _is_unnamed(item):
                what = f"sharing {target_of(item)[:60]} with {name[:60]}: each has a volume of its own there"
                notes.lost(where, row.mark, what, "give the volume a name")
            elif isinstance(item, Scalar) and mode == "ro":
                pieces = item.text.split(":")
                text = ":".join([*pieces[:2], ",".join([*pieces[2:], "ro"])])
                item = Scalar(text, text, item.mark)
            elif isinstance(item, Mapping) and mode == "ro":
                item = Mapping(
                    item.items | {"read_only": Scalar("true", True, item.mark)}, item.mark, item.marks
                )
            found.append(item)
    if "volumes_from" not in service.items:
        return service
    own = Section(notes, path, service).rows("volumes")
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


def survey(
    services: dict[str, Mapping],
    wanted: Collection[str],
    machines: MapOf[str, str],
    sources: Sources,
    carried: Carried,
) -> None:
    """Find the folders that are written, also by services of other profiles, and name volumes in the file's order.

    `machines` has the same text for services that are certain to run on one machine.
    """
    written = []
    for name, node in services.items():
        # The faults are noted when the service is read.
        service = Section(Notes(), join("services", name), node)
        sources.machines[service.path] = machine = machines[name]
        for path, item in service.rows("volumes"):
            row = read_row(Notes(), path, item)
            if row is not None and row.kind == "volume" and row.source and name in wanted:
                sources.named(row.source)
            if row is None or not row.is_relative or is_file(row, carried):
                continue
            if not row.read_only:
                written.append((machine, row.source))
            if name in wanted and not (row.read_only and carried.kind(row.source)):
                sources.folder(row.source)
    sources.written = Written(written, carried.real)


def read_mounts(
    service: Section, sources: Sources, carried: Carried
) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Return the volumes of a service, and the members of its execution with its files and its unnamed volumes."""
    notes, rows = service.notes, _rows(service)
    machine, closed = sources.machines[service.path], service.true("read_only")
    relative = Relative(carried, sources.written, machine, rows, closed, sources.folder)
    relative.files += carried.of_service(service)
    volumes, unnamed = relative.volumes, []
    for row in rows.values():
        if row.is_relative:
            relative.add(row)
        elif row.kind == "volume" and not row.source:
            unnamed += _unnamed(row, notes)
        elif source := _source(row, sources):
            volumes.append(_volume(row, source))
    for volume in volumes:
        if formerly := sources.formerly.get(volume["src"]):
            volume["formerly"] = formerly
        if volume["src"] in sources.shared:
            volume["shared"] = True
    files = list({file["path"]: file for file in relative.files}.values())
    return volumes, {key: value for key, value in ((FILES, files), (UNNAMED, unnamed)) if value}


def _rows(service: Section) -> dict[str, Row]:
    """Return the mounts of a service by their targets."""
    found: dict[str, Row] = {}
    for path, item in service.rows("volumes"):
        if row := read_row(service.notes, path, item):
            if found.get(row.target):
                said = f"{row.target} is mounted twice: this one counts, the earlier one does not"
                service.notes.lost(path, row.mark, said)
            found[row.target] = row
    return found


def _unnamed(row: Row, notes: Notes) -> list[str]:
    for option, asked in (("read_only", row.read_only), ("nocopy", row.nocopy), ("subpath", row.subpath)):
        if asked:
            notes.lost(
                row.path, row.mark, f"{option} has no effect on a volume without a name", "name the volume"
            )
    if VOLUME_PATH.fullmatch(row.target):
        return [row.target]
    notes.lost(row.path, row.mark, f"no volume can be at {row.target[:60]!r}", "mount it elsewhere")
    return []


def _volume(row: Row, source: str) -> dict[str, Any]:
    options: dict[str, object] = {"read_only": row.read_only}
    subpath = row.subpath if row.kind == "volume" else ""
    if source.startswith("/"):
        source = posixpath.join(source, subpath) if subpath else source
        options["create"] = not row.read_only and not source.endswith(".sock")  # as Docker does
    else:
        options |= {"subpath": subpath, "nocopy": row.nocopy}
    volume = {"type": "local", "src": source, "mount_destination": row.target}
    return volume | {key: value for key, value in options.items() if value}


def _source(mount: Row, sources: Sources) -> str | None:
    notes, path, mark = sources.notes, mount.path, mount.mark
    if mount.kind == "volume":
        return sources.named(mount.source)
    if mount.kind != "bind":
        notes.lost(path, mark, f"{mount.kind[:20]} mounts: the container's own disk takes its place")
        return None
    if means_engine(mount.source):
        note_socket(notes, path, mark)
        return ENGINE_SOCKET
    folder = posixpath.normpath(mount.source).replace("//", "/")
    wanted = folder + (READ_ONLY if mount.read_only else "")
    notes.lost(
        path,
        mark,
        f"{folder[:80]} is kept, but is the host's: the node's owner must allow it",
        f"{DMS} allow {HOST_PATHS} {wanted}, or use a named volume",
    )
    return folder
