"""Reads files and folders of a container, running or not."""

import base64
import json
import posixpath
from collections.abc import Callable, Generator

from docker.errors import NotFound

from workers.caches.folders import create_cache_folder
from workers.docker.engine import Engine
from workers.docker.host_files import HostPath
from workers.docker.podman import normalize_path_stat
from workers.docker.rules.documents import Container
from workers.docker.starting.job_cache import find_cache_folder
from workers.docker.starting.volumes import hold_subpath_mounts
from workers.executors.base import AbsentPathError, Cause, ExecutorError

CHUNK_BYTES = 2 << 20


def open_container_archive(
    engine: Engine, document: Container, path: str, is_skipped: Callable[[bytes], bool] = lambda below: False
) -> tuple[str, Generator[bytes]]:
    """Return the absolute path, and a tar archive with this file or folder; see `workers.executors.base.Executor`.

    The archive may leave out the paths below it for which `is_skipped` is true.
    """
    folder = str((document.get("Config") or {}).get("WorkingDir") or "/")
    absolute_path = posixpath.normpath(posixpath.join("/", folder, path))
    on_host = HostPath.find(engine, document, absolute_path)
    if on_host and (packed := on_host.open_archive(posixpath.basename(absolute_path), is_skipped)):
        return absolute_path, packed
    if cache := find_cache_folder(document):
        create_cache_folder(cache)  # the engine mounts it also into a kept container, which has outlived it
    chunks = _stream_archive(engine, document, absolute_path, absolute_path)
    if link_target := next(chunks).decode():  # the link alone would arrive without its content
        chunks.close()
        chunks = _stream_archive(
            engine, document, link_target, f"{absolute_path}: it is a link to {link_target!r}"
        )
        next(chunks)
    return absolute_path, chunks


def _stream_archive(engine: Engine, document: Container, path: str, display_name: str) -> Generator[bytes]:
    """Yield the path at which a link ends, which is empty for anything else, and then the archive.

    The engine answers nothing else about the container until the archive is read or this generator is closed.
    """
    if path == "/":
        raise ExecutorError(Cause.GONE, "the whole container is no result: name a folder in it")
    with (
        engine.translate_errors(f"reading {path}", Cause.ENGINE_UNREACHABLE),
        hold_subpath_mounts(engine, document, Cause.GONE),
    ):
        try:
            response = engine.open_stream(
                "GET",
                f"/containers/{document['Id']}/archive",
                params={"path": path},
                headers={"Accept-Encoding": "identity"},
            )
        except NotFound:
            raise AbsentPathError(display_name) from None
        with response:
            path_stat = json.loads(base64.b64decode(response.headers["X-Docker-Container-Path-Stat"]))
            yield normalize_path_stat(path, path_stat)["linkTarget"].encode()
            yield from response.iter_content(CHUNK_BYTES)
