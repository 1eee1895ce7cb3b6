"""The events of deployments that grow, shrink and sleep with their use, or leave their GPUs idle."""

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement, statement
from node.pages.rules.formats import format_time_span


@statement("replicas_changed")
class ReplicasChanged(Statement):
    """A service gets another number of replicas."""

    service: str
    before: int
    after: int
    cause: Statement

    def describe(self) -> str:
        change = "grows" if self.after > self.before else "shrinks"
        return f"{self.service} {change} from {self.before} to {self.after}: {self.cause}"


@statement("replicas_unneeded")
class ReplicasUnneeded(Statement):
    """Fewer replicas would have been enough for some time."""

    duration_s: float

    def describe(self) -> str:
        return f"no more were needed for {format_time_span(self.duration_s)}"


@statement("cpu_load_high")
class CpuLoadHigh(Statement):
    """The replicas use more of their cores than they should."""

    load_percent: float
    target_percent: int

    def describe(self) -> str:
        load = f"{self.load_percent:.0f} %"
        return f"the load is {load} of one replica's cores, and each should use {self.target_percent} %"


@statement(
    "request_load_high", "{requests:g} requests are in flight, and each replica should have {target_requests}"
)
class RequestLoadHigh(Statement):
    """The replicas have more open requests than they should."""

    requests: float
    target_requests: int


@statement("replicas_refused", "{service} cannot have all replicas that its load asks for: {refusal}")
class ReplicasRefused(Statement):
    """A service may not grow. `refusal` is the message of the check that has failed."""

    service: str
    refusal: str


@statement("replica_cordoned", "{replica} gets no new requests, and ends when it has answered its open ones")
class ReplicaCordoned(Statement):
    """A replica that is no longer needed still has open requests."""

    replica: str


@statement("sleep_announced")
class SleepAnnounced(Statement):
    """An unused deployment is about to sleep for the first time."""

    deployment: str
    left_s: float

    def describe(self) -> str:
        return f"{self.deployment} sleeps in {format_time_span(self.left_s)}, unless somebody uses it"


@statement("gpus_idle")
class GpusIdle(Statement):
    """A service has not used its GPUs for `idle_s`. With `ends_in_s`, the machine's owner lets it end then."""

    service: str
    deployment_id: str
    machine: str
    gpu_indexes: tuple[int, ...]
    idle_s: float
    ends_in_s: float | None

    def describe(self) -> str:
        gpus = ", ".join(f"GPU {index}" for index in self.gpu_indexes)
        advice = f"If it is no longer needed, others can have it: {DMS} stop {self.deployment_id[:8]}"
        if self.ends_in_s:
            left = format_time_span(self.ends_in_s)
            advice = f"The owner of {self.machine} lets it end in {left} unless it computes by then"
        return (
            f"{self.service} holds {gpus} and has not used it for {format_time_span(self.idle_s)}. {advice}"
        )


@statement("gpus_used_again", "{service} uses its GPUs again")
class GpusUsedAgain(Statement):
    """A service that was warned of its idle GPUs computes again."""

    service: str
