"""The events about the volumes that a deployment finds, gets and leaves."""

from enum import StrEnum

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement, statement
from deployments.statements.groups import format_group_names


@statement("volume_new")
class VolumeNew(Statement):
    """A volume does not exist yet. `similar` is an existing one with nearly the same name."""

    volume: str
    similar: str = ""

    def describe(self) -> str:
        return f"volume {self.volume} is new" + (f"; {self.similar} exists already" if self.similar else "")


@statement("volume_exists")
class VolumeExists(Statement):
    """A volume exists. `machine` is named if it belongs to another site, or if another machine has a newer copy."""

    volume: str
    machine: str = ""
    newer_on: str = ""

    def describe(self) -> str:
        where = f" on {self.machine}" if self.machine else ""
        newer = f"; the one on {self.newer_on} was used later" if self.newer_on else ""
        return f"volume {self.volume} exists already{where}{newer}"


@statement(
    "volume_new_on_peer",
    "volume {volume} is new on the machine that `peer` names; the one on {machine} stays there",
)
class VolumeNewOnPeer(Statement):
    """A volume exists on `machine`, but the file names another machine."""

    volume: str
    machine: str


@statement("volume_unclaimed")
class VolumeUnclaimed(Statement):
    """A volume is new, although a machine has one of its name without an owner."""

    volume: str
    machine: str

    def describe(self) -> str:
        return (
            f"volume {self.volume} is new; {self.machine} has one of that name whose owner is unknown, "
            f"and an administrator can give it to you: {DMS} volumes assign"
        )


@statement("volume_files_gone", "the files of the volume {volume} on {machine} are gone")
class VolumeFilesGone(Statement):
    """The folder of a volume is missing."""

    volume: str
    machine: str


@statement("waits_for_volume_files")
class WaitsForVolumeFiles(Statement):
    """A service cannot start, because the folder of a volume is missing."""

    service: str
    volume: str

    def describe(self) -> str:
        return f"{self.service} waits: {describe_missing_volume(self.volume)}"


def describe_missing_volume(volume: str) -> str:
    """Return what a service waits for while the folder of its volume is missing."""
    return f"a volume's files are gone: restore them, or {DMS} volumes delete {volume}"


class VolumeOrigin(StrEnum):
    """Where the files of an unnamed volume come from."""

    REUSED = "reused"
    NEW = "new"
    NEW_BESIDE_OTHER = "new_beside_other"
    CONTAINER_ENGINE = "container_engine"


@statement("unnamed_volume_mounted")
class UnnamedVolumeMounted(Statement):
    """A path of a service has got a volume that the file does not name."""

    service: str
    path: str
    volume: str
    origin: VolumeOrigin

    def describe(self) -> str:
        states = {
            VolumeOrigin.REUSED: "exists already",
            VolumeOrigin.NEW: "is new",
            VolumeOrigin.NEW_BESIDE_OTHER: "is new, because another deployment of this name has its own",
            VolumeOrigin.CONTAINER_ENGINE: "is new, and gets the files of the container engine's own volume",
        }
        return f"{self.path} of {self.service}: volume {self.volume} {states[self.origin]}"


@statement(
    "unnamed_volume_unused",
    "this version does not mount the volume {volume}, which was {path} of {service}; its files stay until "
    "the last deployment called {deployment} is deleted",
)
class UnnamedVolumeUnused(Statement):
    """A version no longer mounts an unnamed volume of an earlier one."""

    service: str
    path: str
    volume: str
    deployment: str


@statement("volume_left_behind")
class VolumeLeftBehind(Statement):
    """A group runs on another machine than the newest copy of a volume. An unnamed one has a `service` and a `path`."""

    group: str
    volume: str
    origin: str
    target: str
    has_older_copy: bool
    service: str = ""
    path: str = ""

    def describe(self) -> str:
        label = f"at {self.path} of {self.service}" if self.path else self.volume
        begins = "uses an older copy of it" if self.has_older_copy else "begins with an empty one"
        return (
            f"the volume {label} stays behind on {self.origin}; "
            f"on {self.target}, {format_group_names([self.group])} {begins}"
        )
