"""Finds the files and folders that a script has added to its container outside its project."""

import base64
import json
import posixpath
from collections import defaultdict
from collections.abc import Collection, Iterable
from pathlib import PurePosixPath
from typing import Final

from docker.errors import NotFound

from capabilities.config.numbers import NUMBERS
from capabilities.rules.variables import parse_variables
from deployments.formats.selection.credentials import is_credential_path
from deployments.scripts.local_path import LOCAL_PATH_VARIABLE, decode_local_paths
from workers.docker.engine import Engine
from workers.docker.job_init.stray_files import MARKER, is_skipped_path
from workers.docker.podman import normalize_path_stat
from workers.docker.rules.documents import Container
from workers.executors.base import Cause, StrayPaths

ADDED: Final = 1
# Each costs two calls of the engine.
PLACES_MAX: Final = 200


def find_stray_paths(engine: Engine, document: Container, given: Collection[str]) -> StrayPaths:
    """Return what an ended container has added. The node has put the paths `given` there. Raises ExecutorError."""
    container = str(document["Id"])
    with engine.translate_errors("listing the container's changes", Cause.ENGINE_UNREACHABLE):
        if _fetch_link_target(engine, container, MARKER) is not None:
            return StrayPaths()
        changes = engine.fetch(f"/containers/{container}/changes", timeout_s=NUMBERS.docker_pull_timeout_s)
        variables = parse_variables((document.get("Config") or {}).get("Env") or ())
        foreign = [
            *given,
            *(mount["Destination"] for mount in document.get("Mounts") or ()),
            *decode_local_paths(variables.get(LOCAL_PATH_VARIABLE, "")),
        ]
        added = [change["Path"] for change in changes or () if change["Kind"] == ADDED]
        places, withheld = group_added_paths(added, foreign, variables.get("HOME", ""))
        # The engine would follow a link, perhaps to a credential.
        kept = (place for place in places[:PLACES_MAX] if _fetch_link_target(engine, container, place) == "")
        return StrayPaths(tuple(kept), tuple(withheld), has_more=len(places) > PLACES_MAX)


def group_added_paths(added: Iterable[str], foreign: Iterable[str], home: str) -> tuple[list[str], list[str]]:
    """Return the few paths that hold all new output and nothing `foreign`, and the paths in them that are no output."""
    barred = {PurePosixPath(posixpath.normpath(path)) for path in foreign}
    above_barred = {above for path in barred for above in path.parents}
    paths, withheld = set[PurePosixPath](), list[str]()
    for path in map(PurePosixPath, sorted(added)):  # a folder comes before its content
        if path.parent in barred or path in barred:
            barred.add(path)
        elif is_skipped_path(str(path), home) or any(
            map(is_credential_path, map(str, (path, *path.parents)))
        ):
            barred.add(path)
            withheld.append(str(path))
        elif path not in above_barred:
            paths.add(path)
    leaves = defaultdict[PurePosixPath, list[PurePosixPath]](list)
    for leaf in paths - {path.parent for path in paths}:
        leaves[next(top for top in (*leaf.parents[::-1], leaf) if top in paths)].append(leaf)
    return sorted(map(posixpath.commonpath, leaves.values())), withheld


def _fetch_link_target(engine: Engine, container: str, path: str) -> str | None:
    """Return where a link leads; empty for anything else, and None if the path does not exist."""
    try:
        response = engine.open_stream("HEAD", f"/containers/{container}/archive", params={"path": path})
    except NotFound:
        return None
    with response:
        facts = json.loads(base64.b64decode(response.headers["X-Docker-Container-Path-Stat"]))
    return normalize_path_stat(path, facts)["linkTarget"]
