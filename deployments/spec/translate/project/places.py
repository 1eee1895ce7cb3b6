"""Relative paths of an included or extended compose file: they count from the folder of that file."""

from __future__ import annotations

import posixpath

from deployments.spec.ensemble.text.tree import Mapping, Scalar, Sequence, Tree
from deployments.spec.formats.repository import is_address
from deployments.spec.translate.project.merge import as_pairs


def beside(folder: str, path: str) -> str:
    """Return `path` as seen from the project's folder, if it is relative to `folder`."""
    if not folder or not path or path.startswith(("/", "~")) or is_address(path):
        return path
    found = posixpath.normpath(posixpath.join(folder, path))
    # A volume without a dot in front would be a name.
    return found if found.startswith(("..", "/")) else f"./{found}"


def relocated(root: Mapping, folder: str) -> Mapping:
    """Change the relative paths in a compose file that lies in `folder`, and return it."""
    if not folder:
        return root
    for service in _maps(root.items.get("services")):
        for key in ("env_file", "label_file"):
            _change(service, key, folder, "path")
        _change(service, "extends", folder, "file", texts=False)
        _change(service, "build", folder, "context")
        if isinstance(build := service.items.get("build"), Mapping):
            _contexts(build, folder)
        rows = service.items.get("volumes")
        if isinstance(rows, Sequence):
            rows.items[:] = [_volume(row, folder) for row in rows.items]
    for section in ("configs", "secrets"):
        for one in _maps(root.items.get(section)):
            _change(one, "file", folder, "")
    for volume in _maps(root.items.get("volumes")):
        options = volume.items.get("driver_opts")
        if (
            isinstance(options, Mapping)
            and isinstance(how := options.items.get("o"), Scalar)
            and how.text == "bind"
        ):
            _change(options, "device", folder, "")
    return root


def built_in(root: Mapping, folder: str) -> Mapping:
    """Give each build of an included project that names no folder the project's own, and return the project."""
    for service in _maps(root.items.get("services")) if folder else ():
        build = service.items.get("build")
        if isinstance(build, Mapping) and "context" not in build.items:
            context = Scalar(beside(folder, "."), beside(folder, "."), build.mark)
            service.items["build"] = Mapping(build.items | {"context": context}, build.mark, build.marks)
    return root


def _contexts(build: Mapping, folder: str) -> None:
    """Change the further contexts of a build that are folders, and no images, services or addresses."""
    node = build.items.get("additional_contexts")
    if node is not None and isinstance(contexts := as_pairs(node), Mapping):
        for name, item in contexts.items.items():
            if isinstance(item, Scalar) and ":" not in item.text:
                _change(contexts, name, folder, "")
        build.items["additional_contexts"] = contexts


def _maps(node: Tree | None) -> list[Mapping]:
    return (
        [item for item in node.items.values() if isinstance(item, Mapping)]
        if isinstance(node, Mapping)
        else []
    )


def _change(parent: Mapping, key: str, folder: str, member: str, *, texts: bool = True) -> None:
    """Change the path at `key`: a text, a map with it as `member`, or a list of these."""
    node = parent.items.get(key)
    if isinstance(node, Sequence):
        node.items[:] = [_moved(row, folder, member, texts) for row in node.items]
    elif node is not None:
        parent.items[key] = _moved(node, folder, member, texts)


def _moved(node: Tree, folder: str, member: str, texts: bool) -> Tree:
    if isinstance(node, Mapping) and member in node.items:
        return Mapping(
            node.items | {member: _moved(node.items[member], folder, "", True)}, node.mark, node.marks
        )
    if isinstance(node, Scalar) and texts and node.value is not None:
        text = beside(folder, node.text)
        return Scalar(text, text, node.mark)
    return node


def _volume(row: Tree, folder: str) -> Tree:
    if isinstance(row, Scalar):
        source, colon, rest = row.text.partition(":")
        if not colon or not (source.startswith(".") or "/" in source):
            return row
        text = f"{beside(folder, source)}:{rest}"
        return Scalar(text, text, row.mark)
    if isinstance(row, Mapping) and (bind := row.items.get("type")) and isinstance(bind, Scalar):
        return _moved(row, folder, "source", False) if bind.text == "bind" else row
    return row
