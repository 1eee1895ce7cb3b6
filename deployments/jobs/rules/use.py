"""The figures of the card Use, from a job's newest sample."""

from collections.abc import Sequence
from dataclasses import dataclass

from deployments.allocations.rules.usage import AllocationUsage, GpuPortion
from node.profile.rules.money import Money


@dataclass(frozen=True, slots=True)
class ByteUse:
    """The bytes in use, and their limit if there is one."""

    used_bytes: int
    limit_bytes: int | None


@dataclass(frozen=True, slots=True)
class GpuUse:
    """The use of one GPU. If the driver cannot tell programs apart, `memory` includes the others."""

    index: int | None
    model: str
    busy_percent: float | None
    memory: ByteUse | None
    includes_other_programs: bool


@dataclass(frozen=True, slots=True)
class JobUse:
    """A job's current use, None where nothing is measured; and its cost so far, in each currency."""

    gpus: tuple[GpuUse, ...]
    memory: ByteUse | None
    disk: ByteUse | None
    cost: tuple[Money, ...]

    @property
    def has_figures(self) -> bool:
        """Whether there is anything to show."""
        return bool(self.gpus or self.memory or self.disk or self.cost)


def build_job_use(usage: AllocationUsage, cost: Sequence[Money]) -> JobUse:
    """Return the figures of a job."""
    return JobUse(
        gpus=tuple(map(_build_gpu_use, usage["gpus"])),
        memory=_build_byte_use(usage["ram_used_bytes"], usage["ram_limit_bytes"]),
        disk=_build_byte_use(usage["disk_used_bytes"], usage["disk_limit_bytes"]),
        cost=tuple(cost),
    )


def _build_gpu_use(gpu: GpuPortion) -> GpuUse:
    used_bytes = gpu.get("vram_used_bytes")
    includes_other_programs = used_bytes is None
    if includes_other_programs:
        used_bytes = gpu.get("vram_used_by_all_bytes")
    memory = _build_byte_use(used_bytes, gpu.get("vram_granted_bytes"))
    return GpuUse(
        gpu.get("index"), gpu.get("model", ""), gpu.get("busy_percent"), memory, includes_other_programs
    )


def _build_byte_use(used_bytes: int | None, limit_bytes: int | None) -> ByteUse | None:
    return None if used_bytes is None else ByteUse(used_bytes, limit_bytes or None)
