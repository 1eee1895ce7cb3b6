"""Puts the digests of the folders from which images are built into the text of an ensemble."""

import json
import posixpath
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml

from capabilities.rules.refusal import Refusal
from deployments.ensemble.problems import ProblemReport, SourcePosition
from deployments.ensemble.text.loader import load_yaml_tree
from deployments.ensemble.text.placeholders import UNPACKED
from deployments.ensemble.text.tree import Mapping, Scalar, Tree
from deployments.ensemble.workload.build import BUILD, CONTEXT, DOCKERFILE
from deployments.formats.entries import FILE, FOLDER, is_digest
from deployments.formats.repository import is_repository_address
from dmsweb.client.uploads.uploads import Uploads

# Returns the digest of a folder with a Dockerfile at this path in it, or else with this text; empty if there is no
# such folder.
ContextPacker = Callable[[str, str, str], str]


def make_context_packer(uploads: Uploads) -> ContextPacker:
    """Return a function that packs folders. It raises Refusal if one has no Dockerfile."""

    def pack(folder: str, dockerfile: str, inline: str) -> str:
        if uploads.detect_kind(folder) != FOLDER:
            return ""
        place = posixpath.join(folder, dockerfile)
        if dockerfile and not is_repository_address(folder) and uploads.detect_kind(place) != FILE:
            hint = "write its path in the folder: `build: {context: .., dockerfile: ..}`"
            raise Refusal("no_dockerfile", f"there is no file {place}", hint=hint)
        return uploads.pack_build_context(folder, dockerfile, inline=inline)

    return pack


def make_context_checker(top: Path) -> ContextPacker:
    """Return a function that only looks whether the folders exist, as seen from the folder of the ensemble."""

    def check_exists(folder: str, dockerfile: str, inline: str) -> str:
        return UNPACKED if is_repository_address(folder) or (top / folder / dockerfile).exists() else ""

    return check_exists


def substitute_context_digests(text: str, pack: ContextPacker) -> str:
    """Return the ensemble with a digest in place of each folder in `build`. Lines and comments stay."""
    if BUILD not in text:
        return text
    folders = {
        node.mark: (node.text, dockerfile, inline)
        for node, dockerfile, inline in _iter_build_contexts(load_yaml_tree(text, ProblemReport()))
    }
    pieces: list[str] = []
    position = 0
    for event in yaml.parse(text, Loader=yaml.CSafeLoader) if folders else ():
        start: Any = event.start_mark
        end: Any = event.end_mark
        context = folders.get(SourcePosition(start.line + 1, start.column + 1))
        if context and isinstance(event, yaml.ScalarEvent) and (digest := pack(*context)):
            pieces += [text[position : start.index], json.dumps(digest)]
            position = end.index
    return "".join(pieces) + text[position:]


def _iter_build_contexts(root: Tree | None) -> Iterator[tuple[Scalar, str, str]]:
    """Yield the places of the folders, each with the path or else the text of its Dockerfile."""
    allocations = _find_field(root, "allocations")
    for allocation in allocations.items.values() if isinstance(allocations, Mapping) else ():
        execution = _find_field(allocation, "execution")
        build = _find_field(execution, BUILD) or _find_field(_find_field(execution, "params"), BUILD)
        context = _find_field(build, CONTEXT) if isinstance(build, Mapping) else build
        if isinstance(context, Scalar) and context.value is not None and not is_digest(context.text):
            path = _find_field(build, "dockerfile")
            inline = _find_field(build, "dockerfile_inline")
            if inline:
                yield context, "", inline.text if isinstance(inline, Scalar) else ""
            else:
                yield context, path.text if isinstance(path, Scalar) else DOCKERFILE, ""


def _find_field(node: Tree | None, key: str) -> Tree | None:
    return node.items.get(key) if isinstance(node, Mapping) else None
