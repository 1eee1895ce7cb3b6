"""Manages the folders of volumes, one below the home for each owner, and finds the engine's socket for mounts.

    DMS_HOME/work/volumes/<hash of the owner's DID>/<name>

Neither links nor `..` can lead out of the owner's folder. A workload is root in its container and may put any links
into its volume, but it never has access to the folder above. In addition, each folder is opened without following
links.
"""

import math
import os
import posixpath
import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import psutil

from capabilities.rules.file_locks import hold_file_lock_when_free
from deployments.formats.bundle import FILES_VOLUME, MANAGED_VOLUMES
from deployments.rules.host_paths import exposes_engine_socket, is_engine_socket
from node.allowances.rules import (
    DOCKER_SOCKET,
    HOST_PATHS,
    AllowanceHint,
    build_path_allowance,
    has_allowance,
)
from node.storage.rules import UPLOADS
from node.volumes.person_keys import derive_keeper_folder
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping
from workers.docker.engine import Engine, list_engine_addresses
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import Mount
lazy from node.storage.services import drop_stored_group

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")
# The Dockerfile sets this variable.
IN_CONTAINER = "DMS_IN_CONTAINER"
LOCK_RETRY_S = 0.05

UNIX: Final = "unix://"
# A site in containers sees the socket at the usual path. This variable has the path on the machine.
SOCKET_VARIABLE: Final = "DMS_ENGINE_SOCKET"


def get_owner_folder(home: Path, owner_did: str) -> Path:
    """Return the folder of the owner's volumes, which may not exist yet."""
    return home / "work" / "volumes" / derive_keeper_folder(owner_did)


def list_owner_volume_names(home: Path, owner_did: str) -> list[str]:
    """Return the names of the owner's volumes on this machine."""
    try:
        names = [path.name for path in get_owner_folder(home, owner_did).iterdir()]
    except OSError:
        return []
    return sorted(name for name in names if NAME.fullmatch(name))


def prepare_volume_mounts(
    volumes: Sequence[Mapping[str, Any]],
    *,
    home: Path,
    owner_did: str,
    allowances: Collection[str],
    make: bool = True,
) -> tuple[Mount, ...]:
    """Create the folders of an allocation's volumes (V1 items), and return their mounts. Without `make`, only check.

    ExecutorError `confinement` for a path outside the owner's folder, and `start_failed` for an unsupported volume.
    """
    return tuple(_prepare_mount(volume, home, owner_did, allowances, make) for volume in volumes)


def prepare_named_volume(home: Path, owner_did: str, name: str, *, make: bool = True) -> Path:
    """Return the folder of the volume `name`, and with `make` create it if it is missing. Links are not followed."""
    if not NAME.fullmatch(name):
        detail = (
            f"the volume name {name!r} may only hold letters, digits, '.', '_' and '-', "
            "and must begin with a letter or digit"
        )
        raise ExecutorError(Cause.CONFINEMENT, detail)
    folder = get_owner_folder(home, owner_did)
    return create_volume_folder(folder / name) if make or os.path.lexists(folder / name) else folder / name


def create_volume_folder(volume: Path) -> Path:
    """Return the folder of a volume, and create it if it is missing."""
    folder, name = volume.parent, volume.name
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
    try:
        parent = os.open(folder, flags)
        try:
            with suppress(FileExistsError):
                os.mkdir(name, 0o700, dir_fd=parent)
                # Images run as any user. The folder above is private, so only the workload gets access. Later the
                # rights are what the workload has made of them: some databases insist on theirs.
                os.chmod(name, 0o777, dir_fd=parent)  # noqa: S103
            # O_PATH needs no right to read it: a database closes its folder to a site that does not run as root.
            os.close(os.open(name, flags | os.O_PATH, dir_fd=parent))
        finally:
            os.close(parent)
    except OSError as error:
        detail = f"volume {name!r} cannot be opened as a plain folder: {error.strerror}"
        raise ExecutorError(Cause.CONFINEMENT, detail) from error
    return folder / name


def get_volume_folder(home: Path, folder: str, name: str) -> Path:
    """Return the path of a volume from the two names in its row."""
    return home / "work" / "volumes" / folder / name


def scan_volume_folders(home: Path) -> set[tuple[str, str]]:
    """Return the existing volumes, each as the name of its owner's folder and its own name."""
    volumes = set()
    for owner in _list_subfolders(home / "work" / "volumes"):
        volumes |= {
            (owner.name, entry.name)
            for entry in _list_subfolders(Path(owner.path))
            if NAME.fullmatch(entry.name) or entry.name in MANAGED_VOLUMES
        }
    return volumes


def _list_subfolders(folder: Path) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(folder) as entries:
            return [entry for entry in entries if entry.is_dir(follow_symlinks=False)]
    except OSError:
        return []


def set_volume_folder_aside(home: Path, folder: str, name: str, new_name: str, replaces: str = "") -> None:
    """Rename the folder of a volume, so that a new volume can use the name. Harmless when the folder is gone.

    If it `replaces` another volume, it takes the name of that one, whose folder is renamed instead.
    """
    path = get_volume_folder(home, folder, name)
    if name == FILES_VOLUME:
        drop_stored_group(f"{UPLOADS}/{folder}")
    if replaces and os.path.lexists(path):
        final = get_volume_folder(home, folder, replaces)
        set_volume_folder_aside(home, folder, replaces, new_name)
        with suppress(FileNotFoundError):
            os.link(get_seed_path(path), get_seed_path(final))
        path.rename(final)
    get_unclaimed_marker(path).unlink(missing_ok=True)
    _get_unfilled_marker(path).unlink(missing_ok=True)
    get_seed_path(path).unlink(missing_ok=True)
    with suppress(FileNotFoundError):
        path.rename(get_volume_folder(home, folder, new_name))


def get_seed_path(volume: Path) -> Path:
    """Return the path of the record of the files with which the volume in this folder began."""
    return volume.parent / FILES_VOLUME / "begun" / volume.name


def measure_folder_bytes(
    folder: Path, *, within_s: float = math.inf, changed_since: float = 0.0, strict: bool = False
) -> int:
    """Return the disk space used below `folder`, in bytes. Links are not followed, and vanishing files count as 0.

    TimeoutError when that takes longer than `within_s`. With `changed_since`, only files that changed after this time
    count. With `strict`, an unreadable folder raises PermissionError.
    """
    total, waiting, until = 0, [folder], time.monotonic() + within_s
    seen: set[tuple[int, int]] = set()
    while waiting:
        raise_if_stopping()
        if time.monotonic() > until:
            raise TimeoutError(f"{folder} has more files than can be measured in {within_s} s")
        try:
            with os.scandir(waiting.pop()) as entries:
                for entry in entries:
                    try:
                        status = entry.stat(follow_symlinks=False)
                    except OSError:
                        continue
                    if status.st_nlink > 1 and not entry.is_dir(follow_symlinks=False):
                        if (status.st_dev, status.st_ino) in seen:
                            continue
                        seen.add((status.st_dev, status.st_ino))
                    if status.st_ctime >= changed_since:
                        total += status.st_blocks * 512
                    if entry.is_dir(follow_symlinks=False):
                        waiting.append(Path(entry.path))
        except PermissionError:
            if strict:
                raise
        except OSError:
            continue
    return total


def _prepare_mount(
    volume: Mapping[str, Any], home: Path, owner_did: str, allowances: Collection[str], make: bool
) -> Mount:
    kind = str(volume.get("type") or "local")
    if kind != "local":
        detail = f"volume type {kind!r} is not supported on this machine; use type: local with a name as src"
        raise ExecutorError(Cause.START_FAILED, detail)
    source = str(volume.get("src") or volume.get("name") or "")
    destination = str(volume.get("mount_destination") or f"/{volume.get('name', '')}")
    read_only = bool(volume.get("read_only", False))
    folder = _resolve_source(
        source, home, owner_did, allowances, read_only, create=bool(volume.get("create")), make=make
    )
    return Mount(
        source=folder,
        destination=_validate_destination(destination),
        read_only=read_only,
        new="/" not in source and _is_new(folder),
        nocopy=bool(volume.get("nocopy") or volume.get("stands_for")),
        subpath=str(volume.get("subpath") or ""),
    )


def _is_new(folder: Path) -> bool:
    """Say whether a volume has yet to get its first files. One that had a bundle's may have been emptied on purpose."""
    return (_is_empty(folder) and not get_seed_path(folder).exists()) or _get_unfilled_marker(folder).exists()


@contextmanager
def lock_new_volumes(
    volumes: Iterable[Mount], alive: Callable[[], object] = lambda: None
) -> Iterator[set[Path]]:
    """Give the folders of the volumes that are still new. They count as new until the block has filled them all.

    Services that share a volume take turns, so that none overwrites what another one has written since its start.
    """

    def wait() -> None:
        alive()
        sleep_unless_stopping(LOCK_RETRY_S)

    with ExitStack() as locks:
        folders = sorted({mount.source for mount in volumes if mount.new})
        for folder in folders:
            locks.enter_context(hold_file_lock_when_free(folder.with_name(f".filling-{folder.name}"), wait))
        new = set(filter(_is_new, folders))
        for folder in new:
            _get_unfilled_marker(folder).touch()
        yield new
        for folder in new:
            _get_unfilled_marker(folder).unlink(missing_ok=True)


def _get_unfilled_marker(volume: Path) -> Path:
    return volume.with_name(f".unfilled-{volume.name}")


def get_unclaimed_marker(volume: Path) -> Path:
    """Return the file which says that a volume has only uploaded data; see `first_user`."""
    return volume.with_name(f".unclaimed-{volume.name}")


def mark_unclaimed(volume: Path) -> None:
    """Note that data is about to arrive, if the volume is new and no workload has made itself its owner."""
    with suppress(OSError):  # the upload itself reports a missing folder or a full disk
        if _is_new(volume) and volume.stat().st_uid in (0, os.geteuid()):
            get_unclaimed_marker(volume).touch()


def _is_empty(folder: Path) -> bool:
    try:
        return next(folder.iterdir(), None) is None
    except FileNotFoundError:
        return True
    except PermissionError:  # the workload has given the folder another owner
        return False


def _resolve_source(
    source: str,
    home: Path,
    owner_did: str,
    allowances: Collection[str],
    read_only: bool,
    *,
    create: bool,
    make: bool,
) -> Path:
    if "/" not in source:
        return prepare_named_volume(home, owner_did, source, make=make)
    if not source.startswith("/") or ".." in source.split("/"):
        raise ExecutorError(
            Cause.CONFINEMENT, f"volume source {source!r} is neither a name nor a plain absolute path"
        )
    folder = get_owner_folder(home, owner_did)
    path = Path(source)
    if path.parent == folder:
        return prepare_named_volume(home, owner_did, path.name, make=make)
    if is_engine_socket(source):
        _require_socket_allowance(source, allowances)
        return resolve_engine_socket()
    needed = build_path_allowance(source, read_only=read_only)
    if not has_allowance(allowances, needed):
        detail = (
            f"volume source {source!r} is a path of the host; use a name, or {AllowanceHint().to(needed)}"
        )
        raise ExecutorError(Cause.CONFINEMENT, detail)
    resolved = path.resolve()
    if contains_engine_socket(resolved):
        _require_socket_allowance(source, allowances)
    if HOST_PATHS not in allowances and resolved != Path(
        build_path_allowance(source, read_only=False).partition(" ")[2]
    ):
        # A link may have been created there after the allowance was given.
        detail = (
            f"volume source {source!r} leads through a link to {str(resolved)!r}, which is not allowed; "
            "name the target itself, and ask for an allowance for it"
        )
        raise ExecutorError(Cause.CONFINEMENT, detail)
    if any(own.is_relative_to(resolved) or resolved.is_relative_to(own) for own in (home, home.resolve())):
        detail = (
            f"volume source {source!r} contains the machine's own files ({home}), which no allowance covers"
        )
        raise ExecutorError(Cause.CONFINEMENT, detail)
    if os.environ.get(IN_CONTAINER) and _is_in_image(resolved):
        # The engine would mount the machine's path of this name, whose links nobody has checked.
        detail = (
            f"volume source {source!r} is outside the folders that this machine's containers can see; "
            "its operator must mount it into the worker at the same path"
        )
        raise ExecutorError(Cause.CONFINEMENT, detail)
    if create and not read_only:
        if not make:
            return resolved
        # A person who may write to this path may also make it.
        with suppress(OSError):
            _create_readable_folders(resolved)
    if not resolved.exists():
        raise ExecutorError(Cause.START_FAILED, f"volume source {source!r} does not exist on this machine")
    return resolved


def _create_readable_folders(folder: Path) -> None:
    """Create what is missing with Docker's mode. The site's umask would close it to a workload of another user."""
    for path in (*reversed(folder.parents), folder):
        if not path.exists():
            path.mkdir(exist_ok=True)
            path.chmod(0o755)


def _require_socket_allowance(source: str, allowances: Collection[str]) -> None:
    if DOCKER_SOCKET not in allowances:
        detail = (
            f"volume source {source!r} leads to the container engine's socket, which gives the whole machine away; "
            f"leave it out, or {AllowanceHint().to(DOCKER_SOCKET)}"
        )
        raise ExecutorError(Cause.CONFINEMENT, detail)


def _is_in_image(path: Path) -> bool:
    """Say whether a path belongs to the container of this process, because nothing is mounted at it or above it."""
    mounted = {partition.mountpoint for partition in psutil.disk_partitions(all=True)} - {"/"}
    return not any(path.is_relative_to(mount_point) for mount_point in mounted)


def is_reserved_mount_path(path: str) -> bool:
    """Say whether no volume may be mounted at an absolute path."""
    return path.split("/")[1] in ("proc", "sys", "dev", ".dms")


def _validate_destination(text: str) -> str:
    path = posixpath.normpath(text)
    if not text.startswith("/") or path in ("/", "//") or ".." in text.split("/"):
        raise ExecutorError(Cause.START_FAILED, f"mount_destination {text!r} is not an absolute path below /")
    if is_reserved_mount_path(path):
        raise ExecutorError(Cause.CONFINEMENT, f"mount_destination {text!r} is reserved; mount it elsewhere")
    return path


def resolve_engine_socket() -> Path:
    """Return the path on the machine of the socket that the node uses. ExecutorError if the engine has none."""
    if configured := os.environ.get(SOCKET_VARIABLE):
        return Path(configured)
    address = os.environ.get("DOCKER_HOST")
    if not address:
        engine = Engine()
        engine.client().close()  # of several engines, the node uses the first that answers
        address = engine.address
    if not address.startswith(UNIX):
        detail = "this machine reaches its container engine over the network, so it has no socket to mount"
        raise ExecutorError(Cause.START_FAILED, f"{detail}; give the workload a DOCKER_HOST of its own")
    return Path(address.removeprefix(UNIX))


def contains_engine_socket(path: Path) -> bool:
    """Say whether a resolved path is an engine's socket or a folder above one, also if the engine is stopped."""
    local = [
        address.removeprefix(UNIX)
        for address in list_engine_addresses(os.environ, os.getuid())
        if address.startswith(UNIX)
    ]
    sockets = [Path(socket_path) for socket_path in (*local, os.environ.get(SOCKET_VARIABLE)) if socket_path]
    return exposes_engine_socket(str(path)) or any(
        socket_path.resolve().is_relative_to(path) for socket_path in sockets
    )
