"""Translate the volumes of a service: named volumes, folders, the engine's socket, and what ensembles lack."""

import hashlib
import posixpath
import re
from collections.abc import Collection
from collections.abc import Mapping as MapOf
from dataclasses import dataclass, field
from typing import Any, Final

from capabilities.rules.product import DMS
from deployments.compose import compose_fields
from deployments.compose.allowance_notes import ALLOW
from deployments.compose.notes import EXTENSION_KEY, ComposeSection, TranslationNotes
from deployments.compose.project.merge import get_mount_target
from deployments.compose.storage.files import LocalFiles
from deployments.compose.storage.mount_syntax import ComposeMount, read_compose_mount
from deployments.compose.storage.relative_mounts import RelativeMounts, WritableFolders, is_file_mount
from deployments.ensemble.names import VOLUME
from deployments.ensemble.problems import SourcePosition, join_field_path
from deployments.ensemble.text.tree import Mapping, Scalar, Sequence, Tree
from deployments.ensemble.workload.files import FILES
from deployments.ensemble.workload.model import UNNAMED
from deployments.ensemble.workload.options import VOLUME_PATH
from deployments.rules.host_paths import ENGINE_SOCKET, MOUNT_SHARE_ON_HOST, is_engine_socket
from node.allowances.rules import DOCKER_SOCKET, HOST_PATHS, READ_ONLY

_INVALID_CHARACTERS = re.compile(r"[^A-Za-z0-9_.-]+")
TMPFS = "tmpfs"

API_SOCKET_FIELD: Final = "use_api_socket"


@dataclass(slots=True)
class VolumeSources:
    """The volumes of the compose file and their names in the ensemble, which begin with `project` as in compose.

    `own` is the prefix that is different for every project, even if its name has letters that `project` cannot contain.
    Release 0.1 used `project` and the last part of a folder's path, so that different volumes could get the same name.
    The first volume with such a name keeps it. `formerly` has the other names under which a volume's data may be.
    """

    notes: TranslationNotes
    project: str
    own: str = ""
    declared: dict[str, str] = field(default_factory=dict)
    marks: dict[str, SourcePosition] = field(default_factory=dict)
    formerly: dict[str, list[str]] = field(default_factory=dict)
    external: list[str] = field(default_factory=list)
    network_shares: list[str] = field(default_factory=list)
    shared: set[str] = field(default_factory=set)
    written: WritableFolders = field(default_factory=WritableFolders)
    machines: dict[str, str] = field(default_factory=dict)  # by the path of each service
    _given: dict[str, str] = field(default_factory=dict)
    _taken: set[str] = field(default_factory=set)

    def resolve_named_volume(self, name: str) -> str:
        """Return the source that the ensemble mounts for the volume `name`."""
        return self.declared.get(name) or self._assign_name(f"volume {name}", name, name)

    def resolve_folder_volume(self, path: str) -> str:
        """Return the volume that replaces a relative folder. Each folder has its own."""
        whole = posixpath.normpath(path)
        last = posixpath.basename(whole).strip(".~") or "folder"
        return self._assign_name(
            f"folder {whole}", f"{last}-bind" if last in self.declared else last, whole.replace("/", "_")
        )

    def _resolve_exact_name(self, text: str) -> str:
        """Return the volume for a full name without a prefix, which other projects may use too."""
        name, old = derive_unique_volume_name(text), sanitize_volume_name(text)
        if name != old:
            self.formerly[name] = [old]
        return name

    def _assign_name(self, what: str, before: str, now: str) -> str:
        if what in self._given:
            return self._given[what]
        old = sanitize_volume_name(f"{self.project}_{before}" if self.project else before)
        new = derive_unique_volume_name(f"{self.own}_{now}" if self.own else now)
        if new in self._taken:
            new = _append_hash(new, what)
        name, other = (old, new) if self.own == self.project and old not in self._taken else (new, old)
        self._given[what] = name
        self._taken.add(name)
        if other != name:
            self.formerly[name] = [other]
        return name

    def read_root_volumes(self, root: ComposeSection) -> None:
        """Read the `volumes` of the root."""
        volumes = root.read_section("volumes")
        for name in volumes.node.items if volumes else ():
            assert volumes is not None
            self.declared[name] = self._assign_name(f"volume {name}", name, name)
            definition = volumes.read_section(name)
            if definition is not None:
                self._read_volume(name, definition)
                self._taken.add(self.declared[name])

    def _read_volume(self, name: str, definition: ComposeSection) -> None:
        if explicit_name := definition.read_text("name"):
            self.declared[name] = self._resolve_exact_name(explicit_name)
        old = (
            definition.read_section("external") if isinstance(definition.take("external"), Mapping) else None
        )
        if old is not None or definition.read_flag("external"):
            before = self.declared[name]
            self.declared[name] = self._resolve_exact_name(
                (old and old.read_text("name")) or definition.read_text("name") or name
            )
            if old is not None and before != self.declared[name]:
                # Releases up to 0.2 did not read `external: {name: ..}`, and made a volume of the project.
                self.formerly.setdefault(self.declared[name], []).append(before)
            self.external.append(self.declared[name])
        driver = definition.read_text("driver")
        if driver and driver != "local":
            self._record_foreign_storage(name, definition, "driver", f"the driver {driver[:40]}")
        options = definition.read_section("driver_opts")
        if options is not None:
            device = options.read_text("device")
            if device.startswith("/") and options.read_text("type") in ("", "none"):
                self.declared[name] = posixpath.normpath(device).replace("//", "/")
                definition.record_difference(
                    "driver_opts",
                    f"the folder {device[:80]} is the host's: the machine's owner must allow it",
                    "or leave driver_opts out for a volume in the owner's folder",
                )
            elif (kind := options.read_text("type").lower()) not in ("", "none", TMPFS):
                self._record_foreign_storage(name, definition, "driver_opts", f"the {kind[:40]} share")
            else:
                definition.record_difference("driver_opts", "a local volume without options stands for it")
        if own := definition.read_section(EXTENSION_KEY):
            if own.read_flag("shared"):
                self.shared.add(self.declared[name])
            own.report_unread_fields(known_fields=frozenset({"shared"}))
        definition.report_unread_fields(known_fields=compose_fields.VOLUME)

    def _record_foreign_storage(self, name: str, definition: ComposeSection, key: str, storage: str) -> None:
        """Note a volume that no machine can mount. Only the site knows whether the deployment is new, so it refuses."""
        self.network_shares.append(self.declared[name])
        message = f"{storage} is not mounted: a new deployment is refused, and an existing one keeps its local volume"
        definition.record_difference(key, message, MOUNT_SHARE_ON_HOST)


def sanitize_volume_name(text: str) -> str:
    """Return `text` as a volume's name."""
    name = _INVALID_CHARACTERS.sub("-", text).lstrip("_.-")[:120] or "volume"
    assert VOLUME.fullmatch(name)
    return name


def derive_unique_volume_name(text: str) -> str:
    """Return a volume's name that no other text gets: if `text` had to be changed, a hash of it is appended."""
    name = sanitize_volume_name(text)
    return name if name == text else _append_hash(name, text)


def _append_hash(name: str, text: str) -> str:
    digest = hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:8]
    return f"{name[:110].rstrip('_.-') or 'volume'}-{digest}"


def derive_volume_prefix(project: str, plain: str) -> str:
    """Return the prefix of the names of a project's volumes.

    That is `plain`, the name as compose shortens it. If letters were lost, a hash is appended, because other projects
    could have the same short name.
    """
    lost = any(letter.isalnum() and not letter.isascii() for letter in project)
    return _append_hash(plain or "project", project) if lost else plain


def expand_volumes_from(
    service: Mapping, path: str, services: dict[str, Mapping], notes: TranslationNotes
) -> Mapping:
    """Return the service with the volumes of others that `volumes_from` names. Its own ones come last and count."""
    inherited: list[Tree] = []
    for where, row in ComposeSection(notes, path, service).read_list("volumes_from"):
        name, _, mode = row.text.partition(":") if isinstance(row, Scalar) else ("", "", "")
        other = services.get(name)
        if other is None:
            notes.record_error(where, row.mark, f"the volumes of {name[:60]!r}, which is no service here")
            continue
        for _, item in ComposeSection(notes, "", other).read_list("volumes"):
            notes.charge_repeated_tree(item, where, row.mark)
            if _is_unnamed(item):
                what = f"{get_mount_target(item)[:60]} of {name[:60]} cannot be shared, because its volume has no name"
                notes.record_error(where, row.mark, what, "give the volume a name")
            elif isinstance(item, Scalar) and mode == "ro":
                pieces = item.text.split(":")
                text = ":".join([*pieces[:2], ",".join([*pieces[2:], "ro"])])
                item = Scalar(text, text, item.mark)
            elif isinstance(item, Mapping) and mode == "ro":
                item = Mapping(
                    item.items | {"read_only": Scalar("true", True, item.mark)}, item.mark, item.marks
                )
            inherited.append(item)
    if "volumes_from" not in service.items:
        return service
    own = ComposeSection(notes, path, service).read_list("volumes")
    targets = {get_mount_target(item) for _, item in own}
    rows = [item for item in inherited if get_mount_target(item) not in targets] + [item for _, item in own]
    items = {key: item for key, item in service.items.items() if key != "volumes_from"}
    return Mapping(items | {"volumes": Sequence(rows, service.mark)}, service.mark, service.marks)


def _is_unnamed(item: Tree) -> bool:
    return (
        ":" not in item.text
        if isinstance(item, Scalar)
        else isinstance(item, Mapping) and "source" not in item.items
    )


def scan_writable_folders(
    services: dict[str, Mapping],
    wanted: Collection[str],
    machines: MapOf[str, str],
    sources: VolumeSources,
    local_files: LocalFiles,
) -> None:
    """Find the folders that are written, also by services of other profiles, and name volumes in the file's order.

    `machines` has the same text for services that are certain to run on one machine.
    """
    written = []
    for name, node in services.items():
        # The faults are noted when the service is read.
        service = ComposeSection(TranslationNotes(), join_field_path("services", name), node)
        sources.machines[service.path] = machine = machines[name]
        for path, item in service.read_list("volumes"):
            row = read_compose_mount(TranslationNotes(), path, item)
            if row is not None and row.kind == "volume" and row.source and name in wanted:
                sources.resolve_named_volume(row.source)
            if row is None or not row.is_relative or is_file_mount(row, local_files):
                continue
            if not row.read_only:
                written.append((machine, row.source))
            if name in wanted and not (row.read_only and local_files.detect_kind(row.source)):
                sources.resolve_folder_volume(row.source)
    sources.written = WritableFolders(written, local_files.resolve_path)


def read_mounts(
    service: ComposeSection, sources: VolumeSources, local_files: LocalFiles
) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Return the volumes of a service, and the members of its execution with its files and its unnamed volumes."""
    notes, rows = service.notes, _read_mounts_by_target(service)
    machine, closed = sources.machines[service.path], service.read_flag("read_only")
    relative = RelativeMounts(
        local_files, sources.written, machine, rows, closed, sources.resolve_folder_volume
    )
    relative.files += local_files.read_service_files(service)
    volumes, unnamed, in_memory = relative.volumes, [], service.read_texts(TMPFS)
    for row in rows.values():
        if row.is_relative:
            relative.add(row)
        elif row.kind == TMPFS:
            in_memory.append(_format_tmpfs_entry(row))
        elif row.kind == "volume" and not row.source:
            unnamed += _check_unnamed_volume(row, notes)
        elif source := _resolve_source(row, sources):
            volumes.append(_build_volume(row, source))
    for volume in volumes:
        if formerly := sources.formerly.get(volume["src"]):
            volume["formerly"] = formerly
        if volume["src"] in sources.shared:
            volume["shared"] = True
    files = list({file["path"]: file for file in relative.files}.values())
    fields = ((FILES, files), (UNNAMED, unnamed), (TMPFS, in_memory))
    return volumes, {key: value for key, value in fields if value}


def _format_tmpfs_entry(row: ComposeMount) -> str:
    options = ("ro", *row.tmpfs_options) if row.read_only else row.tmpfs_options
    return f"{row.target}:{','.join(options)}" if options else row.target


def _read_mounts_by_target(service: ComposeSection) -> dict[str, ComposeMount]:
    """Return the mounts of a service by their targets."""
    by_target: dict[str, ComposeMount] = {}
    for path, item in service.read_list("volumes"):
        if row := read_compose_mount(service.notes, path, item):
            if by_target.get(row.target):
                message = f"{row.target} is mounted twice: this one counts, the earlier one does not"
                service.notes.record_difference(path, row.mark, message)
            by_target[row.target] = row
    return by_target


def _check_unnamed_volume(row: ComposeMount, notes: TranslationNotes) -> list[str]:
    for option, is_set in (("read_only", row.read_only), ("nocopy", row.nocopy), ("subpath", row.subpath)):
        if is_set:
            notes.record_difference(
                row.path, row.mark, f"{option} has no effect on a volume without a name", "name the volume"
            )
    if VOLUME_PATH.fullmatch(row.target):
        return [row.target]
    notes.record_error(row.path, row.mark, f"no volume can be at {row.target[:60]!r}", "mount it elsewhere")
    return []


def _build_volume(row: ComposeMount, source: str) -> dict[str, Any]:
    options: dict[str, object] = {"read_only": row.read_only, "shared": row.shared}
    subpath = row.subpath if row.kind == "volume" else ""
    if source.startswith("/"):
        source = posixpath.join(source, subpath) if subpath else source
        options["create"] = not row.read_only and not source.endswith(".sock")  # as Docker does
    else:
        options |= {"subpath": subpath, "nocopy": row.nocopy}
    volume = {"type": "local", "src": source, "mount_destination": row.target}
    return volume | {key: value for key, value in options.items() if value}


def _resolve_source(mount: ComposeMount, sources: VolumeSources) -> str | None:
    notes, path, mark = sources.notes, mount.path, mount.mark
    if mount.kind == "volume":
        return sources.resolve_named_volume(mount.source)
    if mount.kind != "bind":
        notes.record_error(
            path, mark, f"no machine has mounts of the type {mount.kind[:20]}", "use volume, bind or tmpfs"
        )
        return None
    if is_engine_socket(mount.source):
        record_socket_allowance(notes, path, mark)
        return ENGINE_SOCKET
    folder = posixpath.normpath(mount.source).replace("//", "/")
    wanted = folder + (READ_ONLY if mount.read_only else "")
    notes.record_difference(
        path,
        mark,
        f"{folder[:80]} is kept, but is the host's: the machine's owner must allow it",
        f"{DMS} machines allow {HOST_PATHS} {wanted}, or use a named volume",
        needed_allowance=f"{HOST_PATHS} {wanted}",
    )
    return folder


def record_socket_allowance(notes: TranslationNotes, path: str, mark: SourcePosition) -> None:
    """Note that a service needs the allowance for the socket."""
    message = (
        "the engine's socket gives the whole machine away, also with :ro: the machine's owner must allow it"
    )
    notes.record_difference(path, mark, message, f"{ALLOW}{DOCKER_SOCKET}", needed_allowance=DOCKER_SOCKET)


def add_api_socket_mount(service: ComposeSection, volumes: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the volumes of a service, with the socket if `use_api_socket` asks for it."""
    if not service.read_flag(API_SOCKET_FIELD):
        return volumes
    record_socket_allowance(
        service.notes, service.format_path(API_SOCKET_FIELD), service.locate_key(API_SOCKET_FIELD)
    )
    service.record_difference(
        API_SOCKET_FIELD, "your registry logins are not copied into the container", "log in there"
    )
    others = [volume for volume in volumes if volume["mount_destination"] != ENGINE_SOCKET]
    return [*others, {"type": "local", "src": ENGINE_SOCKET, "mount_destination": ENGINE_SOCKET}]
