"""Carries the files of a kept container into a new one of the same image, which has other GPUs, ports or secrets.

The new container's own layer becomes what the old one's was. A commit would be quicker. But its image would hold the
secrets of the environment, add a layer each time, and keep deleted files where no disk limit counts them.
"""

import posixpath
import re
import tarfile
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, suppress
from typing import Final

from docker.errors import APIError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from deployments.formats.archives import (
    BUFFER_BYTES,
    END,
    InvalidArchiveError,
    TarEntry,
    coalesce_chunks,
    open_chunk_stream,
    select_archive_entries,
)
from node.machines.rules.quantities import format_byte_size
from node.workers.progress import ByteProgress
from workers.docker.engine import Engine
from workers.docker.rules.documents import Container
from workers.docker.rules.mounts import list_engine_volumes
from workers.docker.starting import initial_files
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest

# Kinds in the engine's list of changes.
ADDED, DELETED = 1, 2
PROGRESS_TEXT: Final = "copying the files of its earlier container"
# The engine's list has replacement characters in a name that is not UTF-8. Engines differ in their number.
UNDECODED: Final = re.compile("\ufffd+")


class ContainerFileCopier:
    """Copies from an inspected container that has ended into one that was never started. The first stays as it is."""

    def __init__(self, engine: Engine, request: ExecutionRequest, source: Container, target: str) -> None:
        self._engine, self._request, self._source, self._target = engine, request, source, target
        self._copied_bytes = 0
        self._progress = ByteProgress(PROGRESS_TEXT, request.progress)

    def run(self) -> None:
        """Copy everything. After an ExecutorError the target is incomplete, and must not start."""
        self._request.progress(PROGRESS_TEXT)
        try:
            self._copy()
        except ExecutorError as error:
            if error.cause is not Cause.START_FAILED:
                raise
            detail = f"{error.detail}; they stay in the container {self._source['Name'].lstrip('/')}"
            hint = f"{DMS} deploy --replace starts without them"
            raise error.with_detail(f"{detail}, and {hint}") from error

    def _copy(self) -> None:
        with self._engine.translate_errors(PROGRESS_TEXT):
            client = self._engine.client()
            for mount in list_engine_volumes(self._source):
                content, _ = client.get_archive(self._source["Id"], f"{mount['Destination']}/.")
                with closing(content):
                    client.put_archive(
                        self._target, mount["Destination"], self._iter_until_cancelled(content)
                    )
            if self._request.workload.read_only:
                initial_files.put_secrets(self._engine, self._request, self._target)
            else:
                self._copy_layer()

    def _copy_layer(self) -> None:
        client, changes = self._engine.client(), self._fetch_changes(self._source["Id"])
        deleted = {path for path, kind in changes.items() if kind == DELETED}
        topmost = [path for path in deleted if posixpath.dirname(path) not in deleted]
        for path in topmost:
            self._delete(path)
        client.put_archive(self._target, "/", END)  # the engine makes the mount points for any archive
        target_changes = self._fetch_changes(self._target)
        if undeleted := [path for path in topmost if target_changes.get(path) != DELETED]:
            raise ExecutorError(
                Cause.START_FAILED, f"{PROGRESS_TEXT}: the engine does not delete {undeleted[0]!r}"
            )
        initial_files.put_secrets(self._engine, self._request, self._target)
        # Mount points and secrets stay as they are now. The engine's list has their paths with links resolved.
        written = self._fetch_changes(self._target)
        excluded = {
            path for path, kind in written.items() if kind == ADDED or kind != target_changes.get(path)
        }
        excluded -= {posixpath.dirname(path) for path in written}
        excluded |= {mount["Destination"] for mount in self._source.get("Mounts") or ()}
        # Podman lists a folder as deleted that was made again. The export has what exists.
        with closing(archive := self._export_paths(changes.keys() - excluded)):
            client.put_archive(self._target, "/", archive)

    def _fetch_changes(self, container: str) -> dict[str, int]:
        """Return the kind of change for each path at which a container differs from its image."""
        changes = self._engine.fetch(
            f"/containers/{container}/changes", timeout_s=NUMBERS.docker_pull_timeout_s
        )
        return {change["Path"]: change["Kind"] for change in changes or ()}

    def _delete(self, path: str) -> None:
        """Delete a file or a folder of the target, in which no program can run yet.

        The engine has no call for that. It does remove what is in the way of a hard link, and then fails to link the
        path to itself.
        """
        self._require_not_cancelled()
        link = tarfile.TarInfo(path.lstrip("/"))
        link.type, link.linkname = tarfile.LNKTYPE, link.name
        with suppress(APIError):
            self._engine.client().put_archive(self._target, "/", link.tobuf(tarfile.PAX_FORMAT) + END)

    def _export_paths(self, paths: set[str]) -> Generator[bytes]:
        """Yield an archive of these paths. Only an export leaves the volumes out and keeps all hard links."""
        paths = {UNDECODED.sub("\ufffd", path) for path in paths}

        def is_wanted(item: TarEntry) -> bool:
            name = UNDECODED.sub("\ufffd", item.name.decode(errors="replace"))
            if wanted := posixpath.normpath(f"/{name}") in paths:
                self._count_against_disk_limit(item.size)
            return wanted

        path, timeout_s = f"/containers/{self._source['Id']}/export", NUMBERS.docker_pull_timeout_s
        with self._engine.open_stream("GET", path, params={}, read_timeout_s=timeout_s) as export:
            try:
                yield from coalesce_chunks(
                    select_archive_entries(
                        open_chunk_stream(self._iter_until_cancelled(export.iter_content(BUFFER_BYTES))),
                        is_wanted,
                    )
                )
            except InvalidArchiveError as error:
                raise ExecutorError(Cause.START_FAILED, f"{PROGRESS_TEXT}: {error}", transient=True) from None

    def _count_against_disk_limit(self, size: int) -> None:
        """Refuse more than the allocation's disk. An archive has no holes, so a sparse file could fill the machine."""
        self._copied_bytes += size
        if self._copied_bytes > (
            limit_bytes := max(self._request.disk_bytes, self._request.disk_limit_bytes)
        ):
            detail = f"{PROGRESS_TEXT}: they have more than its disk of {format_byte_size(limit_bytes)}"
            raise ExecutorError(Cause.START_FAILED, detail)

    def _iter_until_cancelled(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in self._progress.count(chunks):
            self._require_not_cancelled()
            yield chunk

    def _require_not_cancelled(self) -> None:
        if self._request.cancelled():
            raise ExecutorError(Cause.STOPPED, "cancelled before the start")
