"""List the members of the format that have no effect yet, and those with which no node accepts an ensemble.

`validate`, `plan`, `deploy`, the pages and the timeline all use this list. A member that begins to work is deleted
from it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from deployments.spec.ensemble.consistency import Places
from deployments.spec.ensemble.model import AllocationSpec, Ensemble
from deployments.spec.ensemble.problems import MAX_PROBLEMS, Mark, Problem, join
from deployments.spec.ensemble.text.tree import Mapping as MapNode
from deployments.spec.ensemble.text.tree import Scalar, Sequence, Tree

_MEASURED: Final = "has no effect: the choice of a node does not depend on it"
# `*` stands for each member of a map and each item of a list.
IDLE: Final[Mapping[str, str]] = {
    "nodes.*.location.reject.*.asn": "has no effect: nodes do not publish their network",
    "nodes.*.location.reject.*.isp": "has no effect: nodes do not publish their network",
} | {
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
UNMOUNTED: Final[Mapping[str, tuple[str, str]]] = {
    GLUSTERFS: ("no node mounts glusterfs volumes", "write `type: local` with a name as `src`"),
}


@dataclass(frozen=True, slots=True)
class Effects:
    """The members that do not work: `idle` ones have no effect, and no node accepts an ensemble with `refused` ones."""

    idle: tuple[Problem, ...] = ()
    refused: tuple[Problem, ...] = ()


def effects(root: MapNode, ensemble: Ensemble | None) -> Effects:
    """Return the idle and the refused members of a document with their places. Empty and false ones do not count."""
    idle = (
        Problem(path, mark.line, mark.column, why, "leave it out")
        for path, mark, why, node in _found(root, _TREE, "", root.mark)
        if not _empty(node)
    )
    places = Places(root)
    refused = (
        Problem(path, mark.line, mark.column, *UNMOUNTED[kind])
        for name, spec in (ensemble.allocations if ensemble else {}).items()
        for index, kind, path in unmounted(spec)
        if (mark := places.mark("allocations", name, "volume", index))
    )
    return Effects(tuple(islice(idle, MAX_PROBLEMS)), tuple(islice(refused, MAX_PROBLEMS)))


def unmounted(spec: AllocationSpec) -> list[tuple[int, str, str]]:
    """Return the volumes of an allocation that no node mounts, each as index, type and path."""
    return [
        (index, volume.type, f"allocations.{spec.name}.volume[{index}].type")
        for index, volume in enumerate(spec.volumes)
        if volume.type in UNMOUNTED
    ]


def _branches() -> dict[str, Any]:
    tree: dict[str, Any] = {}
    for path, why in IDLE.items():
        *above, last = path.split(".")
        branch = tree
        for key in above:
            branch = branch.setdefault(key, {})
        branch[last] = why
    return tree


_TREE: Final = _branches()


def _found(node: Tree, branch: Any, path: str, mark: Mark) -> Iterator[tuple[str, Mark, Any, Tree]]:
    if not isinstance(branch, dict):
        yield path, mark, branch, node
    elif isinstance(node, MapNode):
        for key in node.items:
            if "*" not in branch and key not in branch:
                continue
            below = branch.get("*") or branch[key]
            yield from _found(node.items[key], below, join(path, key), node.mark_of(key))
    elif isinstance(node, Sequence) and "*" in branch:
        for index, item in enumerate(node.items):
            yield from _found(item, branch["*"], join(path, index), item.mark)


def _empty(node: Tree) -> bool:
    if isinstance(node, Scalar):
        return not node.value
    return not node.items
