"""Hardware and usage of a machine, as measured.

`Node.hardware` and `HardwareProbe.usage()` have this form: integers for bytes and centicores, GPUs as in the original.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Self, TypedDict, cast

from node.machines.rules.gpus import Gpu, GpuDocument
from node.machines.rules.quantities import centicores_to_cores, parse_centicores
from node.machines.rules.resources import CpuDocument, CpuTraits, Resources, SizeDocument


class GpuUseDocument(GpuDocument, total=False):
    """A GPU with the figures that its driver reports."""

    vram_used: int
    busy_percent: float
    temperature_celsius: float
    power_watts: float
    power_limit_watts: float
    process_count: int


class HardwareDocument(TypedDict, total=False):
    """The JSON of `HardwareFacts`; empty before the first measurement."""

    hostname: str
    address: str
    system: str
    cpu: CpuDocument
    ram: SizeDocument
    disk: SizeDocument
    gpus: list[GpuDocument]
    gpu_driver_problem: str
    has_screen: bool
    is_wsl: bool
    notes: list[str]


class UsageDocument(TypedDict, total=False):
    """The JSON of a `MachineUsage`, in the form of the original."""

    cpu: dict[str, float]
    ram: dict[str, int]
    disk: dict[str, int]
    gpus: list[GpuUseDocument]


@dataclass(frozen=True, slots=True, kw_only=True)
class HardwareFacts:
    """The hardware that this site may use: the whole machine, or the limits of its cgroup where they are lower."""

    hostname: str = ""
    address: str = ""  # a name or IP by which others reach the machine
    system: str = ""
    cpu_centicores: int = 0
    cpu: CpuTraits = CpuTraits()
    ram_bytes: int = 0
    disk_bytes: int = 0
    gpus: tuple[Gpu, ...] = ()
    gpu_driver_problem: str = ""
    has_screen: bool = False
    is_wsl: bool = False
    notes: tuple[str, ...] = ()

    def to_resources(self) -> Resources:
        """Return the hardware as resources."""
        return Resources(self.cpu_centicores, self.ram_bytes, self.disk_bytes, self.gpus, self.cpu)

    @property
    def dedicated_gpus(self) -> tuple[Gpu, ...]:
        """The GPUs without the graphics of the processor."""
        return tuple(gpu for gpu in self.gpus if not gpu.traits.integrated)

    def refresh_gpus(self, stored: Iterable[Gpu]) -> tuple[Gpu, ...]:
        """Return stored portions with the present traits of their cards. A card that is gone keeps its last ones."""
        traits = {gpu.identity: gpu.traits for gpu in self.gpus}
        return tuple(replace(gpu, traits=traits.get(gpu.identity, gpu.traits)) for gpu in stored)

    def document(self) -> HardwareDocument:
        """Return the facts as JSON."""
        return {
            "hostname": self.hostname,
            "address": self.address,
            "system": self.system,
            **self.to_resources().document(),
            "gpu_driver_problem": self.gpu_driver_problem,
            "has_screen": self.has_screen,
            "is_wsl": self.is_wsl,
            "notes": list(self.notes),
        }

    @classmethod
    def parse(cls, document: Mapping[str, Any]) -> Self:
        """Read the hardware of a machine from its JSON form."""
        amount = Resources.parse(document)
        return cls(
            hostname=str(document.get("hostname") or ""),
            address=str(document.get("address") or ""),
            system=str(document.get("system") or ""),
            cpu_centicores=amount.cpu_centicores,
            cpu=amount.traits,
            ram_bytes=amount.ram_bytes,
            disk_bytes=amount.disk_bytes,
            gpus=amount.gpus,
            gpu_driver_problem=str(document.get("gpu_driver_problem") or ""),
            has_screen=bool(document.get("has_screen")),
            is_wsl=bool(document.get("is_wsl")),
            notes=tuple(document.get("notes") or ()),
        )


GPU_FIGURES: Final = (
    "busy_percent",
    "temperature_celsius",
    "power_watts",
    "power_limit_watts",
    "process_count",
)


@dataclass(frozen=True, slots=True)
class GpuUse:
    """One GPU and its usage. None means that the driver does not report the figure.

    A slice of a GPU has the temperature and the power of the whole card.
    """

    gpu: Gpu
    vram_used_bytes: int = 0
    busy_percent: float | None = None
    temperature_celsius: float | None = None
    power_watts: float | None = None
    power_limit_watts: float | None = None
    process_count: int | None = None
    # Only the probe reads this; the stored fact is `HardwareFacts.has_screen`.
    drives_screen: bool = field(default=False, compare=False)

    @property
    def vram_free_bytes(self) -> int:
        """The VRAM that nobody uses."""
        return max(0, self.gpu.vram_bytes - self.vram_used_bytes)

    def document(self) -> GpuUseDocument:
        """Return the usage as JSON."""
        figures = {name: getattr(self, name) for name in GPU_FIGURES}
        reported = {name: value for name, value in figures.items() if value is not None}
        return cast("GpuUseDocument", {**self.gpu.document(), "vram_used": self.vram_used_bytes, **reported})

    @classmethod
    def parse(cls, document: Mapping[str, Any]) -> Self:
        """Return the usage in a document."""
        figures: dict[str, Any] = {name: document.get(name) for name in GPU_FIGURES}
        return cls(Gpu.parse(document), int(document.get("vram_used") or 0), **figures)


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineUsage:
    """The use of the machine by all programs. `disk_*` is the file system where work is stored."""

    cpu_percent: float = 0.0
    cpu_centicores: int = 0
    ram_bytes: int = 0
    ram_used_bytes: int = 0
    disk_bytes: int = 0
    disk_used_bytes: int = 0
    disk_free_bytes: int = 0
    gpus: tuple[GpuUse, ...] = ()

    @property
    def ram_free_bytes(self) -> int:
        """RAM that is available without swapping."""
        return max(0, self.ram_bytes - self.ram_used_bytes)

    @property
    def cpu_used_centicores(self) -> int:
        """Cores in use: the busy fraction of all cores."""
        return round(self.cpu_centicores * min(100.0, max(0.0, self.cpu_percent)) / 100)

    def used(self) -> Resources:
        """Return the used resources. Unused GPUs are left out."""
        gpus = tuple(
            replace(use.gpu, vram_bytes=use.vram_used_bytes) for use in self.gpus if use.vram_used_bytes
        )
        return Resources(self.cpu_used_centicores, self.ram_used_bytes, self.disk_used_bytes, gpus)

    def document(self) -> UsageDocument:
        """Return the usage as JSON."""
        return {
            "cpu": {"percent": self.cpu_percent, "cores": centicores_to_cores(self.cpu_centicores)},
            "ram": {"size": self.ram_bytes, "used": self.ram_used_bytes},
            "disk": {
                "size": self.disk_bytes,
                "used": self.disk_used_bytes,
                "free": self.disk_free_bytes,
            },
            "gpus": [use.document() for use in self.gpus],
        }

    @classmethod
    def parse(cls, document: UsageDocument) -> Self:
        """Return the usage in a document."""
        cpu, ram, disk = document.get("cpu") or {}, document.get("ram") or {}, document.get("disk") or {}
        return cls(
            cpu_percent=float(cpu.get("percent") or 0.0),
            cpu_centicores=parse_centicores(cpu.get("cores") or 0, "cpu.cores"),
            ram_bytes=int(ram.get("size") or 0),
            ram_used_bytes=int(ram.get("used") or 0),
            disk_bytes=int(disk.get("size") or 0),
            disk_used_bytes=int(disk.get("used") or 0),
            disk_free_bytes=int(disk.get("free") or 0),
            gpus=tuple(GpuUse.parse(gpu) for gpu in document.get("gpus") or ()),
        )
