"""The volumes of an allocation: `volume` items, or `volumes` that change the volumes of the root."""

import posixpath
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from pathlib import PurePosixPath
from typing import ClassVar, Final, Self

from deployments.ensemble import schema_fragments
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.reader import FieldReader, ParseContext, open_field_reader
from deployments.ensemble.fields.records import Spec, declare_field
from deployments.ensemble.fields.resources import merge_with_template
from deployments.ensemble.names import VOLUME
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text.tree import Mapping, Scalar, Sequence, Tree
from deployments.formats.entries import PATH_MAX
from node.machines.rules.executors import get_abilities

_SUBPATH = re.compile(r"(?:/(?!\.\.?(?:/|\Z))[^/\x00\ud800-\udfff]{1,255})+")


def is_subpath(text: str) -> bool:
    """Say whether a text is a relative path without `.`, `..` and empty steps."""
    return len(text) <= PATH_MAX and _SUBPATH.fullmatch(f"/{text}") is not None


_DESTINATION: Final = field_types.text(
    field_types.TextRule("(?s)/.*", "begin it with /", "is not absolute"),
    required="where it appears, such as /data",
    schema=schema_fragments.build_text_schema("", "/.*"),
)
_INSIDE: Final = field_types.TextRule(
    is_subpath, "such as public/html, without ..", "is no path inside a volume"
)


@dataclass(frozen=True)
class VolumeSpec(Spec):
    """A folder or remote volume that is mounted into an allocation.

    `unnamed` is in no ensemble: a node adds such volumes to an allocation when it starts it. One with `stands_for`
    never gets the image's files, and the node makes its `subpath`.
    """

    WHAT, REQUIRED = "a volume", ("type", "mount_destination")
    OLDER: ClassVar = {"mountpoint": "mount_destination", "source": "src", "readonly": "read_only"}

    type: str = declare_field(
        field_types.choice_with_default(("local", "glusterfs"), required=True),
        "the kind of volume; no node supports glusterfs",
    )
    mount_destination: str = declare_field(_DESTINATION, "the absolute path at which the volume is mounted")
    name: str = declare_field(field_types.text())
    src: str = declare_field(field_types.text(), "local: a volume's name, or an absolute path")
    read_only: bool = declare_field(field_types.flag(), "mount the volume read-only", always=True)
    servers: tuple[str, ...] = declare_field(field_types.text_list(), "glusterfs: the servers")
    client_private_key: str = declare_field(field_types.ANY_TEXT, "glusterfs: the client's private key")
    client_pem: str = declare_field(field_types.ANY_TEXT, "glusterfs: the client's certificate")
    client_ca: str = declare_field(field_types.ANY_TEXT, "glusterfs: the certificate authority")
    formerly: tuple[str, ...] = declare_field(
        field_types.text_list(single="write `formerly: [NAME]`"),
        "local: names under which an earlier deployment may have kept its data",
    )
    create: bool = declare_field(field_types.flag(), "local: create the host folder if it does not exist")
    unnamed: bool = declare_field(replace(field_types.flag(), schema={}))
    subpath: str = declare_field(
        field_types.text(_INSIDE),
        "docker: mount only this folder of the named volume",
    )
    nocopy: bool = declare_field(field_types.flag(), "docker: a new volume does not get the image's files")
    stands_for: str = declare_field(
        field_types.text(), "docker: the relative folder of a compose file that the volume replaces"
    )
    shared: bool = declare_field(field_types.flag(), "the replicas of the service may write to it together")

    @classmethod
    def build_schema(cls, about: str = "") -> schema_fragments.Schema:
        """Return its JSON Schema. No member is required, because a volume of the root may bring it."""
        return schema_fragments.build_object_schema(
            cls.build_property_schemas(), about or "a folder that outlives the allocation"
        )

    def check_and_normalize(self, reader: FieldReader) -> Self:
        if (
            self.type == "local"
            and reader.find("src", required="a volume's name or an absolute path")
            and self.src
        ):
            _check_source(reader, self.src)
        if self.type == "glusterfs" and not self.servers:
            hint = "the addresses of the servers, such as [192.0.2.10]"
            if isinstance(reader.find("servers", required=hint), Sequence):
                reader.error("servers", "glusterfs needs a server", hint)
        for name in (name for name in self.formerly if not VOLUME.fullmatch(name)):
            reader.error("formerly", f"{name[:80]!r} is no volume name", "names of volumes alone")
        if is_subpath(self.subpath) and "/" in self.src:
            reader.error("subpath", "only a named volume has a subpath", "add it to the path in `src`")
        return self

    @property
    def folder(self) -> str:
        """The name under which a node lists the volume."""
        return (self.src or self.name).rpartition("/")[2]


def index_templates_by_name(node: Tree | None) -> dict[str, Tree]:
    """Return volumes or templates of the root by name. The root has them as a map, or as a list of maps with `name`."""
    if isinstance(node, Mapping):
        return dict(node.items)
    templates: dict[str, Tree] = {}
    if isinstance(node, Sequence):
        for item in node.items:
            name = item.items.get("name") if isinstance(item, Mapping) else None
            if isinstance(name, Scalar):
                templates[name.text] = item
    return templates


def read_volumes(parent: FieldReader, roots: dict[str, Tree], executor: str) -> tuple[VolumeSpec, ...]:
    """Return the volumes of the allocation whose members are `parent`."""
    context = parent.context
    rows = parent.read_list("volume", single="write `volume:` as a list, `- ` before its first item")
    node = parent.find("volumes")
    if isinstance(node, Mapping):
        path = join_field_path(parent.path, "volumes")
        rows = rows + [
            (join_field_path(path, key), _with_name(key, item)) for key, item in node.items.items()
        ]
    elif node is not None:
        rows = rows + parent.read_list("volumes")
    volumes: list[VolumeSpec] = []
    taken: dict[str, str] = {}
    for path, item in rows:
        volume = _read_volume(context, item, path, roots)
        if volume is None:
            continue
        if volume.subpath and not get_abilities(executor).mounts_subpaths:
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


def _read_volume(context: ParseContext, item: Tree, path: str, roots: dict[str, Tree]) -> VolumeSpec | None:
    if isinstance(item, Scalar) and isinstance(item.value, str):
        short = _expand_short_volume(context, item, path, roots)
        if short is None:
            return None
        item = short
    name = item.items.get("name") if isinstance(item, Mapping) else None
    if isinstance(item, Mapping) and isinstance(name, Scalar):
        root = roots.get(name.text)
        if isinstance(root, Mapping) and root is not item:
            item = merge_with_template(context, _with_name(name.text, root), item, path)  # type: ignore[arg-type]
            item.items["name"] = name
    volume = open_field_reader(
        context, VolumeSpec.get_shape(), item, path, hint="write `- name:mountpoint` or a map"
    )
    return VolumeSpec.read(volume) if volume else None


def _expand_short_volume(
    context: ParseContext, item: Scalar, path: str, roots: dict[str, Tree]
) -> Mapping | None:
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


def iter_required_folders(volumes: Collection[VolumeSpec]) -> Iterator[tuple[str, str]]:
    """Yield the folders that a node makes in the volumes of relative folders, each after the place of its volume.

    These are their subpaths, and the mount points inside those that are read-only, where the engine cannot make any.
    """
    places = {PurePosixPath(volume.mount_destination): volume for volume in volumes}
    for place, volume in places.items():
        if volume.stands_for and volume.subpath:
            yield volume.mount_destination, volume.subpath
        above = next((places[up] for up in place.parents if up in places), None)
        if volume.stands_for and above and above.stands_for and above.read_only and "/" not in above.src:
            path = posixpath.join(above.subpath, place.relative_to(above.mount_destination))
            if is_subpath(path):
                yield above.mount_destination, path


def _check_source(volume: FieldReader, src: str) -> None:
    if "/" in src:
        if not src.startswith("/"):
            volume.error("src", f"{src[:80]!r} is a relative path", "an absolute path, or a volume's name")
        elif ".." in src.split("/"):
            volume.error("src", "the path contains ..", "write the path to which it leads")
    elif not VOLUME.fullmatch(src):
        volume.error("src", f"{src[:80]!r} is no volume name", "letters, digits, and inside also _ . -")
