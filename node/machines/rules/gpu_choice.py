"""Chooses the cards of one machine for its allocations."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from node.machines.rules.gpu_arithmetic import cut_portion, pair_demands
from node.machines.rules.gpu_state import GpuState, GpuStatus
from node.machines.rules.gpus import (
    AMD,
    INTEL,
    NVIDIA,
    Gpu,
    matches_model,
    normalize_gpu_vendor,
    parse_version,
)
from node.machines.rules.quantities import format_byte_size

# Most images that ask for any GPU work only with CUDA.
VENDOR_ORDER: Final = (NVIDIA, AMD, INTEL)
# From this load on, a free card goes after the idle ones.
ACTIVE_PERCENT: Final = 10

CardKey = tuple[str, ...]


def find_mismatch(demand: Gpu, offer: Gpu) -> str:
    """Return why an offered card can never meet a demand, as the end of a sentence; empty if it can."""
    traits = offer.traits
    if not demand.is_satisfied_by(offer):
        return "is another GPU"
    # Nearly all of Intel's GPUs are integrated, so that vendor names them, too.
    if traits.integrated and not (
        demand.identity or demand.model or normalize_gpu_vendor(demand.vendor) == INTEL
    ):
        return "is integrated graphics, which is used only when it is named"
    card_model, is_slice, _ = offer.kind.partition(" MIG ")
    if is_slice and not (demand.vram_bytes or demand.identity) and matches_model(demand.model, card_model):
        return "is only a slice of such a card"
    if max(demand.vram_bytes, demand.min_memory_bytes) > offer.capacity_bytes:
        return f"offers {format_byte_size(offer.capacity_bytes)}"
    if parse_version(demand.min_cuda) > parse_version(traits.cuda):
        return f"has CUDA {traits.cuda} with driver {traits.driver}" if traits.cuda else "has no CUDA"
    if parse_version(demand.min_compute_capability) > parse_version(traits.compute_capability):
        return f"has compute capability {traits.compute_capability or 'unknown'}"
    newest = demand.max_compute_capability
    if newest and parse_version(traits.compute_capability) > parse_version(newest):
        return "is too new for the image's CUDA, so it needs a newer image"
    return ""


@dataclass(slots=True)
class GpuSupply:
    """The cards of a machine while allocations take them.

    `unreserved` is what the ledger has free, and `unused_bytes` what the driver reports as free. A card without a state
    is judged by the ledger alone, as in the question whether an empty machine would do.
    """

    offered: Mapping[CardKey, Gpu]
    unreserved: list[Gpu]
    unused_bytes: dict[CardKey, int]
    states: Mapping[CardKey, GpuState]

    def choose(self, wanted: Sequence[Gpu], former: Iterable[Gpu] = ()) -> list[Gpu]:
        """Return portions of one vendor's cards for as many demands as possible. `former` cards are preferred."""
        preferred = {gpu.identity for gpu in former}
        ranked = sorted(self.unreserved, key=lambda gpu: (gpu.identity not in preferred, self._rank(gpu)))
        by_vendor: dict[str, list[Gpu]] = {}
        for gpu in ranked:
            by_vendor.setdefault(normalize_gpu_vendor(gpu.vendor), []).append(gpu)
        pairings = (pair_demands(wanted, cards, self.fits) for cards in by_vendor.values())
        portions = []
        for position, gpu in max(pairings, key=len, default={}).items():
            size = min(wanted[position].vram_bytes or gpu.vram_bytes, gpu.vram_bytes)
            portions.append(replace(self._get_offer(gpu), vram_bytes=size))
        return portions

    def take(self, portions: Iterable[Gpu]) -> None:
        """Keep chosen portions from later allocations."""
        for portion in portions:
            holder = next(gpu for gpu in self.unreserved if gpu.identity == portion.identity)
            self.unreserved.remove(holder)
            self.unreserved += cut_portion(holder, portion.vram_bytes)
            if portion.identity in self.unused_bytes:
                self.unused_bytes[portion.identity] -= portion.vram_bytes

    def fits(self, demand: Gpu, gpu: Gpu) -> bool:
        """Say whether a demand can have the unreserved rest of a card now."""
        offer, state = self._get_offer(gpu), self.states.get(gpu.identity)
        if find_mismatch(demand, offer):
            return False
        # A held card is unreserved only for work that waits for its holder.
        is_free = state is None or state.is_free_without_work(self.unused_bytes.get(gpu.identity))
        if is_free and gpu.vram_bytes == offer.vram_bytes:
            return True
        left_bytes = min(gpu.vram_bytes, self.unused_bytes.get(gpu.identity, gpu.vram_bytes))
        return 0 < demand.vram_bytes <= left_bytes and (state is None or state.accepts_shares)

    def _get_offer(self, gpu: Gpu) -> Gpu:
        return self.offered.get(gpu.identity, gpu)

    def _rank(self, gpu: Gpu) -> tuple[int, ...]:
        """Return a key that sorts idle cards first, and among those the fullest, so that large ones stay whole."""
        vendor, state = normalize_gpu_vendor(gpu.vendor), self.states.get(gpu.identity)
        is_active, used_bytes = False, 0
        if state and state.status is not GpuStatus.HELD:
            is_active = state.status is not GpuStatus.FREE or (state.use.busy_percent or 0) >= ACTIVE_PERCENT
            used_bytes = state.use.vram_used_bytes
        return (
            self._get_offer(gpu).traits.integrated,
            (*VENDOR_ORDER, vendor).index(vendor),
            is_active,
            gpu.vram_bytes,
            used_bytes,  # of two equal cards, the one without the screen
            gpu.index or 0,
        )
