"""Gives the container of a job its person's cache."""

from __future__ import annotations

from pathlib import Path

from workers.executors.docker.rules.container import resolve_command_line
from workers.executors.docker.rules.documents import Config, NewContainer, NewMount
from workers.executors.order import ExecutionRequest
from workers.storage.cache.folders import create_cache_folder
from workers.storage.cache.rules import CACHE_PATH, list_cache_variables, name_user_folder


def prepare_cache_folder(cache: Path, request: ExecutionRequest, image: Config) -> Path:
    """Create and return the folder for the container's user, whom the image chooses unless the workload does."""
    user = request.workload.user or image.get("User") or ""
    folder = cache.with_name(name_user_folder(user, request.image_id or request.workload.image))
    create_cache_folder(folder)
    return folder


def add_cache(document: NewContainer, request: ExecutionRequest, image: Config, folder: Path) -> NewContainer:
    """Return the document of a container that has this folder as its cache."""
    mount: NewMount = {"Type": "bind", "Source": str(folder), "Target": str(CACHE_PATH), "ReadOnly": False}
    variables = list_cache_variables(
        [*(image.get("Env") or ()), *document["Env"]],
        resolve_command_line(request.workload, image),
        [*(mount.destination for mount in request.mounts), *(place for place, _ in request.copies)],
    )
    return document | {
        "Env": [*document["Env"], *variables],
        "HostConfig": document["HostConfig"] | {"Mounts": [*document["HostConfig"]["Mounts"], mount]},
    }
