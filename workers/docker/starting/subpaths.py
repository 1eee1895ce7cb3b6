"""Lets the engine mount folders inside volumes, and nothing outside of them, whatever workloads do meanwhile.

A check of the path before the start would not do, because a running workload may swap a folder for a link after it. So
the check looks at the finished mount. The engine mounts one of its volumes for its first user, and gives the same mount
to all who come while that one lasts:

1. A link leads the engine's volume to the folder.
2. A holder starts with the engine's volume and the whole volume. It confirms that the one lies inside the other.
3. The link is removed, so the engine cannot mount anything for that volume again.
4. The container starts, or its files are read. Then the holder ends.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from django.conf import settings
from docker.errors import APIError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock
from workers.docker.engine import Engine
from workers.docker.hijack import open_hijacked_stream
from workers.docker.rules.documents import Container, NewContainer, NewMount
from workers.docker.rules.mounts import SUBPATH, Subpath, list_subpaths
from workers.docker.rules.selinux import UNCONFINED
from workers.docker.starting.volumes import create_temporary_container
from workers.docker.streams import iter_frames
from workers.docker.terminal import iter_socket_chunks
from workers.executors.base import LABEL, Cause, ExecutorError
from workers.executors.order import Mount
from workers.images import base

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
