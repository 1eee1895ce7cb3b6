"""List the members of the format that have no effect yet, and those with which no node accepts an ensemble.

`validate`, `plan`, `deploy`, the pages and the timeline all use this list. A member that begins to work is deleted
from it.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from deployments.ensemble.consistency import SourceLocator
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.problems import MAX_PROBLEMS, Problem, SourcePosition, join_field_path
from deployments.ensemble.text.tree import Mapping as MapNode
from deployments.ensemble.text.tree import Scalar, Sequence, Tree

_MEASURED: Final = "has no effect: the choice of a node does not depend on it"
# `*` stands for each member of a map and each item of a list.
IGNORED_FIELDS: Final[Mapping[str, str]] = {
    f"{where}.{member}": _MEASURED
    for where in ("allocations.*.resources", "resources.*")
    for member in (
        "cpu.threads",
        "cpu.cache_size",
        "ram.clock_speed",
        "ram.type",
        "disk.type",
        "disk.model",
        "disk.vendor",
        "disk.interface",
        "disk.read_speed",
        "disk.write_speed",
    )
}
GLUSTERFS: Final = "glusterfs"
# The types of volumes that no node mounts, each with the reason and a hint.
UNSUPPORTED_VOLUME_TYPES: Final[Mapping[str, tuple[str, str]]] = {
    GLUSTERFS: ("no node mounts glusterfs volumes", "write `type: local` with a name as `src`"),
}


@dataclass(frozen=True, slots=True)
class UnsupportedFields:
    """The members that do not work: `idle` ones have no effect, and no node accepts an ensemble with `refused` ones."""

    idle: tuple[Problem, ...] = ()
    refused: tuple[Problem, ...] = ()


def collect_unsupported_fields(root: MapNode, ensemble: Ensemble | None) -> UnsupportedFields:
    """Return the idle and the refused members of a document with their places. Empty and false ones do not count."""
    idle = (
        Problem(path, mark.line, mark.column, reason, "leave it out")
        for path, mark, reason, node in _iter_matching_nodes(root, _TREE, "", root.mark)
        if not _is_empty(node)
    )
    places = SourceLocator(root)
    refused = (
        Problem(path, mark.line, mark.column, *UNSUPPORTED_VOLUME_TYPES[kind])
        for name, spec in (ensemble.allocations if ensemble else {}).items()
        for index, kind, path in list_unsupported_volumes(spec)
        if (mark := places.locate("allocations", name, "volume", index))
    )
    return UnsupportedFields(tuple(islice(idle, MAX_PROBLEMS)), tuple(islice(refused, MAX_PROBLEMS)))


def list_unsupported_volumes(spec: AllocationSpec) -> list[tuple[int, str, str]]:
    """Return the volumes of an allocation that no node mounts, each as index, type and path."""
    return [
        (index, volume.type, f"allocations.{spec.name}.volume[{index}].type")
        for index, volume in enumerate(spec.volumes)
        if volume.type in UNSUPPORTED_VOLUME_TYPES
    ]


def _build_ignored_tree() -> dict[str, Any]:
    tree: dict[str, Any] = {}
    for path, reason in IGNORED_FIELDS.items():
        *above, last = path.split(".")
        branch = tree
        for key in above:
            branch = branch.setdefault(key, {})
        branch[last] = reason
    return tree


_TREE: Final = _build_ignored_tree()


def _iter_matching_nodes(
    node: Tree, branch: Any, path: str, mark: SourcePosition
) -> Iterator[tuple[str, SourcePosition, Any, Tree]]:
    if not isinstance(branch, dict):
        yield path, mark, branch, node
    elif isinstance(node, MapNode):
        for key in node.items:
            if "*" not in branch and key not in branch:
                continue
            below = branch.get("*") or branch[key]
            yield from _iter_matching_nodes(
                node.items[key], below, join_field_path(path, key), node.locate_key(key)
            )
    elif isinstance(node, Sequence) and "*" in branch:
        for index, item in enumerate(node.items):
            yield from _iter_matching_nodes(item, branch["*"], join_field_path(path, index), item.mark)


def _is_empty(node: Tree) -> bool:
    if isinstance(node, Scalar):
        return not node.value
    return not node.items
