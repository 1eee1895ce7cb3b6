"""The events of a machine's hardware, its offer, its executors and its images."""

from datetime import datetime
from enum import StrEnum
from typing import Final

from capabilities.rules.statements import Statement, statement
from node.machines.rules.quantities import format_byte_size, format_cores
from node.pages.rules.formats import format_count

_ABILITIES: Final = {
    "docker": "run containers",
    "vm": "run virtual machines",
    "process": "run programs without a container",
}


def _describe_ability(executor: str) -> str:
    return _ABILITIES.get(executor, f"use the executor {executor}")


@statement("hardware_changed", "the hardware has changed")
class HardwareChanged(Statement):
    """The machine has other processors, memory, disk or GPUs than before."""


@statement("resources_offered")
class ResourcesOffered(Statement):
    """An operator has offered resources of the machine, or changed the offer."""

    cpu_centicores: int
    ram_bytes: int
    disk_bytes: int
    gpu_count: int
    is_change: bool

    def describe(self) -> str:
        action = "changed the offered resources to" if self.is_change else "offered"
        return (
            f"{action} {format_cores(self.cpu_centicores)}, {format_byte_size(self.ram_bytes)} of memory, "
            f"{format_byte_size(self.disk_bytes)} of disk, {format_count(self.gpu_count, 'GPU')}"
        )


@statement("offer_withdrawn", "no longer offers resources")
class OfferWithdrawn(Statement):
    """The machine no longer offers resources."""


@statement("gpu_faulty", "{gpu} is faulty: {detail}")
class GpuFaulty(Statement):
    """A GPU has failed a check, and gets no work."""

    gpu: str
    detail: str


@statement("gpu_recovered", "{gpu} works again")
class GpuRecovered(Statement):
    """A faulty GPU has passed a check."""

    gpu: str


@statement("faulty_gpu_withdrawn", "a faulty GPU is no longer offered")
class FaultyGpuWithdrawn(Statement):
    """A faulty GPU was taken out of the offer."""


@statement("stray_reservation_freed", "{allocation_id} has ended or is gone: its resources are freed")
class StrayReservationFreed(Statement):
    """The ledger still had resources or ports for an allocation that has ended."""

    allocation_id: str


@statement("reservation_restored", "{allocation_id} ran without reserved resources: they are reserved again")
class ReservationRestored(Statement):
    """The ledger had no resources for a running allocation."""

    allocation_id: str


@statement("benchmark_done", "benchmark done")
class BenchmarkDone(Statement):
    """A benchmark has measured the machine."""


@statement("benchmark_failed", "no benchmark: {cause}")
class BenchmarkFailed(Statement):
    """A benchmark has no result."""

    cause: Statement


@statement("benchmark_disturbed", "work started on this machine in the meantime")
class BenchmarkDisturbed(Statement):
    """Work has started between the request of a benchmark and its start."""


@statement("benchmark_raised", "measuring failed: {detail}")
class BenchmarkRaised(Statement):
    """The measuring program has failed."""

    detail: str


@statement("benchmark_interrupted", "the worker ended during the benchmark")
class BenchmarkInterrupted(Statement):
    """The worker ended while it measured."""


@statement("executor_available")
class ExecutorAvailable(Statement):
    """An executor has passed its check, for the first time or again."""

    executor: str

    def describe(self) -> str:
        return f"this machine can {_describe_ability(self.executor)}"


@statement("executor_unavailable")
class ExecutorUnavailable(Statement):
    """An executor has failed its check."""

    executor: str
    detail: str

    def describe(self) -> str:
        return f"this machine cannot {_describe_ability(self.executor)}: {self.detail}"


@statement("image_deleted")
class ImageDeleted(Statement):
    """The machine has deleted an image: for lack of use, or else on request."""

    image: str
    size_bytes: int
    unused_since: datetime | None

    def describe(self) -> str:
        cause = f"unused since {self.unused_since:%Y-%m-%d %H:%M} UTC" if self.unused_since else "on request"
        return f"deleted the image {self.image} ({format_byte_size(self.size_bytes)}), {cause}"


@statement("build_caches_deleted")
class BuildCachesDeleted(Statement):
    """The machine has deleted caches that no build used."""

    size_bytes: int

    def describe(self) -> str:
        return f"deleted caches of builds ({format_byte_size(self.size_bytes)})"


class ClearingCause(StrEnum):
    """Why a machine has cleared a cache by itself."""

    SPACE_NEEDED = "space_needed"
    UNUSED = "unused"
    OWNER_LEFT = "owner_left"


@statement("cache_cleared")
class CacheCleared(Statement):
    """The machine has cleared the cache of a person's jobs. `owner` is that person, or their site."""

    owner: str
    size_bytes: int
    cause: ClearingCause

    def describe(self) -> str:
        reasons = {
            ClearingCause.SPACE_NEEDED: "its space was needed",
            ClearingCause.UNUSED: "no job has used it for a long time",
            ClearingCause.OWNER_LEFT: "its owner can no longer run jobs here",
        }
        cache = f"a cache of {self.owner}" if self.owner else "a cache"
        return f"cleared {cache} ({format_byte_size(self.size_bytes)}): {reasons[self.cause]}"
