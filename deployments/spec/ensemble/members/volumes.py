"""Read the volumes of an allocation: `volume` items, or `volumes` that change the volumes of the root."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterator
from pathlib import PurePosixPath

from deployments.spec.ensemble import fragments
from deployments.spec.ensemble.members.fields import Context, Fields, Shape, fields
from deployments.spec.ensemble.members.resources import merge
from deployments.spec.ensemble.model import AllocationSpec, VolumeSpec
from deployments.spec.ensemble.names import VOLUME
from deployments.spec.ensemble.problems import join
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Sequence, Tree
from deployments.spec.formats.entries import PATH_MAX

TYPES = ("local", "glusterfs")
MEMBERS: fragments.Schema = {
    "type": fragments.one_of(TYPES, "kind of volume"),
    "name": fragments.TEXT,
    "src": fragments.text("local: a volume's name, or an absolute path"),
    "mount_destination": fragments.text("where it appears, absolute", "/.*"),
    "read_only": {"type": "boolean", "default": False},
    "servers": fragments.items(fragments.TEXT, "glusterfs"),
    "client_private_key": fragments.ANY_TEXT,
    "client_pem": fragments.ANY_TEXT,
    "client_ca": fragments.ANY_TEXT,
    "formerly": fragments.items(
        fragments.TEXT, "local: names under which an earlier deployment may have kept its data"
    ),
    "create": {"type": "boolean", "description": "local: make the folder of the host if it does not exist"},
    "subpath": fragments.text("docker: the folder inside the named volume that appears; default: all of it"),
    "nocopy": {"type": "boolean", "description": "docker: a new volume does not get the image's files"},
    "shared": {"type": "boolean", "description": "the copies of the service may write to it together"},
    "stands_for": fragments.text("docker: the relative folder of a compose file that the volume replaces"),
}
SCHEMA = fragments.members(MEMBERS, "a folder that outlives the allocation")
_SUBPATH = re.compile(r"(?:/(?!\.\.?(?:/|\Z))[^/\x00\ud800-\udfff]{1,255})+")
_VOLUME = Shape(
    "a volume",
    MEMBERS.keys(),
    {"mountpoint": "mount_destination", "source": "src", "readonly": "read_only"},
)


def named(node: Tree | None) -> dict[str, Tree]:
    """Return volumes or templates of the root by name. The root has them as a map, or as a list of maps with `name`."""
    if isinstance(node, Mapping):
        return dict(node.items)
    found: dict[str, Tree] = {}
    if isinstance(node, Sequence):
        for item in node.items:
            name = item.items.get("name") if isinstance(item, Mapping) else None
            if isinstance(name, Scalar):
                found[name.text] = item
    return found


def read_volumes(parent: Fields, roots: dict[str, Tree], executor: str) -> tuple[VolumeSpec, ...]:
    """Return the volumes of the allocation whose members are `parent`."""
    context = parent.context
    rows = parent.rows("volume", single="write `volume:` as a list, `- ` before its first member")
    node = parent.find("volumes")
    if isinstance(node, Mapping):
        path = join(parent.path, "volumes")
        rows = rows + [(join(path, key), _with_name(key, item)) for key, item in node.items.items()]
    elif node is not None:
        rows = rows + parent.rows("volumes")
    volumes: list[VolumeSpec] = []
    taken: dict[str, str] = {}
    for path, item in rows:
        volume = _read(context, item, path, roots)
        if volume is None:
            continue
        if volume.subpath and executor != "docker":
            context.report.error(
                path, item.mark, "only a container can mount a subpath", "mount the whole volume"
            )
        if volume.mount_destination in taken:
            context.report.error(
                path,
                item.mark,
                f"{volume.mount_destination} is mounted twice",
                f"{taken[volume.mount_destination]} is mounted there already",
            )
        taken[volume.mount_destination] = path
        volumes.append(volume)
    return tuple(volumes)


def _with_name(name: str, item: Tree) -> Tree:
    if isinstance(item, Mapping) and "name" not in item.items:
        return Mapping(item.items | {"name": Scalar(name, name, item.mark)}, item.mark, item.marks)
    return item


def _read(context: Context, item: Tree, path: str, roots: dict[str, Tree]) -> VolumeSpec | None:
    if isinstance(item, Scalar) and isinstance(item.value, str):
        short = _short(context, item, path, roots)
        if short is None:
            return None
        item = short
    name = item.items.get("name") if isinstance(item, Mapping) else None
    if isinstance(item, Mapping) and isinstance(name, Scalar):
        root = roots.get(name.text)
        if isinstance(root, Mapping) and root is not item:
            item = merge(context, _with_name(name.text, root), item, path)  # type: ignore[arg-type]
            item.items["name"] = name
    volume = fields(context, _VOLUME, item, path, hint="write `- name:mountpoint` or a map")
    return None if volume is None else _volume(volume)


def _short(context: Context, item: Scalar, path: str, roots: dict[str, Tree]) -> Mapping | None:
    """Return the map that `name:mountpoint` stands for."""
    name, colon, mountpoint = item.text.partition(":")
    if not (name and colon and mountpoint) or ":" in mountpoint:
        context.report.error(
            path, item.mark, f"{item.text[:80]!r} is not name:mountpoint", "such as data:/data"
        )
        return None
    texts = {"name": name, "mount_destination": mountpoint}
    if name not in roots:
        texts |= {"type": "local", "src": name}
    return Mapping({key: Scalar(text, text, item.mark) for key, text in texts.items()}, item.mark)


def _volume(volume: Fields) -> VolumeSpec:
    kind = volume.choice("type", TYPES, "", required=f"one of: {', '.join(TYPES)}")
    destination = volume.text("mount_destination", required="where it appears, such as /data")
    if destination and not destination.startswith("/"):
        volume.error("mount_destination", f"{destination[:80]!r} is not absolute", "begin it with /")
    src = volume.text("src", required="a volume's name or an absolute path" if kind == "local" else "")
    if kind == "local" and src:
        _check_source(volume, src)
    hint = "the addresses of the servers, such as [192.0.2.10]" if kind == "glusterfs" else ""
    servers = volume.texts("servers", required=hint)
    if kind == "glusterfs" and not servers and isinstance(volume.items.get("servers"), Sequence):
        volume.error("servers", "glusterfs needs a server", hint)
    formerly = volume.texts("formerly", single="write `formerly: [NAME]`")
    for name in formerly:
        if not VOLUME.fullmatch(name):
            volume.error("formerly", f"{name[:80]!r} is no volume name", "names of volumes alone")
    subpath = volume.text("subpath")
    if subpath and not is_subpath(subpath):
        volume.error(
            "subpath", f"{subpath[:80]!r} is no path inside a volume", "such as public/html, without .."
        )
    elif subpath and "/" in src:
        volume.error("subpath", "only a named volume has a subpath", "add it to the path in `src`")
    return VolumeSpec(
        type=kind,
        mount_destination=destination,
        name=volume.text("name"),
        src=src,
        read_only=bool(volume.boolean("read_only")),
        servers=servers,
        client_private_key=volume.text("client_private_key", may_be_empty=True),
        client_pem=volume.text("client_pem", may_be_empty=True),
        client_ca=volume.text("client_ca", may_be_empty=True),
        formerly=formerly,
        create=bool(volume.boolean("create")),
        subpath=subpath,
        nocopy=bool(volume.boolean("nocopy")),
        stands_for=volume.text("stands_for"),
        shared=bool(volume.boolean("shared")),
    )


def is_subpath(text: str) -> bool:
    """Say whether a text is a relative path without `.`, `..` and empty steps."""
    return len(text) <= PATH_MAX and _SUBPATH.fullmatch(f"/{text}") is not None


def folders_needed(volumes: Collection[VolumeSpec]) -> Iterator[tuple[str, str]]:
    """Yield the folders that a node makes in the volumes of relative folders, each after the place of its volume.

    These are their subpaths, and the mount points inside those that are read-only, where the engine cannot make any.
    """
    places = {PurePosixPath(one.mount_destination): one for one in volumes}
    for place, one in places.items():
        if one.stands_for and one.subpath:
            yield one.mount_destination, one.subpath
        above = next((places[up] for up in place.parents if up in places), None)
        if one.stands_for and above and above.stands_for and above.read_only and "/" not in above.src:
            path = posixpath.join(above.subpath, place.relative_to(above.mount_destination))
            if is_subpath(path):
                yield above.mount_destination, path


def needs_mount_options(spec: AllocationSpec) -> bool:
    """Say whether a release before 0.3 would give an allocation other files than it asks for."""
    files = spec.workload.files
    filled = {file.path for file in files if file.bundle}
    return (
        any(file.uid or file.gid for file in files)
        or any(one.subpath or one.nocopy for one in spec.volumes)
        or any(one.read_only and one.mount_destination in filled for one in spec.volumes)
        or any(folders_needed(spec.volumes))
    )


def _check_source(volume: Fields, src: str) -> None:
    if "/" in src:
        if not src.startswith("/"):
            volume.error("src", f"{src[:80]!r} is a relative path", "an absolute path, or a volume's name")
        elif ".." in src.split("/"):
            volume.error("src", "the path contains ..", "write the path to which it leads")
    elif not VOLUME.fullmatch(src):
        volume.error("src", f"{src[:80]!r} is no volume name", "letters, digits, and inside also _ . -")
