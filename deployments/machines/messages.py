"""The request for the machines of the pool, and its response."""

from datetime import datetime

from pydantic import Field

from capabilities.rules.units import GIB
from node.actors.rules.message import Message
from node.pages.rules.formats import describe_connection


class PoolGpus(Message):
    """The GPUs of one kind on a machine."""

    name: str = Field(alias="Name")
    vram_bytes: int = Field(alias="VRAMBytes", description="The memory of each.")
    free: int = Field(alias="Free", description="Those that work can have as a whole now.")
    offered: int = Field(alias="Offered")
    used_by_owner: int = Field(0, alias="UsedByOwner")
    faulty: int = Field(0, alias="Faulty")
    driver: str = Field("", alias="Driver")
    cuda: str = Field("", alias="CUDA", description="The newest version that the driver supports.")
    compute_capability: str = Field("", alias="ComputeCapability")


class PoolMachine(Message):
    """A machine with its capacity. A lent machine reports only what its bids contain, so it has no totals."""

    name: str = Field(alias="Name")
    peer_id: str = Field(alias="PeerID", description="An ensemble names it so, as `peer`.")
    node_id: str = Field("", alias="NodeID", description="Its id, if it is a machine of this site.")
    state: str = Field(alias="State", description="ready, full, declines, or the state of a node.")
    why: str = Field("", alias="Why", description="Why it takes no work now.")
    away_since: datetime | None = Field(None, alias="AwaySince", description="Since when its worker is away.")
    is_host: bool = Field(False, alias="IsHost", description="It runs this site.")
    interruptible: bool = Field(
        False, alias="Interruptible", description="Guests leave a GPU that its owner uses."
    )
    location: str = Field("", alias="Location")
    centicores_free: int | None = Field(None, alias="CenticoresFree")
    centicores: int | None = Field(None, alias="Centicores")
    memory_free_bytes: int | None = Field(None, alias="MemoryFreeBytes")
    memory_bytes: int | None = Field(None, alias="MemoryBytes")
    gpus: list[PoolGpus] = Field(default_factory=list, alias="GPUs")
    price: str = Field("", alias="Price", description="Its rates for an hour, in words; empty: no charge.")

    @property
    def gpus_free(self) -> int:
        """The number of its free GPUs."""
        return sum(kind.free for kind in self.gpus)


class PoolSite(Message):
    """A site with its machines, as its last response showed them."""

    name: str = Field(alias="Name")
    did: str = Field("", alias="DID", description="Empty for this site.")
    answered_at: datetime | None = Field(None, alias="AnsweredAt", description="Absent: it has not yet.")
    current: bool = Field(
        True, alias="Current", description="False: the response is old, and counts nowhere."
    )
    why: str = Field("", alias="Why", description="Why it has not answered the last question.")
    offline: bool = Field(False, alias="Offline", description="It has said that it shuts down.")
    path: str = Field("", alias="Path", description="direct or relayed; empty while it is not reached.")
    rtt_ms: float | None = Field(
        None, alias="RTTMilliseconds", description="The round-trip time on that path."
    )
    machines: list[PoolMachine] = Field(default_factory=list, alias="Machines")

    @property
    def connection(self) -> str:
        """The path and its round-trip time, in words."""
        return describe_connection(self.path, self.rtt_ms)

    @property
    def declines_all_work(self) -> bool:
        """Whether it has machines, and none of them takes work from this site."""
        return {machine.state for machine in self.machines} == {"declines"}

    @property
    def silent_state(self) -> str:
        """The word for the site while it does not answer."""
        return "offline" if self.offline else "unreachable"


class PoolTotals(Message):
    """The capacity of all machines that take work, whatever the request has left out."""

    gpus_free: int = Field(alias="GPUsFree")
    gpus: int = Field(alias="GPUs")
    centicores_free: int = Field(alias="CenticoresFree")
    centicores_most: int = Field(alias="CenticoresMost", description="The most on one machine.")
    memory_free_bytes: int = Field(alias="MemoryFreeBytes")
    memory_most_bytes: int = Field(alias="MemoryMostBytes", description="The most on one machine.")


class PoolRequest(Message):
    """The machines to list. Without a field, all."""

    gpu: bool = Field(False, alias="GPU", description="Only those with a free GPU.")
    no_charge: bool = Field(False, alias="NoCharge", description="Only those that cost nothing.")
    cores: float = Field(
        0, alias="Cores", ge=0, le=1e6, description="Only those with at least this many free cores."
    )
    memory_gib: float = Field(0, alias="MemoryGiB", ge=0, le=1e9, description="And so much free memory.")
    ask: bool = Field(True, alias="Ask", description="False: wait for no site, and take its last response.")

    @property
    def filters(self) -> bool:
        """Whether it may leave machines out."""
        return bool(self.gpu or self.no_charge or self.cores or self.memory_gib)

    def matches(self, machine: PoolMachine) -> bool:
        """Say whether a machine belongs on the list."""
        return (
            (not self.gpu or machine.gpus_free > 0)
            and not (self.no_charge and (machine.price or machine.centicores_free is None))
            and (machine.centicores_free or 0) >= self.cores * 100
            and (machine.memory_free_bytes or 0) >= self.memory_gib * GIB
        )


class PoolResponse(Message):
    """This site first, then those that lend to it."""

    sites: list[PoolSite] = Field(alias="Sites")
    totals: PoolTotals = Field(alias="Totals")
    own_only: str = Field("", alias="OwnOnly", description="Why the caller's work uses no lent machine.")
