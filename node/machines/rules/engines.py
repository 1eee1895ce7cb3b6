"""Says what a container engine can do, and where it differs from others. The executor and `doctor` both read it here.

Standard library only. The input is what the engine says about itself at /version and /info.
"""

import re
import tomllib
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

LINKS, SUBPATHS, TAGS, IPV6 = "links", "subpaths", "tags", "ipv6"
DOCKER_SOCKET: Final = "/var/run/docker.sock"
NVIDIA_KIND: Final = "nvidia.com/gpu"
CDI_FOLDERS: Final = (Path("/etc/cdi"), Path("/var/run/cdi"))
CONTAINERD_SETTINGS: Final = Path("/etc/containerd/config.toml")
CONTAINERD_ROOT: Final = "/var/lib/containerd"
# Docker starts a containerd of its own, with its data below Docker's, only where the machine runs none.
MACHINES_CONTAINERD: Final = "/run/containerd/containerd.sock"


def list_other_sockets(environ: Mapping[str, str], uid: int) -> tuple[str, ...]:
    """Return where a node looks for an engine, best first, if DOCKER_HOST is unset and DOCKER_SOCKET fails."""
    runtime = environ.get("XDG_RUNTIME_DIR") or f"/run/user/{uid}"
    return f"{runtime}/docker.sock", "/run/podman/podman.sock", f"{runtime}/podman/podman.sock"


@dataclass(frozen=True, slots=True)
class EngineLimitation:
    """Something that an engine cannot do, and what to do instead."""

    what: str
    hint: str


ENGINE_LIMITATIONS: Final[Mapping[str, EngineLimitation]] = {
    LINKS: EngineLimitation(
        "Podman cannot give another container a name that only one container sees (`links`)",
        "give the other service that name under `aliases` of its network, or use Docker",
    ),
    SUBPATHS: EngineLimitation(
        "Podman cannot mount a folder inside a volume safely (`subpath`)",
        "mount the whole volume, or the whole folder that a service writes, or use Docker",
    ),
    TAGS: EngineLimitation(
        "Podman cannot ask a registry what a tag names (`apply --pull`)",
        "name the new tag or digest in the file",
    ),
    IPV6: EngineLimitation("Podman publishes ports only for IPv4", "use the service's web address, or IPv4"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineTraits:
    """One engine. The defaults describe Docker with its classic image store.

    `containerd_store`: one name and id stand for all platforms of an image, and each layer is kept packed, too.
    `cdi_devices`: the names of the devices that the engine reports; Podman reports none.
    `has_whole_layers`: the overlay folder of a container has all that it has written or moved.
    """

    podman: bool = False
    rootless: bool = False
    selinux: bool = False
    version: str = ""
    containerd_store: bool = False
    root: str = ""
    containerd_socket: str = ""
    cdi_devices: frozenset[str] = frozenset()
    has_whole_layers: bool = False
    remaps_users: bool = False

    @classmethod
    def from_engine_info(cls, version: Mapping[str, Any], info: Mapping[str, Any]) -> EngineTraits:
        """Read the engine's two documents about itself."""
        parts = [str(part.get("Name", "")).lower() for part in version.get("Components") or ()]
        status = [str(row[-1]) for row in info.get("DriverStatus") or ()]
        security = info.get("SecurityOptions") or ()
        return cls(
            podman=any("podman" in part for part in parts),
            rootless="name=rootless" in security,
            remaps_users="name=userns" in security,
            selinux="name=selinux" in security,
            version=str(version.get("Version") or ""),
            containerd_store=any(text.startswith("io.containerd.snapshotter") for text in status),
            root=str(info.get("DockerRootDir") or ""),
            containerd_socket=str((info.get("Containerd") or {}).get("Address") or ""),
            cdi_devices=frozenset(str(device.get("ID")) for device in info.get("DiscoveredDevices") or ()),
            has_whole_layers=["Native Overlay Diff", "true"] in (info.get("DriverStatus") or ()),
        )

    @property
    def title(self) -> str:
        """The engine's name and version."""
        return f"{'Podman' if self.podman else 'Docker Engine'} {self.version}"

    @property
    def limitations(self) -> Mapping[str, EngineLimitation]:
        """All that a workload or a person may ask for, and this engine cannot do."""
        return ENGINE_LIMITATIONS if self.podman else {}

    @property
    def log_driver(self) -> str:
        """A driver that keeps bytes. Podman has no `local`, but its `json-file` keeps them, unlike Docker's."""
        return "json-file" if self.podman else "local"

    @property
    def copies_of_layers(self) -> int:
        """How many times a download takes its size on the disk, at least."""
        return 2 if self.containerd_store else 1

    @property
    def can_update_limits(self) -> bool:
        """Whether the limits of a container can change after its creation."""
        return not self.podman or self._release >= (5, 1)

    @property
    def accepts_cdi_requests(self) -> bool:
        """Whether the engine acts on a request for a CDI device. Older Podman starts the container without it."""
        return not self.podman or self._release >= (5, 4)

    @property
    def _release(self) -> tuple[int, ...]:
        return tuple(map(int, re.findall(r"\d+", self.version)[:2]))

    def list_data_folders(self, settings: Path = CONTAINERD_SETTINGS) -> tuple[str, ...]:
        """Return the folders that fill, if the engine runs on this machine. `settings` are those of its containerd."""
        socket = self.containerd_socket or (MACHINES_CONTAINERD if Path(MACHINES_CONTAINERD).exists() else "")
        if not self.containerd_store or not socket.endswith(MACHINES_CONTAINERD):
            return (self.root,) if self.root else ()
        root = CONTAINERD_ROOT
        with suppress(OSError, ValueError):
            root = str(tomllib.loads(settings.read_text()).get("root") or root)
        return self.root, root

    def list_nvidia_cdi_names(self, folders: Iterable[Path] | None = None) -> frozenset[str]:
        """Return the names, such as a UUID or `0`, by which the engine gives NVIDIA's GPUs through CDI."""
        if not self.podman:
            pairs = (device.partition("=") for device in self.cdi_devices)
            return frozenset(name for kind, _, name in pairs if kind == NVIDIA_KIND)
        names: set[str] = set()
        for file in (file for folder in folders or CDI_FOLDERS for file in folder.glob("*")):
            with suppress(OSError):
                text = file.read_text(errors="replace") if file.suffix in (".json", ".yaml") else ""
                if NVIDIA_KIND in _extract_cdi_values(text, "kind"):
                    names |= _extract_cdi_values(text, "name")
        return frozenset(names)


def _extract_cdi_values(specification: str, key: str) -> set[str]:
    """Return the values of a key in a CDI file, which is JSON or YAML. Only its devices have a `name`."""
    return set(re.findall(rf"""(?<!\w){key}["']?\s*:\s*["']?([\w./:-]+)""", specification))
