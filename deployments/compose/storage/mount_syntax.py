"""Read one item of a service's `volumes`, in the short or the long form."""

import posixpath
from dataclasses import dataclass, replace

from deployments.compose.notes import EXTENSION_KEY, ComposeSection, TranslationNotes
from deployments.ensemble.fields.volumes import is_subpath
from deployments.ensemble.problems import SourcePosition
from deployments.ensemble.text.tree import Mapping, Scalar, Tree
from deployments.formats.entries import PATH_MAX

_FREE_OPTIONS = frozenset({"rw", "ro", "nocopy", "consistent", "cached", "delegated", "rprivate", ""})
_PROPAGATION_OPTIONS = frozenset({"private", "shared", "rshared", "slave", "rslave"})
_UNLABELLED = "host paths keep their SELinux labels, and the machine labels its own folders"


@dataclass(frozen=True, slots=True)
class ComposeMount:
    """A mount as the file has it, with its path and its place in the file."""

    path: str
    mark: SourcePosition
    kind: str
    source: str
    target: str
    read_only: bool = False
    subpath: str = ""
    nocopy: bool = False
    shared: bool = False
    tmpfs_options: tuple[str, ...] = ()

    @property
    def is_relative(self) -> bool:
        """Whether it mounts a file or folder beside the compose file."""
        return self.kind == "bind" and not self.source.startswith("/")


def read_compose_mount(notes: TranslationNotes, path: str, item: Tree) -> ComposeMount | None:
    """Return a mount with a plain target; None if there is none, which is noted."""
    row = (
        _read_long_form(ComposeSection(notes, path, item))
        if isinstance(item, Mapping)
        else _read_short_form(notes, path, item)
    )
    if row is None:
        return None
    if not row.target.startswith("/") or len(row.target) > PATH_MAX:
        notes.record_error(
            path, row.mark, f"{row.target[:60]!r} is no absolute path inside", "begin it with /"
        )
        return None
    return replace(row, target=posixpath.normpath(row.target).replace("//", "/"))


def _read_long_form(part: ComposeSection) -> ComposeMount:
    kind, source, target = (
        part.read_text("type") or "volume",
        part.read_text("source"),
        part.read_text("target"),
    )
    row = ComposeMount(part.path, part.node.mark, kind, source, target, part.read_flag("read_only"))
    if volume := part.read_section("volume"):
        row = replace(row, subpath=_read_subpath(volume), nocopy=volume.read_flag("nocopy"))
        volume.report_unread_fields()
    if bind := part.read_section("bind"):
        if bind.read_text("propagation") not in ("", "rprivate"):
            bind.record_difference(
                "propagation", "mounts that are made later do not appear on the other side"
            )
        if bind.read_text("create_host_path") and not bind.read_flag("create_host_path"):
            bind.record_difference("create_host_path", "a missing folder is made all the same")
        if bind.read_text("selinux"):
            bind.record_difference("selinux", _UNLABELLED)
        bind.report_unread_fields()
    if tmpfs := part.read_section("tmpfs"):
        row = replace(row, tmpfs_options=_read_tmpfs_options(tmpfs))
    if own := part.read_section(EXTENSION_KEY):
        row = replace(row, shared=own.read_flag("shared"))
        own.report_unread_fields(known_fields=frozenset({"shared"}))
    part.take("consistency")  # it has no effect on Linux
    part.report_unread_fields()
    return row


def _read_tmpfs_options(tmpfs: ComposeSection) -> tuple[str, ...]:
    """Return the size as an option of a service's `tmpfs`."""
    size = tmpfs.read_text("size").lower().removesuffix("b")
    tmpfs.report_unread_fields()
    return (f"size={size}",) if size else ()


def _read_subpath(volume: ComposeSection) -> str:
    """Return the subpath. A wrong one is an error, because the whole volume would show more than the file allows."""
    path = posixpath.normpath(volume.read_text("subpath"))
    if path != "." and not is_subpath(path):
        message = f"{path[:60]!r} is no path inside the volume"
        volume.notes.record_error(
            volume.format_path("subpath"), volume.locate_key("subpath"), message, "such as public/html"
        )
    return "" if path == "." else path


def _read_short_form(notes: TranslationNotes, path: str, item: Tree) -> ComposeMount | None:
    pieces = item.text.split(":") if isinstance(item, Scalar) and item.text else []
    if not 0 < len(pieces) <= 3:
        notes.record_error(
            path, item.mark, "no volume that can be read", "such as data:/data or data:/data:ro"
        )
        return None
    if len(pieces) == 1:
        return ComposeMount(path, item.mark, "volume", "", pieces[0])
    source, options = pieces[0], pieces[2].split(",") if len(pieces) == 3 else []
    for option in options:
        if option in ("z", "Z"):
            notes.record_difference(path, item.mark, f"the option {option}: {_UNLABELLED}")
        elif option in _PROPAGATION_OPTIONS:
            notes.record_difference(path, item.mark, f"the option {option}")
        elif option not in _FREE_OPTIONS:  # a misspelt `ro` would let the service write
            notes.record_error(path, item.mark, f"{option[:40]!r} is no option of a mount", "such as ro")
    if len(source) == 1 and source.isalpha():
        message = f"{source} is the name of a volume here; compose takes it for a drive of Windows"
        notes.record_difference(path, item.mark, message, "write a longer name, or a relative folder")
    kind = "bind" if source.startswith(("/", ".", "~")) or "/" in source else "volume"
    return ComposeMount(path, item.mark, kind, source, pieces[1], "ro" in options, nocopy="nocopy" in options)
