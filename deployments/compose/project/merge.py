"""Merge one compose file over another, and a service over the one that it extends, by the rules of compose."""

import posixpath
from collections.abc import Callable
from functools import partial

from deployments.compose.notes import TranslationNotes
from deployments.compose.project.path_patterns import (
    PAIRS,
    SERVICE,
    build_service_patterns,
    extend_path_pattern,
)
from deployments.ensemble.problems import SourcePosition, join_field_path
from deployments.ensemble.text.tree import (
    Mapping,
    Scalar,
    Sequence,
    Tree,
    describe_node_type,
    tree_to_json,
)

RESET, OVERRIDE = "!reset", "!override"
# The tag of a map of pairs that compose holds as a list.
_AS_LIST = "list"
_REPLACED = build_service_patterns("command entrypoint healthcheck.test ulimits.*")
# A list of names means the same as a map of them.
_NAMES = build_service_patterns("depends_on networks models")
HOSTS = build_service_patterns("extra_hosts build.extra_hosts")
# A single text is a list of one.
_LISTS = HOSTS | build_service_patterns("dns dns_search dns_opt env_file tmpfs label_file")


def merge_compose_maps(
    base: Mapping, over: Mapping, notes: TranslationNotes, path: str = "", general: str = ""
) -> Mapping:
    """Return `base` with the members of `over` on top: maps are merged, lists joined, commands replaced.

    Both are at `path`, whose general form is `general`.
    """
    items, marks = dict(base.items), dict(base.marks)
    for key, item in over.items.items():
        if key in items:
            item = _merge_field(
                items[key], item, notes, join_field_path(path, key), extend_path_pattern(general, key)
            )
        items[key] = item
        marks[key] = over.locate_key(key)
    return Mapping(items, over.mark, marks)


def drop_reset_fields(
    base: Mapping, tagged: Tree | None, notes: TranslationNotes, path: str = "", general: str = ""
) -> Mapping:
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
                message = (
                    f"{key[:60]} is removed; compose keeps it, because it holds the earlier ones as a list"
                )
                notes.record_difference(join_field_path(path, key), item.mark, message)
        elif isinstance(item, Mapping):
            inner = extend_path_pattern(general, key)
            if isinstance(node := _to_long_form(items[key], inner), Mapping):
                items[key] = drop_reset_fields(node, item, notes, join_field_path(path, key), inner)
    return Mapping(items, base.mark, base.marks, tag=base.tag)


def strip_merge_tags(node: Mapping) -> Mapping:
    """Return a copy of the map without tags, and without what is only there to be reset."""
    kept = {key: _strip_node_tags(item) for key, item in node.items.items() if item.tag != RESET}
    return Mapping(kept, node.mark, node.marks, node.units, node.depth)


def _strip_node_tags(node: Tree) -> Tree:
    if isinstance(node, Mapping):
        return strip_merge_tags(node)
    if isinstance(node, Sequence):
        rows = [_strip_node_tags(item) for item in node.items if item.tag != RESET]
        return Sequence(rows, node.mark, node.units, node.depth)
    return node


def _merge_field(base: Tree, over: Tree, notes: TranslationNotes, path: str, general: str) -> Tree:
    """Return the member `over` merged over `base`, which has the same path."""
    if general in _REPLACED or _is_null(base):
        return over
    if _is_null(over):
        return base
    base, over = _to_long_form(base, general), _to_long_form(over, general)
    if isinstance(base, Mapping) and isinstance(over, Mapping):
        if general in PAIRS:
            # A key without a value takes it from the environment, whatever the file below says.
            return Mapping(base.items | over.items, over.mark, base.marks | over.marks, tag=_AS_LIST)
        if (
            general == f"{SERVICE}.logging"
            and len({_get_field_text(side, "driver") for side in (base, over)} - {""}) > 1
        ):
            return over
        return merge_compose_maps(base, over, notes, path, general)
    if isinstance(base, Sequence) and isinstance(over, Sequence):
        if general == "networks.*.ipam.config":
            return _merge_subnets(base, over, notes, path, general)
        return Sequence(deduplicate_rows([*base.items, *over.items], general), over.mark)
    if not isinstance(base, Scalar):
        message = f"{describe_node_type(over)} cannot be merged over {describe_node_type(base)}"
        notes.record_error(path, over.mark, message, "write both in the same form")
    return over


def _is_null(node: Tree) -> bool:
    return isinstance(node, Scalar) and node.value is None


def _to_long_form(node: Tree, general: str) -> Tree:
    """Return a member that has several forms in the one in which it is merged."""
    if _is_null(node):
        return node
    if general == f"{SERVICE}.build" and isinstance(node, Scalar):
        return Mapping({"context": node}, node.mark, {"context": node.mark})
    if general in PAIRS:
        return pair_list_to_map(node)
    if general in _NAMES and isinstance(node, Sequence):
        return _name_list_to_map(node, waits=general == f"{SERVICE}.depends_on")
    if general in HOSTS and isinstance(node, Mapping):
        return host_map_to_list(node)
    return Sequence([node], node.mark) if general in _LISTS and isinstance(node, Scalar) else node


def pair_list_to_map(node: Tree) -> Tree:
    """Return a list of KEY=VALUE as a map, and anything else as it is."""
    if not isinstance(node, Sequence) or not all(isinstance(item, Scalar) for item in node.items):
        return node
    items: dict[str, Tree] = {}
    marks: dict[str, SourcePosition] = {}
    for item in node.items:
        key, equals, value = _get_text(item).partition("=")
        items[key] = Scalar(value, value if equals else None, item.mark)
        marks[key] = item.mark
    return Mapping(items, node.mark, marks, tag=_AS_LIST)


def _name_list_to_map(node: Sequence, *, waits: bool) -> Mapping:
    """Return a list of names as a map with what a bare name means."""
    items: dict[str, Tree] = {}
    for item in node.items:
        if isinstance(item, Scalar):
            started = Scalar("service_started", "service_started", item.mark)
            fields: dict[str, Tree] = {"condition": started, "required": Scalar("true", True, item.mark)}
            items[item.text] = Mapping(fields if waits else {}, item.mark)
    return Mapping(items, node.mark, {name: item.mark for name, item in items.items()})


def host_map_to_list(node: Mapping) -> Sequence:
    """Return a map of host names, each with one address or several, as a list of NAME=ADDRESS."""
    rows: list[Tree] = []
    for name, item in node.items.items():
        for address in item.items if isinstance(item, Sequence) else [item]:
            text = name if _is_null(address) else f"{name}={_get_text(address)}"
            rows.append(Scalar(text, text, node.locate_key(name)) if isinstance(address, Scalar) else address)
    return Sequence(rows, node.mark)


def _merge_subnets(
    base: Sequence, over: Sequence, notes: TranslationNotes, path: str, general: str
) -> Sequence:
    """Return the later subnets, each merged over an earlier one that has the same addresses."""
    earlier = {_get_field_text(row, "subnet"): row for row in base.items}
    rows = [
        _merge_field(
            earlier.get(_get_field_text(row, "subnet"), row),
            row,
            notes,
            join_field_path(path, index),
            f"{general}[]",
        )
        for index, row in enumerate(over.items)
    ]
    return Sequence(rows, over.mark)


def deduplicate_rows(rows: list[Tree], general: str) -> list[Tree]:
    """Return the rows of a list, with a later one in the place of an earlier one that has the same key."""
    row_key = KEYS.get(general, _get_default_row_key)
    return list({row_key(row) or index: row for index, row in enumerate(rows)}.values())


def _get_text(row: Tree | None) -> str:
    return row.text if isinstance(row, Scalar) else ""


def _get_default_row_key(row: Tree) -> str:
    return row.text if isinstance(row, Scalar) else repr(tree_to_json(row))


def _get_field_text(row: Tree, key: str) -> str:
    return _get_text(row.items.get(key)) if isinstance(row, Mapping) else ""


def get_mount_target(row: Tree) -> str:
    """Return the path in the container: of a volume or a device, as text or as map."""
    if isinstance(row, Mapping):
        return _get_field_text(row, "target")
    pieces = _get_text(row).split(":")
    return pieces[1] if len(pieces) > 1 else pieces[0]


def _get_file_target(folder: str, row: Tree) -> str:
    """Return the path in the container of a config or a secret."""
    return posixpath.join(
        folder, _get_field_text(row, "target") or _get_field_text(row, "source") or _get_text(row)
    )


# Two rows of these lists are the same if they have the same key. In other lists they must be equal.
KEYS: dict[str, Callable[[Tree], str]] = {
    f"{SERVICE}.volumes": get_mount_target,
    f"{SERVICE}.devices": get_mount_target,
    f"{SERVICE}.configs": partial(_get_file_target, "/"),
    f"{SERVICE}.secrets": partial(_get_file_target, "/run/secrets"),
    f"{SERVICE}.env_file": lambda row: _get_field_text(row, "path") or _get_text(row),
    f"{SERVICE}.tmpfs": lambda row: _get_text(row).partition("=")[0],
    **dict.fromkeys(
        build_service_patterns("cap_add cap_drop dns dns_opt dns_search expose links"), _get_text
    ),
    **dict.fromkeys(HOSTS, _get_text),
}
