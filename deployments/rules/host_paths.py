"""Checks of a host path as text: whether it leaves the owner's folder, and whether it leads to the container engine."""

import posixpath
import re
from collections.abc import Iterator
from typing import Final, Literal

from capabilities.rules.product import DMS

# As the source of a mount, this path means the socket of whichever engine the node uses.
ENGINE_SOCKET: Final = "/var/run/docker.sock"
_SOCKET_NAMES: Final = ("docker.sock", "podman.sock", "containerd.sock", "crio.sock", "docker_engine")
_SOCKETS: Final = (
    "/run/docker.sock",
    "/run/podman/podman.sock",
    "/run/containerd/containerd.sock",
    "/run/crio/crio.sock",
    "/run/user/0/docker.sock",
    "/run/docker/containerd/containerd.sock",
)
_SCHEME: Final = re.compile(r"^[a-z][a-z0-9+.-]*://", re.IGNORECASE)
_DRIVE: Final = re.compile(r"^[a-z]:[\\/]", re.IGNORECASE)
MOUNT_SHARE_ON_HOST = (
    f"mount the share on the machine, allow its folder with `{DMS} machines allow host_paths /mnt/share`, "
    "and write /mnt/share in place of the volume's name; or remove driver_opts for a local volume"
)


def classify_host_path(text: str, folder: str = "") -> Literal["", "inside", "outside"]:
    """Return whether `text` is a path of the host: empty for no, or inside or outside of `folder`.

    Relative names are resolved inside the owner's folder, so only `..`, `~`, variables, schemes and absolute
    paths leave it.
    """
    text = text.strip()
    if not text:
        return ""
    bare = _SCHEME.sub("", text)
    absolute = bare.startswith(("/", "\\", "~", "$")) or bare != text or bool(_DRIVE.match(bare))
    if not absolute:
        return "outside" if ".." in re.split(r"[\\/]", bare) else ""
    if folder and bare == text and ".." not in bare.split("/"):
        base = posixpath.normpath(folder)
        path = next(_iter_normalized_paths(bare))
        if path == base or path.startswith(base + "/"):
            return "inside"
    return "outside"


def is_engine_socket(text: str) -> bool:
    """Return whether `text` is the usual path of the engine's socket, and so no path of this one machine."""
    return re.fullmatch(r"/+(var/+)?run/+docker\.sock", text) is not None


def exposes_engine_socket(text: str) -> bool:
    """Return whether mounting `text` would expose the container engine's socket, also through a parent folder."""
    text = _SCHEME.sub("", text.strip())
    if text.casefold().rstrip("/\\").endswith(_SOCKET_NAMES):
        return True
    if not text.startswith("/"):
        # The folder of the user's session holds the socket of a rootless engine.
        return "XDG_RUNTIME_DIR" in text
    return any(_leads_to_socket(path) for path in _iter_normalized_paths(text))


def _leads_to_socket(path: str) -> bool:
    # /proc/<pid>/root and cwd lead to the whole file system.
    if path == "/proc" or path.startswith("/proc/"):
        return True
    if re.fullmatch(r"/run/user(/\d+(/podman)?)?", path) or path == "/var":
        return True
    return path == "/" or any(socket == path or socket.startswith(path + "/") for socket in _SOCKETS)


def _iter_normalized_paths(text: str) -> Iterator[str]:
    """Yield the normalised paths that `text` can mean; /var/run is a link to /run.

    There are two of them, because `a/..` is not the current folder if `a` is a link.
    """
    for candidate in (re.sub(r"^/+(\./+)*var/+(\./+)*run(?=/|$)", "/run", text), text):
        path = "/" + posixpath.normpath(candidate).lstrip("/")
        yield re.sub(r"^/var/run(?=/|$)", "/run", path)
