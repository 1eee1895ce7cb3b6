"""Merge one compose file over another, and a service over the one that it extends, by the rules of compose."""

from __future__ import annotations

import posixpath
from collections.abc import Callable
from functools import partial

from deployments.spec.ensemble.problems import Mark, join
from deployments.spec.ensemble.text.tree import Mapping, Scalar, Sequence, Tree, kind, plain
from deployments.spec.translate.notes import Notes
from deployments.spec.translate.project.shape import PAIRS, SERVICE, below, of_service

RESET, OVERRIDE = "!reset", "!override"
# The tag of a map of pairs that compose holds as a list.
_AS_LIST = "list"
_REPLACED = of_service("command entrypoint healthcheck.test ulimits.*")
# A list of names means the same as a map of them.
_NAMES = of_service("depends_on networks models")
HOSTS = of_service("extra_hosts build.extra_hosts")
# A single text is a list of one.
_LISTS = HOSTS | of_service("dns dns_search dns_opt env_file tmpfs label_file")


def merged(base: Mapping, over: Mapping, notes: Notes, path: str = "", general: str = "") -> Mapping:
    """Return `base` with the members of `over` on top: maps are merged, lists joined, commands replaced.

    Both are at `path`, whose general form is `general`.
    """
    items, marks = dict(base.items), dict(base.marks)
    for key, item in over.items.items():
        if key in items:
            item = _one(items[key], item, notes, join(path, key), below(general, key))
        items[key] = item
        marks[key] = over.mark_of(key)
    return Mapping(items, over.mark, marks)


def cleared(base: Mapping, tagged: Tree | None, notes: Notes, path: str = "", general: str = "") -> Mapping:
    """Return `base` without the members that have `!reset` or `!override` in `tagged`."""
    if not isinstance(tagged, Mapping):
        return base
    items = dict(base.items)
    for key, item in tagged.items.items():
        if key not in items:
            continue
        if item.tag in (RESET, OVERRIDE):
            del items[key]
            if item.tag == RESET and base.tag == _AS_LIST:
                said = f"{key[:60]} is removed; compose keeps it, because it holds the earlier ones as a list"
                notes.lost(join(path, key), item.mark, said)
        elif isinstance(item, Mapping):
            inner = below(general, key)
            if isinstance(node := _long(items[key], inner), Mapping):
                items[key] = cleared(node, item, notes, join(path, key), inner)
    return Mapping(items, base.mark, base.marks, tag=base.tag)


def settled(node: Mapping) -> Mapping:
    """Return a copy of the map without tags, and without what is only there to be reset."""
    kept = {key: _settled(item) for key, item in node.items.items() if item.tag != RESET}
    return Mapping(kept, node.mark, node.marks, node.units, node.depth)


def _settled(node: Tree) -> Tree:
    if isinstance(node, Mapping):
        return settled(node)
    if isinstance(node, Sequence):
        rows = [_settled(item) for item in node.items if item.tag != RESET]
        return Sequence(rows, node.mark, node.units, node.depth)
    return node


def _one(base: Tree, over: Tree, notes: Notes, path: str, general: str) -> Tree:
    """Return the member `over` merged over `base`, which has the same path."""
    if general in _REPLACED or _is_null(base):
        return over
    if _is_null(over):
        return base
    base, over = _long(base, general), _long(over, general)
    if isinstance(base, Mapping) and isinstance(over, Mapping):
        if general in PAIRS:
            # A key without a value takes it from the environment, whatever the file below says.
            return Mapping(base.items | over.items, over.mark, base.marks | over.marks, tag=_AS_LIST)
        if (
            general == f"{SERVICE}.logging"
            and len({_member(one, "driver") for one in (base, over)} - {""}) > 1
        ):
            return over
        return merged(base, over, notes, path, general)
    if isinstance(base, Sequence) and isinstance(over, Sequence):
        if general == "networks.*.ipam.config":
            return _subnets(base, over, notes, path, general)
        return Sequence(unique([*base.items, *over.items], general), over.mark)
    if not isinstance(base, Scalar):
        said = f"{kind(over)} cannot be merged over {kind(base)}"
        notes.refuse(path, over.mark, said, "write both in the same form")
    return over


def _is_null(node: Tree) -> bool:
    return isinstance(node, Scalar) and node.value is None


def _long(node: Tree, general: str) -> Tree:
    """Return a member that has several forms in the one in which it is merged."""
    if _is_null(node):
        return node
    if general == f"{SERVICE}.build" and isinstance(node, Scalar):
        return Mapping({"context": node}, node.mark, {"context": node.mark})
    if general in PAIRS:
        return as_pairs(node)
    if general in _NAMES and isinstance(node, Sequence):
        return _named(node, waits=general == f"{SERVICE}.depends_on")
    if general in HOSTS and isinstance(node, Mapping):
        return as_hosts(node)
    return Sequence([node], node.mark) if general in _LISTS and isinstance(node, Scalar) else node


def as_pairs(node: Tree) -> Tree:
    """Return a list of KEY=VALUE as a map, and anything else as it is."""
    if not isinstance(node, Sequence) or not all(isinstance(item, Scalar) for item in node.items):
        return node
    items: dict[str, Tree] = {}
    marks: dict[str, Mark] = {}
    for item in node.items:
        key, equals, value = _text(item).partition("=")
        items[key] = Scalar(value, value if equals else None, item.mark)
        marks[key] = item.mark
    return Mapping(items, node.mark, marks, tag=_AS_LIST)


def _named(node: Sequence, *, waits: bool) -> Mapping:
    """Return a list of names as a map with what a bare name means."""
    items: dict[str, Tree] = {}
    for item in node.items:
        if isinstance(item, Scalar):
            started = Scalar("service_started", "service_started", item.mark)
            members: dict[str, Tree] = {"condition": started, "required": Scalar("true", True, item.mark)}
            items[item.text] = Mapping(members if waits else {}, item.mark)
    return Mapping(items, node.mark, {name: item.mark for name, item in items.items()})


def as_hosts(node: Mapping) -> Sequence:
    """Return a map of host names, each with one address or several, as a list of NAME=ADDRESS."""
    rows: list[Tree] = []
    for name, item in node.items.items():
        for one in item.items if isinstance(item, Sequence) else [item]:
            text = name if _is_null(one) else f"{name}={_text(one)}"
            rows.append(Scalar(text, text, node.mark_of(name)) if isinstance(one, Scalar) else one)
    return Sequence(rows, node.mark)


def _subnets(base: Sequence, over: Sequence, notes: Notes, path: str, general: str) -> Sequence:
    """Return the later subnets, each merged over an earlier one that has the same addresses."""
    earlier = {_member(row, "subnet"): row for row in base.items}
    rows = [
        _one(earlier.get(_member(row, "subnet"), row), row, notes, join(path, index), f"{general}[]")
        for index, row in enumerate(over.items)
    ]
    return Sequence(rows, over.mark)


def unique(rows: list[Tree], general: str) -> list[Tree]:
    """Return the rows of a list, with a later one in the place of an earlier one that has the same key."""
    key_of = KEYS.get(general, _whole)
    return list({key_of(row) or index: row for index, row in enumerate(rows)}.values())


def _text(row: Tree | None) -> str:
    return row.text if isinstance(row, Scalar) else ""


def _whole(row: Tree) -> str:
    return row.text if isinstance(row, Scalar) else repr(plain(row))


def _member(row: Tree, key: str) -> str:
    return _text(row.items.get(key)) if isinstance(row, Mapping) else ""


def target_of(row: Tree) -> str:
    """Return the path in the container: of a volume or a device, as text or as map."""
    if isinstance(row, Mapping):
        return _member(row, "target")
    pieces = _text(row).split(":")
    return pieces[1] if len(pieces) > 1 else pieces[0]


def _file(folder: str, row: Tree) -> str:
    """Return the path in the container of a config or a secret."""
    return posixpath.join(folder, _member(row, "target") or _member(row, "source") or _text(row))


# Two rows of these lists are the same if they have the same key. In other lists they must be equal.
KEYS: dict[str, Callable[[Tree], str]] = {
    f"{SERVICE}.volumes": target_of,
    f"{SERVICE}.devices": target_of,
    f"{SERVICE}.configs": partial(_file, "/"),
    f"{SERVICE}.secrets": partial(_file, "/run/secrets"),
    f"{SERVICE}.env_file": lambda row: _member(row, "path") or _text(row),
    f"{SERVICE}.tmpfs": lambda row: _text(row).partition("=")[0],
    **dict.fromkeys(of_service("cap_add cap_drop dns dns_opt dns_search expose links"), _text),
    **dict.fromkeys(HOSTS, _text),
}
