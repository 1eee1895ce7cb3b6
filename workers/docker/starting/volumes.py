"""The volumes that an image declares, and the first content of new volumes.

The node mounts a folder of its own wherever the engine would make an anonymous volume, which would go with its
container. Files travel through the engine, which may give them any owner even if the site may not.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import cache
from pathlib import Path

from docker.errors import NotFound

from deployments.formats.paths import normalize_from_root
from node.workers.progress import ByteProgress
from node.workers.stopping import raise_if_stopping
from workers.docker.engine import Engine
from workers.docker.rules.container import FOLDER, GO_FOLDER, HELPER_EXECUTOR
from workers.docker.rules.documents import Container, Image, NewContainer, NewMount
from workers.docker.rules.mounts import list_engine_volumes
from workers.docker.starting.initial_files import open_container_view
from workers.executors.base import EXECUTOR, LABEL, ExecutorError, VolumeRescueError
from workers.executors.order import (
    VOLUME_SEED_PATH,
    ArchiveFactory,
    ExecutionRequest,
    Mount,
    UnnamedVolumeFactory,
)
from workers.images.platforms import find_container_platform
from workers.volumes.folders import is_reserved_mount_path, lock_new_volumes


def list_declared_volumes(engine: Engine, request: ExecutionRequest, image: Image) -> list[str]:
    """Return the paths that the image or the ensemble declares as volumes, and at which nothing else is mounted."""
    declared_paths = [
        *((image.get("Config") or {}).get("Volumes") or ()),
        *(request.workload.unnamed_volumes),
    ]
    in_memory = [str(folder).partition(":")[0] for folder in request.workload.tmpfs]
    taken = {
        normalize_from_root(path) for path in (*in_memory, *(mount.destination for mount in request.mounts))
    }
    return _filter_mountable(engine, {normalize_from_root(str(path)) for path in declared_paths} - taken)


def _filter_mountable(engine: Engine, paths: Iterable[str]) -> list[str]:
    """Return the paths at which the node can mount its folders. An engine on another machine does not see them."""
    return sorted(
        path for path in paths if engine.is_local and path != "/" and not is_reserved_mount_path(path)
    )


def populate_volumes(engine: Engine, container: Container, request: ExecutionRequest) -> None:
    """Give the new volumes of an inspected container their first files, and bring the others up to date.

    A new volume gets its bundle, or else what the image and the copied uploads have at its place. The container itself
    cannot serve: its mounts hide the image's files, may be read-only, and one may lie inside another.
    """
    with engine.translate_errors("filling a volume"), ExitStack() as stack:
        bare = cache(lambda: stack.enter_context(_create_unstarted_clone(engine, container)))
        progress = ByteProgress("filling its volumes", request.progress)

        def unpack(folder: Path, archive: ArchiveFactory) -> None:
            bind: NewMount = {"Type": "bind", "Source": str(folder), "Target": VOLUME_SEED_PATH}
            with _create_unstarted_clone(engine, container, bind) as writer:
                chunks = archive(open_container_view(engine, bare()))
                engine.client().put_archive(writer, "/", progress.count(chunks))

        with lock_new_volumes(request.mounts, request.cancelled) as new:
            beginnings = dict(request.beginnings)
            for folder in new & beginnings.keys():
                unpack(folder, beginnings[folder])
            for mount in request.mounts:
                if mount.source in new - beginnings.keys() and not (mount.nocopy or mount.subpath):
                    _copy(engine, container, bare(), mount)
                if mount.source in new and (uploaded := request.find_uploaded_files(mount)):
                    unpack(mount.source, uploaded)
        for merge in request.merges:
            merge(open_container_view(engine, bare()).user)


def rescue_anonymous_volumes(
    engine: Engine, container: Container, unnamed: UnnamedVolumeFactory, alive: Callable[[], None]
) -> None:
    """Copy the engine's anonymous volumes of an ended container, which release 0.2 has started, into the node's.

    If that is impossible, the container goes and the engine's volumes stay. VolumeRescueError names them.
    """
    names = {str(volume["Destination"]): str(volume["Name"]) for volume in list_engine_volumes(container)}
    paths = _filter_mountable(engine, names)
    if not paths:
        return
    try:
        with engine.translate_errors("copying its volumes"):
            for mount in unnamed(paths):
                _copy(engine, container, str(container["Id"]), mount, alive)
    except (ExecutorError, OSError) as error:
        with engine.translate_errors("removing the container"):
            engine.client().remove_container(container["Id"], force=True)
        left = ", ".join(f"{names[path]} ({path})" for path in paths)
        raise VolumeRescueError(
            f"{error}; the files stay in the container engine's volumes {left}"
        ) from error


def _copy(
    engine: Engine,
    container: Container,
    source: str,
    mount: Mount,
    alive: Callable[[], None] = lambda: None,
) -> None:
    """Copy the folder that the container `source` has at the mount's place into its volume, with owners and rights."""
    client = engine.client()
    try:
        content, facts = client.get_archive(source, mount.destination)
        if target := facts.get("linkTarget"):
            _drain(content)
            content, facts = client.get_archive(source, target)
    except NotFound:
        return  # there is nothing at that place
    if not facts["mode"] & GO_FOLDER:
        _drain(content)
        return

    def chunks() -> Iterator[bytes]:
        for chunk in content:
            raise_if_stopping()
            alive()
            yield chunk

    # The archive's first entry is the folder itself, so the volume gets its owner and rights, too.
    bind: NewMount = {"Type": "bind", "Source": str(mount.source), "Target": f"/{FOLDER}/{facts['name']}"}
    with _create_unstarted_clone(engine, container, bind) as writer, closing(content):
        client.put_archive(writer, f"/{FOLDER}", chunks())


def _drain(content: Iterable[bytes]) -> None:
    """Read an archive to its end: until then the engine answers nothing else about its container."""
    for _ in content:
        continue


def _create_unstarted_clone(
    engine: Engine, like: Container, *mounts: NewMount
) -> AbstractContextManager[str]:
    """Give a container of the same image that never starts."""
    document: NewContainer = {
        "Image": like["Image"],
        "Cmd": ["-"],
        "HostConfig": {"Mounts": list(mounts), "NetworkMode": "none"},
        "Labels": like["Config"].get("Labels") or {},
        "User": like["Config"].get("User") or "",
    }
    return create_temporary_container(engine, document, find_container_platform(like))


@contextmanager
def create_temporary_container(
    engine: Engine, document: NewContainer, platform: str | None = None
) -> Iterator[str]:
    """Give a container that is no execution and never starts. If the worker is killed, it goes with the deployment."""
    client, source_labels = engine.client(), document["Labels"]
    labels = {key: source_labels[key] for key in (f"{LABEL}.node", f"{LABEL}.deployment")} | {
        EXECUTOR: HELPER_EXECUTOR
    }
    container_id = str(
        client.create_container_from_config({**document, "Labels": labels}, None, platform)["Id"]  # type: ignore[no-untyped-call]
    )
    try:
        yield container_id
    finally:
        with suppress(NotFound):
            client.remove_container(container_id, v=True, force=True)
