"""The mounts in the engine's document of a container.

A folder inside a volume is never mounted by its path: a workload could replace it with a link, which the engine would
follow on the machine. It becomes a volume of the engine, which `starting.subpaths` checks and holds.
"""

import hashlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from workers.docker.rules.documents import AnyContainer, MountPoint, NewMount, VolumeOptions
from workers.executors.base import LABEL
from workers.executors.order import ExecutionRequest, Mount

VOLUME: Final = f"{LABEL}.volume"
SUBPATH: Final = f"{LABEL}.subpath"


@dataclass(frozen=True, slots=True)
class Subpath:
    """A folder inside a volume, as a container has it. The engine's volume `name` mounts whatever `link` leads to."""

    volume: Path
    path: str
    link: Path
    name: str


def build_mount_document(mount: Mount, request: ExecutionRequest) -> NewMount:
    """Return one item of `HostConfig.Mounts`."""
    place: NewMount = {"Target": mount.destination, "ReadOnly": mount.read_only}
    if not mount.subpath:
        return {"Type": "bind", "Source": str(mount.source), **place}
    key = hashlib.sha256(repr((request.allocation_id, mount.source, mount.destination)).encode()).hexdigest()[
        :32
    ]
    link = mount.source.with_name(f".subpath-{key}")
    options: VolumeOptions = {
        "NoCopy": True,
        "Labels": {f"{LABEL}.node": request.node_did, VOLUME: str(mount.source), SUBPATH: mount.subpath},
        "DriverConfig": {"Name": "local", "Options": {"type": "none", "o": "bind", "device": str(link)}},
    }
    return {"Type": "volume", "Source": f"dms-subpath-{key}", **place, "VolumeOptions": options}


def list_subpaths(container: AnyContainer) -> list[Subpath]:
    """Return the subpaths of an inspected container. Its labels cannot say them, because an image may set any."""
    subpaths = []
    for mount in (container.get("HostConfig") or {}).get("Mounts") or ():
        options = mount.get("VolumeOptions") or {}
        if SUBPATH in (labels := options.get("Labels") or {}):
            link = Path(options["DriverConfig"]["Options"]["device"])
            subpaths.append(Subpath(Path(labels[VOLUME]), labels[SUBPATH], link, mount["Source"]))
    return subpaths


def list_engine_volumes(container: AnyContainer) -> list[MountPoint]:
    """Return the mounts of an inspected container whose files the engine keeps."""
    subpath_names = {subpath.name for subpath in list_subpaths(container)}
    mounts = container.get("Mounts") or ()
    return [
        mount for mount in mounts if mount.get("Type") == "volume" and mount.get("Name") not in subpath_names
    ]
