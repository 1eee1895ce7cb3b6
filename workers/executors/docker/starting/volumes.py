"""The volumes that an image declares, and the first content of new volumes.

The node mounts a folder of its own wherever the engine would make an anonymous volume, which would go with its
container. Files travel through the engine, which may give them any owner even if the site may not.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import cache

from docker.errors import NotFound

from deployments.spec.formats.paths import normalize_from_root
from node.workers.stopping import raise_if_stopping
from workers.executors.base import EXECUTOR, LABEL, ExecutorError, NotRescued
from workers.executors.docker.engine import Engine
from workers.executors.docker.rules.container import FOLDER, GO_FOLDER, PASSING
from workers.executors.docker.rules.documents import Container, Image, NewContainer, NewMount
from workers.executors.docker.rules.mounts import engine_volumes
from workers.executors.docker.starting.first_files import inside_of
from workers.executors.order import BEGINS, ExecutionRequest, Mount, Unnamed
from workers.images.platforms import of_container
from workers.storage.volume.folders import filling, is_reserved


def declared(engine: Engine, request: ExecutionRequest, image: Image) -> list[str]:
    """Return the paths that the image or the ensemble declares as volumes, and at which nothing else is mounted."""
    asked = [*((image.get("Config") or {}).get("Volumes") or ()), *(request.workload.unnamed_volumes)]
    in_memory = [str(folder).partition(":")[0] for folder in request.workload.tmpfs]
    taken = {
        normalize_from_root(path) for path in (*in_memory, *(mount.destination for mount in request.mounts))
    }
    return _possible(engine, {normalize_from_root(str(path)) for path in asked} - taken)


def _possible(engine: Engine, paths: Iterable[str]) -> list[str]:
    """Return the paths at which the node can mount its folders. An engine on another machine does not see them."""
    return sorted(path for path in paths if engine.is_local and path != "/" and not is_reserved(path))


def fill(engine: Engine, container: Container, request: ExecutionRequest) -> None:
    """Give the new volumes of an inspected container their first files, and bring the others up to date.

    A new volume gets its bundle, or else what the image has at its place. The container itself cannot serve: its mounts
    hide the image's files, may be read-only, and one may lie inside another.
    """
    with engine.errors("filling a volume"), ExitStack() as made:
        bare = cache(lambda: made.enter_context(_unstarted(engine, container)))
        with filling(request.mounts, request.cancelled) as new:
            beginnings = dict(request.beginnings)
            for folder in new & beginnings.keys():
                bind: NewMount = {"Type": "bind", "Source": str(folder), "Target": BEGINS}
                with _unstarted(engine, container, bind) as writer:
                    engine.client().put_archive(writer, "/", beginnings[folder](inside_of(engine, bare())))
            for mount in request.mounts:
                if mount.source in new - beginnings.keys() and not (mount.nocopy or mount.subpath):
                    _copy(engine, container, bare(), mount)
        for merge in request.merges:
            merge(inside_of(engine, bare()).user)


def rescue(engine: Engine, container: Container, unnamed: Unnamed, alive: Callable[[], None]) -> None:
    """Copy the engine's anonymous volumes of an ended container, which release 0.2 has started, into the node's.

    If that is impossible, the container goes and the engine's volumes stay. NotRescued names them.
    """
    names = {str(one["Destination"]): str(one["Name"]) for one in engine_volumes(container)}
    paths = _possible(engine, names)
    if not paths:
        return
    try:
        with engine.errors("copying its volumes"):
            for mount in unnamed(paths):
                _copy(engine, container, str(container["Id"]), mount, alive)
    except (ExecutorError, OSError) as error:
        with engine.errors("removing the container"):
            engine.client().remove_container(container["Id"], force=True)
        left = ", ".join(f"{names[path]} ({path})" for path in paths)
        raise NotRescued(f"{error}; the files stay in the container engine's volumes {left}") from error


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
    with _unstarted(engine, container, bind) as writer, closing(content):
        client.put_archive(writer, f"/{FOLDER}", chunks())


def _drain(content: Iterable[bytes]) -> None:
    """Read an archive to its end: until then the engine answers nothing else about its container."""
    for _ in content:
        continue


def _unstarted(engine: Engine, like: Container, *mounts: NewMount) -> AbstractContextManager[str]:
    """Give a container of the same image that never starts."""
    document: NewContainer = {
        "Image": like["Image"],
        "Cmd": ["-"],
        "HostConfig": {"Mounts": list(mounts), "NetworkMode": "none"},
        "Labels": like["Config"].get("Labels") or {},
        "User": like["Config"].get("User") or "",
    }
    return passing(engine, document, of_container(like))


@contextmanager
def passing(engine: Engine, document: NewContainer, platform: str | None = None) -> Iterator[str]:
    """Give a container that is no execution and never starts. If the worker is killed, it goes with the deployment."""
    client, marks = engine.client(), document["Labels"]
    labels = {key: marks[key] for key in (f"{LABEL}.node", f"{LABEL}.deployment")} | {EXECUTOR: PASSING}
    made = str(client.create_container_from_config({**document, "Labels": labels}, None, platform)["Id"])  # type: ignore[no-untyped-call]
    try:
        yield made
    finally:
        with suppress(NotFound):
            client.remove_container(made, v=True, force=True)
