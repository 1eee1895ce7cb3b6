"""Gives the container of a job its person's cache."""

import os
import posixpath
import tarfile
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from docker.errors import APIError

from capabilities.rules.variables import parse_variables
from deployments.formats.archives import END
from workers.caches.folders import create_cache_folder
from workers.caches.rules import CACHE_PATH, MODEL_FOLDERS, list_cache_variables
from workers.docker.engine import Engine
from workers.docker.rules.container import resolve_command_line, resolve_user_ids
from workers.docker.rules.documents import Container, NewContainer, NewMount, PathFacts
from workers.docker.starting.initial_files import read_container_file
from workers.docker.starting.preflight import NAMES_MAX_BYTES, stat_container_path
from workers.docker.starting.volumes import create_temporary_container
from workers.executors.order import ExecutionRequest
from workers.images.platforms import choose_image_platform, inspect_image_for_platform

ACCOUNTS_FILE: Final = "/etc/passwd"
REMEMBERED_USERS_MAX: Final = 256


@dataclass(frozen=True, slots=True)
class ImageUser:
    """A user in an image. `model_folders` are the folders of their home in which the image has brought models."""

    uid: int
    home: str
    model_folders: tuple[str, ...]


# By the image's id and platform, the user and the variable HOME. Reading an image takes a container.
_known_users: dict[tuple[str, str | None, str, str], ImageUser] = {}


def add_cache(engine: Engine, document: NewContainer, request: ExecutionRequest, cache: Path) -> NewContainer:
    """Return the document of a container that has the folder of its user as its cache, and create that folder."""
    platform = choose_image_platform(engine, request.workload)
    image = inspect_image_for_platform(engine, document["Image"], platform)
    config = image.get("Config") or {}
    environment = [*(config.get("Env") or ()), *document["Env"]]
    home = parse_variables(environment).get("HOME", "")
    name = request.workload.user or config.get("User") or "0"
    key = (image["Id"], platform, name, home)
    if (user := _known_users.get(key)) is None:
        probe: NewContainer = {
            "Image": document["Image"],
            "Cmd": ["-"],
            "HostConfig": {"NetworkMode": "none"},
            "Labels": document["Labels"],
        }
        with create_temporary_container(engine, probe, platform) as container:
            user = _read_user(engine, container, name, home)
        if len(_known_users) >= REMEMBERED_USERS_MAX:
            _known_users.clear()
        _known_users[key] = user
    folder = cache.with_name(str(user.uid))
    create_cache_folder(folder)
    mount: NewMount = {"Type": "bind", "Source": str(folder), "Target": str(CACHE_PATH), "ReadOnly": False}
    own_places = [
        *(volume.destination for volume in request.mounts),
        *(place for place, _ in request.copies if not PurePosixPath(user.home).is_relative_to(place)),
        *user.model_folders,
    ]
    command = resolve_command_line(request.workload, config)
    return document | {
        "Env": [*document["Env"], *list_cache_variables(environment, command, own_places, user.home)],
        "HostConfig": document["HostConfig"] | {"Mounts": [*document["HostConfig"]["Mounts"], mount]},
    }


def _read_user(engine: Engine, container: str, name: str, home: str) -> ImageUser:
    passwd = ""
    if (facts := _find_path(engine, container, ACCOUNTS_FILE)) and facts["size"] <= NAMES_MAX_BYTES:
        passwd = b"".join(read_container_file(engine, container, ACCOUNTS_FILE) or ()).decode(
            errors="replace"
        )
    uid, _ = resolve_user_ids(name, passwd)
    accounts = (line.split(":") for line in passwd.splitlines())
    home = home or next((fields[5] for fields in accounts if len(fields) > 5 and fields[2] == str(uid)), "/")
    folders = (posixpath.join("/", home, folder) for folder in MODEL_FOLDERS)
    return ImageUser(uid, home, tuple(folder for folder in folders if _find_path(engine, container, folder)))


def _find_path(engine: Engine, container: str, path: str) -> PathFacts | None:
    try:
        return stat_container_path(engine, container, path)
    except APIError:  # as when a home is /dev/null
        return None


def find_cache_folder(container: Container | NewContainer) -> Path | None:
    """Return the node's folder that a container has as its cache, or None."""
    host = container.get("HostConfig") or {}
    sources = [mount["Source"] for mount in host.get("Mounts") or () if mount["Target"] == str(CACHE_PATH)]
    binds = (bind.split(":") for bind in host.get("Binds") or ())
    sources += [bind[0] for bind in binds if bind[1:2] == [str(CACHE_PATH)]]
    return Path(sources[0]) if sources else None


def needs_container_label(folder: Path) -> bool:
    """Say whether a cache lacks SELinux's label for containers. New files inherit it, and relabelling visits all."""
    try:
        return not os.getxattr(folder, "security.selinux").rstrip(b"\0").endswith(b":container_file_t:s0")
    except OSError:
        return True


def create_pip_folder(engine: Engine, container: str, folder: Path) -> None:
    """Give root a folder for pip, which ignores a cache of another owner. Only the engine can do that for a site."""
    if folder.name != "0" or folder.stat().st_uid == 0 or os.path.lexists(folder / "pip"):
        return
    entry = tarfile.TarInfo("pip")
    entry.type, entry.mode = tarfile.DIRTYPE, 0o755
    with engine.translate_errors("preparing the cache"), suppress(APIError):  # pip also works without it
        engine.client().put_archive(container, str(CACHE_PATH), entry.tobuf() + END)
