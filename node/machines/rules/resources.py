"""Resource arithmetic: exact integers, comparison that names every gap.

Cores are centicores, sizes are bytes, GPUs are matched by identity (`node.machines.rules.gpus`). The traits of a CPU
(architecture, clock speed, vendor, model) are compared, but they are no quantity: they are neither added nor
subtracted.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, Self, TypedDict, cast

from capabilities.rules.refusal import Reason, Refusal
from node.machines.rules.gpu_arithmetic import add_gpus, match_gpus, subtract_gpus
from node.machines.rules.gpus import Gpu, GpuDocument
from node.machines.rules.quantities import (
    centicores_to_cores,
    format_byte_size,
    format_cores,
    parse_centicores,
)

__all__ = [
    "ResourceComparison", "CpuTraits", "Gpu", "Resources", "ShortageError", "Verdict",
    "add_resources", "assign_gpus", "compare_resources", "subtract_resources", "sum_resource_amounts",
]  # fmt: skip

_ARCHITECTURES = {
    "x86_64": "amd64",
    "x86-64": "amd64",
    "x64": "amd64",
    "aarch64": "arm64",
    "i686": "386",
    "i386": "386",
}


class CpuDocument(TypedDict, total=False):
    """A number of cores, and their traits as far as they are known."""

    cores: float
    clock_speed: int
    model: str
    vendor: str
    threads: int
    architecture: str
    cache_size: int


class SizeDocument(TypedDict):
    """An amount of memory or disk, in bytes."""

    size: int


class ResourcesDocument(TypedDict):
    """Resources as JSON, in the form of the original."""

    cpu: CpuDocument
    ram: SizeDocument
    disk: SizeDocument
    gpus: list[GpuDocument]


class ResourcesView(TypedDict):
    """Resources as JSON, with the units in the names."""

    cpu_cores: float
    ram_bytes: int
    disk_bytes: int
    gpus: list[GpuDocument]


def normalize_architecture(text: str) -> str:
    """Return one name for each architecture: `x86_64` and `amd64` are the same machine."""
    lower = text.strip().lower()
    return _ARCHITECTURES.get(lower, lower)


@dataclass(frozen=True, slots=True)
class CpuTraits:
    """The traits of a CPU, or a demand for them. Each set has one member for a machine; in a sum it has the demands
    of all parts."""

    architectures: frozenset[str] = frozenset()
    vendors: frozenset[str] = frozenset()
    models: frozenset[str] = frozenset()
    clock_hz: int = 0
    threads: int = 0
    cache_bytes: int = 0

    def __or__(self, other: CpuTraits) -> CpuTraits:
        """Return the traits that satisfy both demands."""
        return CpuTraits(
            self.architectures | other.architectures,
            self.vendors | other.vendors,
            self.models | other.models,
            max(self.clock_hz, other.clock_hz),
            max(self.threads, other.threads),
            max(self.cache_bytes, other.cache_bytes),
        )

    def document(self) -> CpuDocument:
        """Return the known traits under the original's names."""
        traits = {
            "clock_speed": self.clock_hz,
            "model": ", ".join(sorted(self.models)),
            "vendor": ", ".join(sorted(self.vendors)),
            "threads": self.threads,
            "architecture": ", ".join(sorted(self.architectures)),
            "cache_size": self.cache_bytes,
        }
        return cast("CpuDocument", {name: value for name, value in traits.items() if value})

    @classmethod
    def parse(cls, cpu: Mapping[str, Any]) -> CpuTraits:
        """Return the traits in the original's `cpu` object; its clock speed is in hertz."""
        architecture = str(cpu.get("architecture") or "")
        return cls(
            architectures=frozenset({normalize_architecture(architecture)}) if architecture else frozenset(),
            vendors=frozenset({str(cpu["vendor"])}) if cpu.get("vendor") else frozenset(),
            models=frozenset({str(cpu["model"])}) if cpu.get("model") else frozenset(),
            clock_hz=int(cpu.get("clock_speed") or 0),
            threads=int(cpu.get("threads") or 0),
            cache_bytes=int(cpu.get("cache_size") or 0),
        )


@dataclass(frozen=True, slots=True)
class Resources:
    """An amount of a machine's resources. ValueError when a part of it is negative."""

    cpu_centicores: int = 0
    ram_bytes: int = 0
    disk_bytes: int = 0
    gpus: tuple[Gpu, ...] = ()
    traits: CpuTraits = field(default=CpuTraits(), compare=False)

    def __post_init__(self) -> None:
        for name in ("cpu_centicores", "ram_bytes", "disk_bytes"):
            if getattr(self, name) < 0:
                raise ValueError(f"{name} is negative: {getattr(self, name)}")
        object.__setattr__(self, "gpus", add_gpus(self.gpus, ()))

    def document(self) -> ResourcesDocument:
        """Return the original's JSON: `cpu.cores`, `ram.size` and `disk.size` in bytes, `gpus`."""
        return {
            "cpu": {"cores": centicores_to_cores(self.cpu_centicores), **self.traits.document()},
            "ram": {"size": self.ram_bytes},
            "disk": {"size": self.disk_bytes},
            "gpus": [gpu.document() for gpu in self.gpus],
        }

    def view(self) -> ResourcesView:
        """Return the flat form that the command line and the REST API show."""
        return {
            "cpu_cores": centicores_to_cores(self.cpu_centicores),
            "ram_bytes": self.ram_bytes,
            "disk_bytes": self.disk_bytes,
            "gpus": [gpu.document() for gpu in self.gpus],
        }

    @classmethod
    def parse(cls, document: Mapping[str, Any]) -> Self:
        """Return the resources in the original's JSON, with sizes in bytes. ValueError names what is wrong."""
        cpu = document.get("cpu") or {}
        return cls(
            cpu_centicores=parse_centicores(cpu.get("cores") or 0, "cpu.cores"),
            ram_bytes=int((document.get("ram") or {}).get("size") or 0),
            disk_bytes=int((document.get("disk") or {}).get("size") or 0),
            gpus=tuple(Gpu.parse(gpu) for gpu in document.get("gpus") or ()),
            traits=CpuTraits.parse(cpu),
        )


class ShortageError(Refusal):
    """A demand exceeds what is available. `reasons` lists every gap with its numbers."""

    def __init__(self, reasons: tuple[Reason, ...], detail: str = "") -> None:
        super().__init__(
            "resources_not_available",
            detail or "; ".join(reason.message for reason in reasons),
            status=409,
            hint=reasons[0].hint if reasons else "",
            reasons=reasons,
        )


def add_resources(left: Resources, right: Resources) -> Resources:
    """Return the sum. GPUs that only one side has are kept."""
    return Resources(
        left.cpu_centicores + right.cpu_centicores,
        left.ram_bytes + right.ram_bytes,
        left.disk_bytes + right.disk_bytes,
        add_gpus(left.gpus, right.gpus),
        left.traits | right.traits,
    )


def sum_resource_amounts(parts: Sequence[Resources]) -> Resources:
    """Return the sum of any number of parts."""
    traits = CpuTraits()
    for part in parts:
        traits |= part.traits
    return Resources(
        sum(part.cpu_centicores for part in parts),
        sum(part.ram_bytes for part in parts),
        sum(part.disk_bytes for part in parts),
        tuple(gpu for part in parts for gpu in part.gpus),
        traits,
    )


def list_quantity_gaps(have: Resources, need: Resources) -> tuple[Reason, ...]:
    """Return a reason for each of cores, RAM and disk of which `have` holds less than `need`."""
    rows = (
        ("cpu", "cpu.cores", have.cpu_centicores, need.cpu_centicores, format_cores),
        ("ram", "ram.size", have.ram_bytes, need.ram_bytes, format_byte_size),
        ("disk", "disk.size", have.disk_bytes, need.disk_bytes, format_byte_size),
    )
    return tuple(
        Reason(
            check=check,
            path=path,
            message=f"{check}: {show(needed)} needed, {show(available)} available",
            needed=show(needed),
            available=show(available),
            hint=f"ask for {show(available)} or less, or wait until more is free"
            if available > 0
            else "wait until some is free",
        )
        for check, path, available, needed, show in rows
        if available < needed
    )


def subtract_resources(left: Resources, right: Resources, total: Sequence[Gpu] = ()) -> Resources:
    """Subtract `right` from `left`. Raise ShortageError with every gap. `total`: see
    `node.machines.rules.gpu_arithmetic.match_gpus`."""
    gaps = list_quantity_gaps(left, right)
    gpus, missing = subtract_gpus(left.gpus, right.gpus, total)
    if gaps or missing:
        raise ShortageError((*gaps, *missing))
    return Resources(
        left.cpu_centicores - right.cpu_centicores,
        left.ram_bytes - right.ram_bytes,
        left.disk_bytes - right.disk_bytes,
        gpus,
        left.traits,
    )


def assign_gpus(wanted: Sequence[Gpu], free: Sequence[Gpu], total: Sequence[Gpu] = ()) -> tuple[Gpu, ...]:
    """Return the portion that each demand gets, in the order of `wanted`. Raise ShortageError with the demands that get
    none."""
    pairs, missing = match_gpus(wanted, free, total)
    if missing:
        raise ShortageError(missing)
    return tuple(portion for portion, _ in pairs)


class Verdict(StrEnum):
    """How one amount compares with another; `None` when they cannot be compared."""

    BETTER = "Better"
    WORSE = "Worse"
    EQUAL = "Equal"
    NONE = "None"

    def __and__(self, other: Verdict) -> Verdict:
        """Combine, in either order: None absorbs, Worse beats Better, Equal is neutral."""
        for verdict in (Verdict.NONE, Verdict.WORSE, Verdict.BETTER):
            if verdict in (self, other):
                return verdict
        return Verdict.EQUAL


@dataclass(frozen=True, slots=True)
class ResourceComparison:
    """A verdict and the reason for every part that is Worse or cannot be compared."""

    verdict: Verdict
    reasons: tuple[Reason, ...] = ()

    @property
    def is_sufficient(self) -> bool:
        """Whether the left side can carry the right one."""
        return self.verdict in (Verdict.BETTER, Verdict.EQUAL)

    def __and__(self, other: ResourceComparison) -> ResourceComparison:
        """Combine two parts, in either order."""
        reasons = {*self.reasons, *other.reasons}
        key = lambda reason: (reason.check, reason.path, reason.message, reason.needed, reason.available)  # noqa: E731
        return replace(self, verdict=self.verdict & other.verdict, reasons=tuple(sorted(reasons, key=key)))


def compare_resources(offer: Resources, demand: Resources, total: Sequence[Gpu] = ()) -> ResourceComparison:
    """Compare what a machine offers with a demand, part by part."""
    gaps = {reason.check: reason for reason in list_quantity_gaps(offer, demand)}
    result = _compare_traits(offer.traits, demand.traits) & _compare_gpus(offer.gpus, demand.gpus, total)
    for check, have, need in (
        ("cpu", offer.cpu_centicores, demand.cpu_centicores),
        ("ram", offer.ram_bytes, demand.ram_bytes),
        ("disk", offer.disk_bytes, demand.disk_bytes),
    ):
        if check in gaps:
            result &= ResourceComparison(Verdict.WORSE, (gaps[check],))
        else:
            result &= ResourceComparison(Verdict.EQUAL if have == need else Verdict.BETTER)
    return result


def _compare_gpus(offer: Sequence[Gpu], demand: Sequence[Gpu], total: Sequence[Gpu]) -> ResourceComparison:
    left, missing = subtract_gpus(offer, demand, total)
    if missing:
        return ResourceComparison(Verdict.WORSE, missing)
    return ResourceComparison(Verdict.BETTER if left else Verdict.EQUAL)


def _compare_traits(offer: CpuTraits, demand: CpuTraits) -> ResourceComparison:
    result = ResourceComparison(Verdict.EQUAL)
    for name, have, need in (
        ("architecture", offer.architectures, demand.architectures),
        ("vendor", offer.vendors, demand.vendors),
        ("model", offer.models, demand.models),
    ):
        offered = {text.lower() for text in have}
        for text in sorted(need):
            if not any(
                text.lower() == other or (name != "architecture" and text.lower() in other)
                for other in offered
            ):
                result &= ResourceComparison(
                    Verdict.NONE, (_build_trait_gap(name, text, ", ".join(sorted(have))),)
                )
    if demand.clock_hz and not offer.clock_hz:
        result &= ResourceComparison(
            Verdict.NONE, (_build_trait_gap("clock_speed", _format_ghz(demand.clock_hz), ""),)
        )
    elif demand.clock_hz > offer.clock_hz:
        gap = _build_trait_gap("clock_speed", _format_ghz(demand.clock_hz), _format_ghz(offer.clock_hz))
        result &= ResourceComparison(Verdict.WORSE, (gap,))
    return result


def _build_trait_gap(name: str, needed: str, available: str) -> Reason:
    actual = f"this machine has {available}" if available else "this machine reports none"
    return Reason(
        check=f"cpu.{name}",
        path=f"cpu.{name}",
        message=f"cpu.{name}: {needed} is needed, {actual}",
        needed=needed,
        available=available or "unknown",
        hint=f"leave out cpu.{name}" + (f" or ask for {available}" if available else ""),
    )


def _format_ghz(hertz: int) -> str:
    return f"{hertz / 10**9:.2f} GHz"
