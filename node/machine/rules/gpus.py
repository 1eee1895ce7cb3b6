"""GPUs: their identity, which one satisfies which demand, and which one is assigned.

A GPU is known by its UUID, else its PCI address, else vendor, model and index. A demand that names none of
these matches any GPU of the vendor, model and VRAM it asks for. A demand without VRAM asks for a whole GPU.

A slice of a GPU (NVIDIA's MIG) counts as a GPU of its own, with the PCI address of the whole one. A unified GPU has no
memory of its own: what it uses is taken from the machine's.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, TypedDict

from capabilities.rules.refusal import Reason
from node.machine.rules.quantities import show_bytes

# The program of NVIDIA's container toolkit that an engine calls for containers with GPUs.
NVIDIA_HOOK: Final = "nvidia-container-runtime-hook"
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


@dataclass(frozen=True, slots=True)
class Gpu:
    """A GPU, a portion of one, or a demand for one. `vram_bytes` 0 in a demand: the whole GPU. `unified`: its VRAM is
    memory of the machine."""

    index: int | None = None
    vendor: str = ""
    model: str = ""
    uuid: str = ""
    pci_address: str = ""
    vram_bytes: int = 0
    unified: bool = False

    def __post_init__(self) -> None:
        if self.vram_bytes < 0:
            raise ValueError(f"VRAM of {self.name} is negative: {self.vram_bytes}")

    @property
    def identity(self) -> tuple[str, ...]:
        """The key of one particular GPU; empty when only its kind is known."""
        if self.uuid:
            return ("uuid", self.uuid.lower())
        if self.pci_address:
            return ("pci", pci_name(self.pci_address))
        if self.index is not None:
            return ("slot", vendor_name(self.vendor), self.model.lower(), str(self.index))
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

    def satisfied_by(self, other: Gpu) -> bool:
        """Say whether `other` is the GPU, or a GPU of the kind, that this demand names. VRAM does not count."""
        if self.vendor and vendor_name(self.vendor) != vendor_name(other.vendor):
            return False
        if self.model and self.model.lower() not in other.model.lower():
            return False
        if self.uuid and other.uuid:
            return self.uuid.lower() == other.uuid.lower()
        if self.pci_address and other.pci_address:
            return pci_name(self.pci_address) == pci_name(other.pci_address)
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
        return document | ({"unified": True} if self.unified else {})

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
        )

    def sort_key(self) -> tuple[Any, ...]:
        """Return the canonical order of a list of GPUs."""
        index = -1 if self.index is None else self.index
        return (index, self.vendor, self.model, self.uuid, self.pci_address, self.vram_bytes)


def pci_name(text: str) -> str:
    """Return a PCI address in one form, however it is written: `01:00.0` as lspci does, or with 4 or 8 digits of its
    domain as drivers do. Other text is returned in lower case."""
    match = _PCI.fullmatch(text.strip().lower())
    return f"{int(match[1] or '0', 16):04x}:{match[2]}" if match else text.lower()


def shared_bytes(wanted: Sequence[Gpu], given: Sequence[Gpu]) -> int:
    """Return how much of the machine's memory the demands take by the VRAM of unified GPUs. `given`: their portions."""
    return sum(demand.vram_bytes for demand, portion in zip(wanted, given, strict=False) if portion.unified)


def vendor_name(text: str) -> str:
    """Return NVIDIA, AMD/ATI or Intel for any text that contains one of their names; else the text itself."""
    upper = text.upper()
    if "NVIDIA" in upper:
        return "NVIDIA"
    if "AMD" in upper or "ATI" in upper:
        return "AMD/ATI"
    return "Intel" if "INTEL" in upper else text


def add_gpus(left: Sequence[Gpu], right: Sequence[Gpu]) -> tuple[Gpu, ...]:
    """Return the sum of two lists. VRAM of the same GPU is added; demands for any GPU or for a whole one stay
    separate."""
    portions: dict[tuple[str, ...], Gpu] = {}
    apart: list[Gpu] = []
    for gpu in sorted((*left, *right), key=Gpu.sort_key):
        if not gpu.identity or not gpu.vram_bytes:
            apart.append(gpu)
        elif (known := portions.get(gpu.identity)) is not None:
            portions[gpu.identity] = replace(known, vram_bytes=known.vram_bytes + gpu.vram_bytes)
        else:
            portions[gpu.identity] = gpu
    return ordered((*portions.values(), *apart))


def subtract_gpus(
    left: Sequence[Gpu], right: Sequence[Gpu], total: Sequence[Gpu] = ()
) -> tuple[tuple[Gpu, ...], tuple[Reason, ...]]:
    """Subtract `right` from `left`. Return the rest, and a reason for each part that is missing.

    Exact matches are taken first, then portions of the same GPU, then any GPU of the demanded kind.
    """
    have = list(left)
    open_demands: list[Gpu] = []
    for gpu, count in Counter(right).items():
        for _ in range(count):
            if gpu in have:
                have.remove(gpu)
            else:
                open_demands.append(gpu)
    by_kind: list[Gpu] = []
    for gpu in open_demands:
        same = [other for other in have if gpu.identity and other.identity == gpu.identity]
        holder = next(
            (other for other in same if gpu.vram_bytes and other.vram_bytes >= gpu.vram_bytes), None
        )
        if holder is None:
            by_kind.append(gpu)
        else:
            have.remove(holder)
            have.extend(_rest(holder, gpu.vram_bytes))
    chosen, reasons = match_gpus(by_kind, have, total)
    for portion, holder in chosen:
        have.remove(holder)
        have.extend(_rest(holder, portion.vram_bytes))
    return ordered(have), reasons


def _rest(holder: Gpu, taken_bytes: int) -> list[Gpu]:
    rest = holder.vram_bytes - taken_bytes
    return [replace(holder, vram_bytes=rest)] if rest else []


def match_gpus(
    wanted: Sequence[Gpu], free: Sequence[Gpu], total: Sequence[Gpu] = (), former: Sequence[Gpu] = ()
) -> tuple[list[tuple[Gpu, Gpu]], tuple[Reason, ...]]:
    """Give each demand a GPU of its own; return (portion, free GPU it is cut from) in the order of `wanted`.

    `total`: the GPUs when nobody uses them. A demand for a whole GPU gets one only when all its VRAM is free.

    This is a maximum matching: a demand for any GPU never takes the only one that another demand can use. Among GPUs
    that fit, a `former` one is taken, or else the one with the least free VRAM, so that large ones stay whole.
    """
    whole = {gpu.identity: gpu.vram_bytes for gpu in total if gpu.identity}

    def fits(demand: Gpu, gpu: Gpu) -> bool:
        if not demand.satisfied_by(gpu):
            return False
        if demand.vram_bytes:
            return gpu.vram_bytes >= demand.vram_bytes
        return gpu.vram_bytes == whole.get(gpu.identity, gpu.vram_bytes)

    had = {gpu.identity for gpu in former}
    ranked = sorted(
        range(len(free)),
        key=lambda slot: (free[slot].identity not in had, free[slot].vram_bytes, free[slot].sort_key()),
    )
    taken: dict[int, int] = {}

    def place(demand: int, tried: set[int]) -> bool:
        for slot in ranked:
            if slot in tried or not fits(wanted[demand], free[slot]):
                continue
            tried.add(slot)
            if slot not in taken or place(taken[slot], tried):
                taken[slot] = demand
                return True
        return False

    # Whole GPUs and large portions first: a smaller demand never pushes a larger one out.
    order = sorted(range(len(wanted)), key=lambda i: (wanted[i].vram_bytes != 0, -wanted[i].vram_bytes, i))
    missing = [demand for demand in order if not place(demand, set())]
    slots = {demand: slot for slot, demand in taken.items()}
    pairs = [
        (replace(free[slot], vram_bytes=wanted[demand].vram_bytes or free[slot].vram_bytes), free[slot])
        for demand, slot in sorted(slots.items())
    ]
    return pairs, tuple(_missing(wanted[demand], free) for demand in sorted(missing))


def _missing(demand: Gpu, free: Sequence[Gpu]) -> Reason:
    size = f"{show_bytes(demand.vram_bytes)} of VRAM" if demand.vram_bytes else "the whole GPU"
    kind = [gpu for gpu in free if demand.satisfied_by(gpu)]
    listed = "; ".join(f"{gpu.name}: {show_bytes(gpu.vram_bytes)}" for gpu in kind or free) or "no GPU"
    return Reason(
        check="gpus",
        path="gpus",
        message=f"no free GPU matches {demand.name}, {size}"
        if kind
        else f"this machine has no {demand.name}",
        needed=f"{demand.name}, {size}",
        available=listed,
        hint="ask for less VRAM or fewer GPUs"
        if kind
        else "leave out vendor, model or identity, or name one of these"
        if free
        else "ask for no GPU, or add a machine that has one",
    )


def ordered(gpus: Iterable[Gpu]) -> tuple[Gpu, ...]:
    """Return the GPUs in canonical order."""
    return tuple(sorted(gpus, key=Gpu.sort_key))
