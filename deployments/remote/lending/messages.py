"""Requests and responses of the behaviors of lending."""

from __future__ import annotations

from datetime import datetime

from pydantic import Field

from node.actors.rules.message import Message
from node.machine.rules.resources import Resources

PAUSE_MAX_S = 366 * 86_400


class Amount(Message):
    """Cores, memory, disk and GPUs."""

    cpu_centicores: int = Field(alias="Centicores", description="Cores times 100.")
    ram_bytes: int = Field(alias="MemoryBytes")
    disk_bytes: int = Field(alias="DiskBytes")
    gpus: int = Field(alias="GPUs")

    @classmethod
    def from_resources(cls, amount: Resources) -> Amount:
        """Return the figures of resources. Several shares of one GPU count as one."""
        return cls(
            cpu_centicores=amount.cpu_centicores,
            ram_bytes=amount.ram_bytes,
            disk_bytes=amount.disk_bytes,
            gpus=len({gpu.identity for gpu in amount.gpus}),
        )


class LentMachine(Message):
    """A machine of this site that offers something, and who holds how much of that now."""

    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    price: str = Field(alias="Price", description="Its rates for an hour, in words; empty without a price.")
    draining: bool = Field(alias="Draining")
    interruptible: bool = Field(
        False, alias="Interruptible", description="Guests leave a GPU that its owner uses."
    )
    pause: str = Field(
        "", alias="Pause", description="The reason that guests get while it is closed to them."
    )
    offered: Amount = Field(alias="Offered")
    lent: Amount = Field(alias="Lent", description="The part that the work of other sites holds.")
    own: Amount = Field(alias="Own", description="The part that the work of this site's people holds.")


class LentWork(Message):
    """The part of another site's deployment that runs on one machine."""

    id: str = Field(alias="ID", description="The id of the deployment.")
    name: str = Field(alias="Name")
    services: list[str] = Field(alias="Services")
    status: str = Field(alias="Status")
    site: str = Field(alias="Site", description="The name of the site for which it runs.")
    person: str = Field(
        "", alias="Person", description="Empty unless the site tells the names of its people."
    )
    machine: str = Field(alias="Machine")
    size: Amount = Field(alias="Size")
    since: datetime = Field(alias="Since")


class SleepingWork(Message):
    """Work of another site that sleeps or is paused on one machine, and keeps its files there."""

    id: str = Field(alias="ID", description="The id of the deployment.")
    name: str = Field(alias="Name")
    site: str = Field(alias="Site")
    machine: str = Field(alias="Machine")
    disk_bytes: int = Field(alias="DiskBytes", description="In its containers and volumes.")


class LendingResponse(Message):
    """The state of lending, the sites that borrow, and their work."""

    paused: bool = Field(alias="Paused")
    paused_by: str | None = Field(None, alias="PausedBy")
    paused_at: datetime | None = Field(None, alias="PausedAt")
    paused_until: datetime | None = Field(None, alias="PausedUntil")
    taken_back: bool = Field(
        False, alias="TakenBack", description="The pause has evicted the running guests."
    )
    sites: list[str] = Field(
        alias="Sites", description="The sites that this one lets run work, or that do so."
    )
    machines: list[LentMachine] = Field(alias="Machines")
    work: list[LentWork] = Field(alias="Work", description="The newest first.")
    sleeping: list[SleepingWork] = Field(default_factory=list, alias="Sleeping")


class LendingPauseRequest(Message):
    """A request to pause lending, or to resume it."""

    pause: bool = Field(True, alias="Pause", description="False resumes it.")
    now: bool = Field(False, alias="Now", description="Running work of other sites has to leave, too.")
    for_s: float | None = Field(
        None, alias="ForSeconds", gt=0, le=PAUSE_MAX_S, description="Default: until resumed."
    )
    node: str = Field("", alias="Node", max_length=160, description="One machine, by name or id. Empty: all.")
