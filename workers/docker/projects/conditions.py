"""Decides which jobs get a project folder, instead of a copy of their upload inside the container."""

import os
import stat
from contextlib import closing
from functools import cache
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import Final

import psutil
from docker.errors import APIError

from deployments.formats.archives import iter_archive_entries, open_chunk_stream
from deployments.formats.entries import BundleEntry
from workers.docker.archive import open_container_archive
from workers.docker.engine import Engine
from workers.docker.rules.container import GO_FOLDER, build_container_labels
from workers.docker.rules.documents import NewContainer
from workers.docker.starting.preflight import stat_container_path
from workers.docker.starting.volumes import create_temporary_container
from workers.executors.order import ExecutionRequest
from workers.images.platforms import choose_image_platform, inspect_image_for_platform

# These have owners, tell upper from lower case, and move the ctime also for a write through mapped memory.
FILE_SYSTEMS: Final = frozenset({"ext4", "xfs", "btrfs", "zfs", "f2fs"})
REMEMBERED_IMAGES_MAX: Final = 256
# By the image's id and platform, and the path. Reading an image takes a container.
_known_free_paths: dict[tuple[str, str | None, str], bool] = {}


def can_mount_project(engine: Engine, request: ExecutionRequest, path: str, folder: Path) -> bool:
    """Say whether a mount from inside `folder` at `path` gives the job the same files as a copy would."""
    workload, top = request.workload, PurePosixPath(path)
    mounted = [
        *(mount.destination for mount in request.mounts),
        *(str(folder).partition(":")[0] for folder in workload.tmpfs),
    ]
    inline_paths = [PurePosixPath(file.path) for file in workload.files if file.is_inline]
    return (
        not (workload.keep_container or workload.read_only or workload.hooks_before_start)
        and not any(map(top.is_relative_to, mounted))
        # These would be written before the upload, which replaces them.
        and not any(inline_path.is_relative_to(top) for inline_path in inline_paths)
        and _shares_files_with_site(engine)
        and _has_reliable_file_system(folder)
        and _is_free_in_image(engine, request, path)
    )


def can_site_enter(engine: Engine, top: BundleEntry) -> bool:
    """Say whether the site can look into the uploaded folder once that belongs to the container's user."""
    is_public = top.mode & stat.S_IROTH and top.mode & stat.S_IXOTH
    return bool(is_public) or os.geteuid() == 0 or engine.traits.rootless


def _shares_files_with_site(engine: Engine) -> bool:
    """Say whether the engine runs on this kernel, and unpacks into a mounted folder without relabelling all of it."""
    engine.client()
    traits = engine.traits
    return (
        engine.is_local and (traits.rootless or not engine.is_apart) and not (traits.podman or traits.selinux)
    )


@cache
def _has_reliable_file_system(folder: Path) -> bool:
    above = (
        disk for disk in psutil.disk_partitions(all=True) if folder.resolve().is_relative_to(disk.mountpoint)
    )
    disk = max(reversed(list(above)), key=lambda disk: len(disk.mountpoint), default=None)
    return disk is not None and disk.fstype in FILE_SYSTEMS and "noexec" not in disk.opts.split(",")


def _is_free_in_image(engine: Engine, request: ExecutionRequest, path: str) -> bool:
    """Say whether a mount at the path hides nothing of the image."""
    platform = choose_image_platform(engine, request.workload)
    with engine.translate_errors("reading the image"):
        try:
            name = request.image_id or request.workload.image
            image_id = request.image.image_id or inspect_image_for_platform(engine, name, platform)["Id"]
            if (is_free := _known_free_paths.get((image_id, platform, path))) is None:
                probe: NewContainer = {
                    "Image": image_id,
                    "Cmd": ["-"],
                    "HostConfig": {"NetworkMode": "none"},
                    "Labels": build_container_labels(request),
                }
                with create_temporary_container(engine, probe, platform) as container:
                    is_free = _is_absent_or_empty(engine, container, path)
        except APIError:  # the start gets the image, or says what is wrong
            return False
    if len(_known_free_paths) >= REMEMBERED_IMAGES_MAX:
        _known_free_paths.clear()
    _known_free_paths[image_id, platform, path] = is_free
    return is_free


def _is_absent_or_empty(engine: Engine, container: str, path: str) -> bool:
    if (facts := stat_container_path(engine, container, path)) is None:
        return True
    if facts["linkTarget"] or not facts["mode"] & GO_FOLDER:
        return False
    _, chunks = open_container_archive(engine, {"Id": container}, path)
    with closing(chunks), open_chunk_stream(chunks) as archive:
        return len(list(islice(iter_archive_entries(archive), 2))) == 1
