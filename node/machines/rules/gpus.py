"""GPUs, portions of them and demands for them: their identity, their traits and their JSON.

A GPU is known by its UUID, else its PCI address, else vendor, model and index. A demand that names none of
these matches any GPU of the vendor, model and VRAM it asks for. A demand without VRAM asks for a whole GPU.

A slice of a GPU (NVIDIA's MIG) counts as a GPU of its own, with the PCI address of the whole one. A unified GPU has no
memory of its own: what it uses is taken from the machine's.
"""

import math
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from pathlib import Path
from typing import Any, Final, TypedDict, cast

from capabilities.config.numbers import NUMBERS
from capabilities.rules.units import GIB

# The program of NVIDIA's container toolkit that an engine calls for containers with GPUs.
NVIDIA_HOOK: Final = "nvidia-container-runtime-hook"
NVIDIA, AMD, INTEL = "NVIDIA", "AMD/ATI", "Intel"
# People write VRAM in GiB with two decimals, so an offer may miss its upper bound by this much.
VRAM_ROUNDING_BYTES: Final = GIB // 100
_PCI = re.compile(r"(?:([0-9a-f]{1,8}):)?([0-9a-f]{2}:[0-9a-f]{2}\.[0-7])")


class GpuDocument(TypedDict, total=False):
    """A GPU in the original's JSON, with VRAM in bytes."""

    index: int
    vendor: str
    pci_address: str
    model: str
    vram: int
    uuid: str
    unified: bool
    memory: int
    integrated: bool
    driver: str
    cuda: str
    compute_capability: str
    min_memory: int
    min_cuda: str
    min_compute_capability: str
    max_compute_capability: str


@dataclass(frozen=True, slots=True)
class GpuTraits:
    """The measured properties of a whole card. `cuda` is the newest version that its driver supports."""

    memory_bytes: int = 0
    integrated: bool = False
    driver: str = ""
    cuda: str = ""
    compute_capability: str = ""

    @property
    def summary(self) -> str:
        """The known versions, for people."""
        versions = {"driver": self.driver, "CUDA": self.cuda, "compute capability": self.compute_capability}
        return ", ".join(f"{name} {version}" for name, version in versions.items() if version)


@dataclass(frozen=True, slots=True)
class Gpu:
    """A GPU, a portion of one, or a demand for one. `vram_bytes` 0 in a demand: the whole GPU. `unified`: its VRAM is
    memory of the machine. Only demands have the fields `min_*` and `max_*`."""

    index: int | None = None
    vendor: str = ""
    model: str = ""
    uuid: str = ""
    pci_address: str = ""
    vram_bytes: int = 0
    unified: bool = False
    min_memory_bytes: int = 0
    min_cuda: str = ""
    min_compute_capability: str = ""
    max_compute_capability: str = ""
    # A driver update must not make a granted portion differ from the offer that it was cut from.
    traits: GpuTraits = field(default=GpuTraits(), compare=False)

    def __post_init__(self) -> None:
        if self.vram_bytes < 0:
            raise ValueError(f"VRAM of {self.name} is negative: {self.vram_bytes}")

    @property
    def identity(self) -> tuple[str, ...]:
        """The key of one particular GPU; empty when only its kind is known."""
        if self.uuid:
            return ("uuid", self.uuid.lower())
        if self.pci_address:
            return ("pci", normalize_pci_address(self.pci_address))
        if self.index is not None:
            return ("slot", normalize_gpu_vendor(self.vendor), self.model.lower(), str(self.index))
        return ()

    @property
    def kind(self) -> str:
        """Vendor and model. Most drivers begin the model with the vendor."""
        vendor = "" if self.model.lower().startswith(self.vendor.lower()) else self.vendor
        return f"{vendor} {self.model or 'GPU'}".strip()

    @property
    def name(self) -> str:
        """The name that people read."""
        mark = self.uuid or self.pci_address or ("" if self.index is None else f"#{self.index}")
        return f"{self.kind} {mark}".strip()

    @property
    def label(self) -> str:
        """The name of a card among those of its machine."""
        return f"GPU {self.index} ({self.kind})"

    @property
    def is_offered_whole(self) -> bool:
        """Whether this offer has as much of its card as an owner can offer."""
        max_bytes = self.traits.memory_bytes * NUMBERS.onboard_max_percent // 100
        return 0 < max_bytes <= self.vram_bytes + VRAM_ROUNDING_BYTES

    @property
    def capacity_bytes(self) -> int:
        """The largest demand that this offer meets. Drivers report a little less than the size on the card's box."""
        if not self.is_offered_whole:
            return self.vram_bytes
        size_gib = self.traits.memory_bytes / GIB
        # On server cards such as the L4, error correction takes a sixteenth.
        with_ecc_gib = round(size_gib * 16 / 15, 1)
        return math.ceil(size_gib if with_ecc_gib % 8 else with_ecc_gib) * GIB

    def is_satisfied_by(self, other: Gpu) -> bool:
        """Say whether `other` is the GPU, or a GPU of the kind, that this demand names. VRAM does not count."""
        if self.vendor and normalize_gpu_vendor(self.vendor) != normalize_gpu_vendor(other.vendor):
            return False
        if self.model and not matches_model(self.model, other.kind):
            return False
        if self.uuid and other.uuid:
            return self.uuid.lower() == other.uuid.lower()
        if self.pci_address and other.pci_address:
            return normalize_pci_address(self.pci_address) == normalize_pci_address(other.pci_address)
        if self.uuid or self.pci_address:
            return False
        return self.index is None or self.index == other.index

    def document(self) -> GpuDocument:
        """Return the GPU in the original's JSON, with VRAM in bytes."""
        document: GpuDocument = {} if self.index is None else {"index": self.index}
        document |= {
            "vendor": self.vendor,
            "pci_address": self.pci_address,
            "model": self.model,
            "vram": self.vram_bytes,
            "uuid": self.uuid,
        }
        optional = {
            "unified": self.unified,
            "memory": self.traits.memory_bytes,
            "integrated": self.traits.integrated,
            "driver": self.traits.driver,
            "cuda": self.traits.cuda,
            "compute_capability": self.traits.compute_capability,
            "min_memory": self.min_memory_bytes,
            "min_cuda": self.min_cuda,
            "min_compute_capability": self.min_compute_capability,
            "max_compute_capability": self.max_compute_capability,
        }
        return document | cast("GpuDocument", {name: value for name, value in optional.items() if value})

    @classmethod
    def parse(cls, document: Mapping[str, Any]) -> Gpu:
        """Return the GPU in the original's JSON. VRAM must be whole bytes."""
        index = document.get("index")
        return cls(
            index=None if index is None else int(index),
            vendor=str(document.get("vendor") or ""),
            model=str(document.get("model") or ""),
            uuid=str(document.get("uuid") or ""),
            pci_address=str(document.get("pci_address") or ""),
            vram_bytes=int(document.get("vram", document.get("vram_bytes")) or 0),
            unified=bool(document.get("unified")),
            min_memory_bytes=int(document.get("min_memory") or 0),
            min_cuda=str(document.get("min_cuda") or ""),
            min_compute_capability=str(document.get("min_compute_capability") or ""),
            max_compute_capability=str(document.get("max_compute_capability") or ""),
            traits=GpuTraits(
                memory_bytes=int(document.get("memory") or 0),
                integrated=bool(document.get("integrated")),
                driver=str(document.get("driver") or ""),
                cuda=str(document.get("cuda") or ""),
                compute_capability=str(document.get("compute_capability") or ""),
            ),
        )

    def sort_key(self) -> tuple[Any, ...]:
        """Return the canonical order of a list of GPUs."""
        index = -1 if self.index is None else self.index
        return (index, self.vendor, self.model, self.uuid, self.pci_address, self.vram_bytes)


def get_gpu_root() -> Path:
    """Return the folder below which GPU drivers have their files in dev, proc, sys and etc."""
    return Path(os.environ.get("DMS_GPU_ROOT") or "/")


def matches_model(wanted: str, model: str) -> bool:
    """Say whether a model has all wanted words. `RTX4090` matches `RTX 4090`, but `L4` does not match `L40S`."""
    words, wanted_words = _split_words(model), _split_words(wanted)
    # A full name, as on the form's tiles, does not mean the card's Ti or Laptop variant.
    if wanted_words[:2] == ["nvidia", "geforce"] and any(map(str.isdecimal, wanted_words)):
        return wanted_words == words
    phrases = {phrase for start in range(len(words)) for phrase in accumulate(words[start:])}
    return phrases.issuperset(wanted_words or [wanted])


def _split_words(text: str) -> list[str]:
    return re.findall(r"[^\W_]+", text.lower())


def parse_version(text: str) -> tuple[int, int]:
    """Return the major and minor number of a version such as `12` or `12.4.1`; zeros for other text."""
    match = re.match(r"([0-9]{1,4})(?:\.([0-9]{1,4}))?", text)
    return (int(match[1]), int(match[2] or 0)) if match else (0, 0)


def normalize_pci_address(text: str) -> str:
    """Return a PCI address in one form, however it is written: `01:00.0` as lspci does, or with 4 or 8 digits of its
    domain as drivers do. Other text is returned in lower case."""
    match = _PCI.fullmatch(text.strip().lower())
    return f"{int(match[1] or '0', 16):04x}:{match[2]}" if match else text.lower()


def sum_unified_vram_bytes(wanted: Sequence[Gpu], portions: Sequence[Gpu]) -> int:
    """Return how much of the machine's memory the demands take by the VRAM of unified GPUs.

    `portions`: their portions.
    """
    return sum(
        demand.vram_bytes for demand, portion in zip(wanted, portions, strict=False) if portion.unified
    )


def normalize_gpu_vendor(text: str) -> str:
    """Return NVIDIA, AMD/ATI or Intel for any text that contains one of their names; else the text itself."""
    upper = text.upper()
    if "NVIDIA" in upper:
        return NVIDIA
    if "AMD" in upper or "ATI" in upper:
        return AMD
    return INTEL if "INTEL" in upper else text
