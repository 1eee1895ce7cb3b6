"""The SDK's client for Podman, whose socket differs from Docker's in statuses, archives and a few options."""

import copy
import posixpath
import tarfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from http import HTTPStatus
from itertools import groupby
from pathlib import PurePosixPath
from typing import Any, Final

from docker import APIClient
from docker.errors import APIError

from deployments.formats.archives import BUFFER_BYTES, coalesce_chunks, open_chunk_stream
from workers.docker.rules.container import DOCKER_SHM_BYTES
from workers.docker.rules.documents import PathFacts

# Podman answers these with the status 500.
STATUSES: Final = {"is already in use": HTTPStatus.CONFLICT, "network not found": HTTPStatus.NOT_FOUND}


class PodmanClient(APIClient):
    """Behaves like the client of a Docker Engine in all that the executor relies on."""

    def create_container_from_config(
        self, config: Mapping[str, Any], name: str | None = None, platform: str | None = None
    ) -> Any:
        """Create a container.

        As in Docker, a capability that is both dropped and added counts as added, and /dev/shm has 64 MiB.
        """
        host = config.get("HostConfig") or {}
        dropped = [
            capability
            for capability in host.get("CapDrop") or ()
            if capability not in (host.get("CapAdd") or ())
        ]
        defaults = {} if host.get("IpcMode") else {"ShmSize": DOCKER_SHM_BYTES}
        document = {**config, "HostConfig": {**defaults, **host, "CapDrop": dropped}}
        try:
            return super().create_container_from_config(document, name, platform)  # type: ignore[no-untyped-call]
        except APIError as error:
            for phrase, status in STATUSES.items():
                if error.response is not None and phrase in str(error.explanation):
                    error.response.status_code = status
            raise

    def inspect_image(self, image: str) -> Any:
        """Return the document of an image. Only Podman's own API tells its HEALTHCHECK."""
        document = super().inspect_image(image)  # type: ignore[no-untyped-call]
        key = document["Id"].removeprefix("sha256:")
        libpod_response = self.get(f"{self.base_url}/v4.0.0/libpod/images/{key}/json", timeout=self.timeout)
        if libpod_response.ok and (check := libpod_response.json().get("Healthcheck")):
            document["Config"] = {**(document.get("Config") or {}), "Healthcheck": check}
        return document

    def remove_network(self, net_id: Any) -> None:
        """Remove a network unless it is in use. Podman checks that only if it gets the network's name."""
        super().remove_network(self.inspect_network(net_id)["Name"])

    def get_archive(self, container: Any, path: str, *args: Any, **options: Any) -> Any:
        """Return the archive of a path and its facts."""
        content, facts = super().get_archive(container, path, *args, **options)
        return content, normalize_path_stat(path, facts)

    def put_archive(self, container: Any, path: str, data: Any) -> bool:
        """Unpack an archive, also into the mounts below `path`.

        In a container that does not run, Podman looks only for the mount that holds `path` itself. It writes everything
        else into the container's own layer, where a mount hides it. So each mount gets its entries by itself.
        """
        mounts = [
            PurePosixPath(mount_point["Destination"])
            for mount_point in self.inspect_container(container)["Mounts"] or ()
        ]
        nested_mounts = [mount for mount in mounts if PurePosixPath(path) in mount.parents]
        if not nested_mounts:
            return super().put_archive(container, path, data)
        for folder, chunks in split_archive_by_mount(
            [data] if isinstance(data, bytes) else data, PurePosixPath(path), nested_mounts
        ):
            super().put_archive(container, str(folder), coalesce_chunks(chunks))
        return True


def normalize_path_stat(path: str, facts: PathFacts) -> PathFacts:
    """Return an engine's facts about a file as Docker tells them. Podman calls every file a link to itself."""
    target = str(facts.get("linkTarget") or "")
    return {**facts, "linkTarget": "" if posixpath.normpath(target) == posixpath.normpath(path) else target}


def split_archive_by_mount(
    archive: Iterable[bytes], top: PurePosixPath, mounts: Sequence[PurePosixPath]
) -> Iterator[tuple[PurePosixPath, Iterator[bytes]]]:
    """Cut an archive that belongs at `top` into archives that belong at `top` or at one of the mounts, in its order."""

    def resolve_path(name: str) -> PurePosixPath:
        return top / name.lstrip("/")

    def choose_folder(entry: tarfile.TarInfo) -> PurePosixPath:
        path = resolve_path(entry.name)
        holding = [mount for mount in mounts if mount in path.parents or (mount == path and entry.isdir())]
        return max(holding, key=lambda mount: len(mount.parts), default=top)

    def repack(
        tar: tarfile.TarFile, folder: PurePosixPath, entries: Iterable[tarfile.TarInfo]
    ) -> Iterator[bytes]:
        for entry in entries:
            moved = copy.copy(entry)
            moved.name = posixpath.relpath(resolve_path(entry.name), folder)
            if entry.islnk():
                moved.linkname = posixpath.relpath(resolve_path(entry.linkname), folder)
            moved.pax_headers = {
                key: value for key, value in entry.pax_headers.items() if key not in ("path", "linkpath")
            }
            yield moved.tobuf(tarfile.PAX_FORMAT)
            if entry.isreg() and (file := tar.extractfile(entry)):
                while data := file.read(BUFFER_BYTES):
                    yield data
                yield bytes(-entry.size % tarfile.BLOCKSIZE)
        yield bytes(2 * tarfile.BLOCKSIZE)

    with tarfile.open(fileobj=open_chunk_stream(archive), mode="r|") as tar:
        for folder, entries in groupby(tar, choose_folder):
            yield folder, repack(tar, folder, entries)
