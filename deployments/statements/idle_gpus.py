"""The events about services that hold GPUs without using them."""

from capabilities.rules.product import DMS
from capabilities.rules.statements import Statement, statement
from node.pages.rules.formats import format_time_span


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
