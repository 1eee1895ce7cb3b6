"""Bring the members of a compose file, and the relative paths of included or extended files, into one form."""

import posixpath
from dataclasses import replace
from decimal import Decimal

from deployments.compose.notes import TranslationNotes
from deployments.compose.project.merge import (
    HOSTS,
    KEYS,
    deduplicate_rows,
    host_map_to_list,
    pair_list_to_map,
)
from deployments.compose.project.path_patterns import PAIRS, SERVICE, extend_path_pattern
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text.tree import Mapping, Scalar, Sequence, Tree
from deployments.formats.repository import is_repository_address

# A volume keeps the old form: its reader must know that the data may be under a former name.
_EXTERNAL = frozenset({"networks.*", "configs.*", "secrets.*"})


def normalize_pair_values(
    node: Mapping, notes: TranslationNotes, path: str = "", general: str = ""
) -> Mapping:
    """Settle the values of variables and labels that YAML reads as no text. Variables are not replaced yet.

    Compose prints such a value anew. `True` becomes `true` here too. A number stays as it is written, because `022`
    hardly means 18, and the difference is listed.
    """
    items = dict(node.items)
    for key, item in node.items.items():
        if isinstance(item, Mapping):
            items[key] = normalize_pair_values(
                item, notes, join_field_path(path, key), extend_path_pattern(general, key)
            )
        elif general in PAIRS and isinstance(item, Scalar):
            if isinstance(item.value, bool):
                items[key] = Scalar(item.text.lower(), item.value, item.mark)
            elif (
                isinstance(item.value, int | Decimal)
                and (go_text := _format_as_go_number(item.text)) != item.text
            ):
                message = f"{item.text} stays as it is written; compose makes {go_text} of it"
                notes.record_difference(join_field_path(path, key), item.mark, message, "put it in quotes")
    return replace(node, items=items)


def _format_as_go_number(text: str) -> str:
    """Return a number of YAML as Go reads and prints it: a leading 0 means octal, a fraction has the fewest digits."""
    for base in (8, 0) if text.lstrip("+-").startswith("0") else (0,):
        try:
            if -(1 << 63) <= (whole := int(text, base)) < 1 << 64:
                return str(whole)
        except ValueError:
            continue
    try:
        number = Decimal(repr(float(text))).normalize()
    except ValueError:
        return text
    if not number.is_finite():
        return text
    if -4 <= number.adjusted() < 6:
        return f"{number:f}"
    return f"{number.scaleb(-number.adjusted()):f}e{number.adjusted():+03d}"


def normalize_project(node: Mapping, general: str = "") -> Mapping:
    """Return the merged project with the old form of `external` renewed, hosts as lists, and no row twice."""
    items = {
        key: _normalize_field(item, extend_path_pattern(general, key)) for key, item in node.items.items()
    }
    marks = node.marks
    if general in _EXTERNAL and isinstance(old := items.get("external"), Mapping):
        items |= {"external": Scalar("true", True, old.mark)} | old.items
        marks = marks | old.marks
    return Mapping(items, node.mark, marks)


def _normalize_field(node: Tree, general: str) -> Tree:
    if isinstance(node, Mapping):
        return host_map_to_list(node) if general in HOSTS else normalize_project(node, general)
    # The reader of volumes says which of two mounts at one path counts.
    if isinstance(node, Sequence) and general in KEYS and general != f"{SERVICE}.volumes":
        return Sequence(deduplicate_rows(node.items, general), node.mark)
    return node


def rebase_path(folder: str, path: str) -> str:
    """Return `path` as seen from the project's folder, if it is relative to `folder`."""
    if not folder or not path or path.startswith(("/", "~")) or is_repository_address(path):
        return path
    rebased = posixpath.normpath(posixpath.join(folder, path))
    # A volume without a dot in front would be a name.
    return rebased if rebased.startswith(("..", "/")) else f"./{rebased}"


def rebase_project_paths(root: Mapping, folder: str) -> Mapping:
    """Change the relative paths in a compose file that lies in `folder`, and return it."""
    if not folder:
        return root
    for service in _list_child_maps(root.items.get("services")):
        for key in ("env_file", "label_file"):
            _rebase_field(service, key, folder, "path")
        _rebase_field(service, "extends", folder, "file", texts=False)
        _rebase_field(service, "build", folder, "context")
        if isinstance(build := service.items.get("build"), Mapping):
            _rebase_extra_contexts(build, folder)
        rows = service.items.get("volumes")
        if isinstance(rows, Sequence):
            rows.items[:] = [_rebase_volume(row, folder) for row in rows.items]
    for section in ("configs", "secrets"):
        for definition in _list_child_maps(root.items.get(section)):
            _rebase_field(definition, "file", folder, "")
    for volume in _list_child_maps(root.items.get("volumes")):
        options = volume.items.get("driver_opts")
        if (
            isinstance(options, Mapping)
            and isinstance(how := options.items.get("o"), Scalar)
            and how.text == "bind"
        ):
            _rebase_field(options, "device", folder, "")
    return root


def set_default_build_contexts(root: Mapping, folder: str) -> Mapping:
    """Give each build of an included project that names no folder the project's own, and return the project."""
    for service in _list_child_maps(root.items.get("services")) if folder else ():
        build = service.items.get("build")
        if isinstance(build, Mapping) and "context" not in build.items:
            context = Scalar(rebase_path(folder, "."), rebase_path(folder, "."), build.mark)
            service.items["build"] = Mapping(build.items | {"context": context}, build.mark, build.marks)
    return root


def _rebase_extra_contexts(build: Mapping, folder: str) -> None:
    """Change the further contexts of a build that are folders, and no images, services or addresses."""
    node = build.items.get("additional_contexts")
    if node is not None and isinstance(contexts := pair_list_to_map(node), Mapping):
        for name, item in contexts.items.items():
            if isinstance(item, Scalar) and ":" not in item.text:
                _rebase_field(contexts, name, folder, "")
        build.items["additional_contexts"] = contexts


def _list_child_maps(node: Tree | None) -> list[Mapping]:
    return (
        [item for item in node.items.values() if isinstance(item, Mapping)]
        if isinstance(node, Mapping)
        else []
    )


def _rebase_field(parent: Mapping, key: str, folder: str, path_field: str, *, texts: bool = True) -> None:
    """Change the path at `key`: a text, a map with it as `path_field`, or a list of these."""
    node = parent.items.get(key)
    if isinstance(node, Sequence):
        node.items[:] = [_rebase_node(row, folder, path_field, texts) for row in node.items]
    elif node is not None:
        parent.items[key] = _rebase_node(node, folder, path_field, texts)


def _rebase_node(node: Tree, folder: str, path_field: str, texts: bool) -> Tree:
    if isinstance(node, Mapping) and path_field in node.items:
        return Mapping(
            node.items | {path_field: _rebase_node(node.items[path_field], folder, "", True)},
            node.mark,
            node.marks,
        )
    if isinstance(node, Scalar) and texts and node.value is not None:
        text = rebase_path(folder, node.text)
        return Scalar(text, text, node.mark)
    return node


def _rebase_volume(row: Tree, folder: str) -> Tree:
    if isinstance(row, Scalar):
        source, colon, rest = row.text.partition(":")
        if not colon or not (source.startswith(".") or "/" in source):
            return row
        text = f"{rebase_path(folder, source)}:{rest}"
        return Scalar(text, text, row.mark)
    if isinstance(row, Mapping) and (bind := row.items.get("type")) and isinstance(bind, Scalar):
        return _rebase_node(row, folder, "source", False) if bind.text == "bind" else row
    return row
