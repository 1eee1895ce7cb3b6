"""The task that downloads into a volume. The command line and the page submit the same one."""

import posixpath
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from deployments.ensemble.model import PUBLIC_EGRESS
from deployments.rules.images import FETCH

MOUNT_POINT: Final = "/volume"
WEB_SCHEMES: Final = ("https://", "http://")
SOURCE_SCHEMES: Final = (*WEB_SCHEMES, "s3://", "hf://")


def leaves_volume(folder: str) -> bool:
    """Return whether a path leads out of the volume in which it starts."""
    return posixpath.normpath(folder.lstrip("/")).partition("/")[0] == ".."


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeDownload:
    """The source of a download, and the volume and folder that receive it."""

    volume: str
    source: str
    folder: str = ""
    secret: str = ""
    endpoint: str = ""
    include: Sequence[str] = ()
    environment: Sequence[str] = ()
    overwrite: bool = False
    no_firewall: bool = False

    def build_ensemble(self, peer_id: str = "") -> dict[str, object]:
        """Return the task's ensemble, with placeholders not yet escaped. `peer_id` pins it to a machine."""
        allocation = {
            "type": "task",
            "executor": "docker",
            "resources": {
                "cpu": {"cores": 0.25},
                "ram": {"size": "1GiB"},
                "disk": {"size": "256MiB", "limit": "offer"},  # the size is not known in advance
            },
            "execution": self._build_execution(),
            "volume": [{"type": "local", "src": self.volume, "mount_destination": MOUNT_POINT}],
        }
        node: dict[str, object] = {"allocations": ["main"]}
        if peer_id:
            node["peer"] = peer_id
        ensemble: dict[str, object] = {
            "version": "V1",
            "metadata": {"name": f"fill-{self.volume}"[:60]},
            "allocations": {"main": allocation},
            "nodes": {"here": node},
        }
        if not self.no_firewall:
            ensemble["egress"] = PUBLIC_EGRESS
        return ensemble

    def _build_execution(self) -> dict[str, object]:
        command = ["fetch", self.source, f"{MOUNT_POINT}/{self.folder.lstrip('/')}"]
        if self.endpoint:
            command.append(f"--endpoint={self.endpoint}")
        command += (f"--include={pattern}" for pattern in self.include)
        environment = list(self.environment)
        if self.overwrite:
            environment.append("FETCH_OVERWRITE=1")
        if self.secret:
            environment.append(f"FETCH_SECRET=${{secret:{self.secret}}}")
        execution: dict[str, object] = {"type": "docker", "image": FETCH, "cmd": command}
        if environment:
            execution["environment"] = environment
        return execution
