"""A container's volumes: those that its image declares, their first content, and safe mounts of subfolders.

The node mounts a folder of its own wherever the engine would make an anonymous volume, which would go with its
container. Files travel through the engine, which may give them any owner even if the site may not.

A subfolder must lie inside its volume. A check of the path before the start would not do, because a running workload
may swap a folder for a link after it. So the check looks at the finished mount. The engine mounts one of its volumes
for its first user, and gives the same mount to all who come while that one lasts:

1. A link leads the engine's volume to the folder.
2. A holder starts with the engine's volume and the whole volume. It confirms that the one lies inside the other.
3. The link is removed, so the engine cannot mount anything for that volume again.
4. The container starts, or its files are read. Then the holder ends.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Final

from django.conf import settings
from docker.errors import APIError, NotFound

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock
from deployments.formats.paths import normalize_from_root
from node.workers.progress import ByteProgress
from node.workers.stopping import raise_if_stopping
from workers.docker.engine import Engine
from workers.docker.hijack import open_hijacked_stream
from workers.docker.rules.confinement import UNCONFINED
from workers.docker.rules.container import (
    FOLDER,
    GO_FOLDER,
    HELPER_EXECUTOR,
    SUBPATH,
    Subpath,
    list_engine_volumes,
    list_subpaths,
)
from workers.docker.rules.documents import Container, Image, NewContainer, NewMount
from workers.docker.starting.initial_files import open_container_view
from workers.docker.streams import iter_frames
from workers.docker.terminal import iter_socket_chunks
from workers.executors.base import EXECUTOR, LABEL, Cause, ExecutorError, VolumeRescueError
from workers.executors.order import (
    VOLUME_SEED_PATH,
    ArchiveFactory,
    ExecutionRequest,
    Mount,
    UnnamedVolumeFactory,
)
from workers.images import base
from workers.images.platforms import find_container_platform
from workers.volumes.folders import is_reserved_mount_path, lock_new_volumes

HELD: Final = b"held"
# It prints the number of the first folder that fails. It ends with its input, and so with a worker that is killed.
HOLDER: Final = """
n=0
for path; do
    cd -P "/whole/$n/$path" 2>/dev/null && [ . -ef "/part/$n" ] || { echo $n; exit; }
    case "$(readlink /proc/self/cwd)/" in "/whole/$n/"*) ;; *) echo $n; exit ;; esac
    n=$((n + 1))
done
echo held
read -r end
"""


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


@contextmanager
def hold_subpath_mounts(
    engine: Engine, container: Container, cause: Cause = Cause.START_FAILED
) -> Iterator[None]:
    """Keep the subpaths of an inspected container mounted. ExecutorError names one that is no folder of its volume."""
    with ExitStack() as stack:
        if subpaths := list_subpaths(container):
            for subpath in subpaths:
                _require_folder(subpath, cause)
            with engine.translate_errors("mounting a folder of a volume", cause), _link_subpaths(subpaths):
                holder_output = _start_holder(engine, _build_holder_document(container, subpaths), stack)
            if holder_output != HELD:
                raise _build_subpath_error(
                    subpaths[int(holder_output) if holder_output.isdigit() else 0],
                    "is no folder in it",
                    cause,
                )
        yield


class SubpathVolumeCleaner:
    """Removes the engine's volumes of a node's subpaths that no container has any more. Their files stay.

    The file `mark` spares a node that never had a subpath the question.
    """

    def __init__(self, engine: Engine, node_did: str, mark: Path) -> None:
        self._engine, self._node_did, self._mark = engine, node_did, mark

    def record_mounts(self, mounts: Iterable[Mount]) -> None:
        """Hear of the mounts of a container that is about to be created."""
        if any(mount.subpath for mount in mounts):
            self._mark.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._mark.touch()

    def remove_unused(self) -> None:
        """Remove them. What fails now goes with the next container."""
        if not self._mark.exists():
            return
        with suppress(ExecutorError), self._engine.translate_errors("removing the mounts of subpaths"):
            client = self._engine.client()
            unused = {"dangling": True, "label": [f"{LABEL}.node={self._node_did}", SUBPATH]}
            for volume in client.volumes(filters=unused)["Volumes"] or ():
                with suppress(APIError):
                    client.remove_volume(volume["Name"])


def _require_folder(subpath: Subpath, cause: Cause) -> None:
    """Name the usual faults. The holder decides, because the site may not be allowed to look."""
    try:
        resolved = (subpath.volume / subpath.path).resolve(strict=True)
    except PermissionError:
        return
    except OSError, RuntimeError:
        raise _build_subpath_error(
            subpath, "does not exist; let a service on which this one depends make it", cause
        ) from None
    if not resolved.is_relative_to(subpath.volume.resolve()):
        raise _build_subpath_error(subpath, "leads out of it by a link", cause)
    if not resolved.is_dir():
        raise _build_subpath_error(subpath, "is no folder; mount the folder above it", cause)


def _build_subpath_error(subpath: Subpath, reason: str, cause: Cause) -> ExecutorError:
    return ExecutorError(cause, f"the subpath {subpath.path!r} of the volume {subpath.volume.name} {reason}")


@contextmanager
def _link_subpaths(subpaths: Sequence[Subpath]) -> Iterator[None]:
    with hold_file_lock(subpaths[0].link.with_name(".subpaths.lock")):
        try:
            for subpath in subpaths:
                subpath.link.unlink(missing_ok=True)
                subpath.link.symlink_to(f"{subpath.volume.name}/{subpath.path}")
            yield
        finally:
            for subpath in subpaths:
                subpath.link.unlink(missing_ok=True)


def _build_holder_document(container: Container, subpaths: Sequence[Subpath]) -> NewContainer:
    mounts: list[NewMount] = []
    binds: list[str] = []
    for number, subpath in enumerate(subpaths):
        whole: NewMount = {"Type": "bind", "Source": str(subpath.volume), "Target": f"/whole/{number}"}
        mounts.append(whole | {"ReadOnly": True})
        # Docker relabels a volume in `Mounts` for SELinux, and this folder is not checked yet.
        binds.append(f"{subpath.name}:/part/{number}:ro,nocopy")
    return {
        "Image": base.WITH_PYTHON,
        "Entrypoint": ["sh", "-c", HOLDER, "holder"],
        "Cmd": [subpath.path for subpath in subpaths],
        "User": "0:0",
        "OpenStdin": True,
        "StdinOnce": True,
        "Labels": container["Config"]["Labels"],
        "HostConfig": {"Mounts": mounts, "Binds": binds, "NetworkMode": "none", "SecurityOpt": [UNCONFINED]},
    }


def _start_holder(engine: Engine, document: NewContainer, stack: ExitStack) -> bytes:
    """Start the holder, which lasts as long as `stack`, and return its answer."""
    client = engine.client()
    holder = base.run_with_helper_image(
        client,
        settings.DMS_HOME.path("run", "base-image.lock"),
        lambda: stack.enter_context(create_temporary_container(engine, document)),
    )
    connection, buffered = open_hijacked_stream(
        engine, f"/containers/{holder}/attach?stream=1&stdin=1&stdout=1", {}
    )
    stack.enter_context(closing(connection))
    client.start(holder)
    connection.settimeout(NUMBERS.docker_timeout_s)
    return next(iter_frames(iter_socket_chunks(connection, buffered)), (0, b""))[1].strip()
