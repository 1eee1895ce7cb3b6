"""Chooses the cards of one machine for its allocations, and explains why an allocation gets none."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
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

GB: Final = 10**9
GIB: Final = 1 << 30
KINDS_SHOWN: Final = 3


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


def explain_gpu_shortage(wanted: Sequence[Gpu], supply: GpuSupply, installed: Sequence[Gpu]) -> Reason:
    """Return a reason such as `2 GPUs wanted, 1 free; its owner uses the other`. `installed`: all cards there."""
    offered = list(supply.offered.values())
    chosen = {portion.identity for portion in supply.choose(wanted)}
    suitable = [offer for offer in offered if not all(find_mismatch(demand, offer) for demand in set(wanted))]
    obstacles = Counter(
        _describe_obstacle(wanted, offer, supply) for offer in suitable if offer.identity not in chosen
    )
    clauses = []
    for (before, after), number in obstacles.items():
        which = "the other" if chosen and obstacles.total() == 1 else str(number)
        clauses.append(f"{before} {which}{after}")

    if _could_meet(wanted, offered):
        hint = "wait until one is free (--queue), or ask for fewer or smaller GPUs"
        if any(state.status is GpuStatus.FAULTY for state in supply.states.values()):
            hint = f"the machine's owner can examine the card with {DMS} doctor; --queue waits for it"
        elif smaller_offer := _suggest_smaller_offer(suitable, supply):
            hint += (
                f"; its owner can offer only the unused memory: {DMS} machines onboard --gpus {smaller_offer}"
            )
    elif _could_meet(wanted, installed):
        clauses.append("the machine has enough, but its offer does not")
        hint = f"its owner can offer more with {DMS} machines onboard --gpus all"
    else:
        unsuitable = [offer for offer in offered if offer not in suitable]
        clauses += dict.fromkeys(f"{offer.kind} {find_mismatch(wanted[0], offer)}" for offer in unsuitable)
        hint = "ask for fewer or other GPUs, or add a machine that has them"
        if not offered:
            clauses.append("this machine offers no GPU")
            hint = "ask for no GPU, or add a machine that has one"

    needed, available = _describe_demands(wanted), f"{len(chosen)} free"
    message = "; ".join([f"{needed} wanted, {available}", *clauses])
    return Reason("gpus", message, "gpus", needed, available, hint, shortage_cause="; ".join(clauses))


def _could_meet(wanted: Sequence[Gpu], cards: Sequence[Gpu]) -> bool:
    return len(pair_demands(wanted, cards, lambda demand, card: not find_mismatch(demand, card))) == len(
        wanted
    )


def _suggest_smaller_offer(suitable: Sequence[Gpu], supply: GpuSupply) -> str:
    """Return an offer `INDEX:GIB` that frees a card whose owner only holds memory on it, or an empty text."""
    for offer in suitable:
        state = supply.states.get(offer.identity)
        if state is None or state.status is not GpuStatus.USED_BY_OWNER:
            continue
        if state.accepts_shares and (unused_gib := state.use.vram_free_bytes // GIB):
            return f"{offer.index}:{unused_gib}"
    return ""


def _describe_obstacle(wanted: Sequence[Gpu], offer: Gpu, supply: GpuSupply) -> tuple[str, str]:
    """Return why a suitable card was not chosen, as the words before and after the number of such cards."""
    state = supply.states.get(offer.identity)
    if state and state.status is GpuStatus.FAULTY:
        return "a fault has taken out", f" ({state.reason})"
    if state and state.status is GpuStatus.USED_BY_OWNER:
        return "its owner uses", ""
    rests = (gpu for gpu in supply.unreserved if gpu.identity == offer.identity)
    if any(supply.fits(demand, rest) for rest in rests for demand in set(wanted)):
        return "it cannot also have", " (a service has GPUs of one vendor, each as it is asked for)"
    if state and state.status is GpuStatus.HELD:
        return "other work holds", ""
    return "services before it take", ""


def _describe_demands(wanted: Sequence[Gpu]) -> str:
    number = "1 GPU" if len(wanted) == 1 else f"{len(wanted)} GPUs"
    kinds = list(dict.fromkeys(filter(None, map(_describe_demand, wanted))))
    return f"{number} ({' and '.join(kinds[:KINDS_SHOWN])})" if kinds else number


def _describe_demand(demand: Gpu) -> str:
    parts = []
    if demand.model or demand.identity:
        parts.append(demand.name)
    elif demand.vendor:
        parts.append(demand.vendor)
    if size := max(demand.vram_bytes, demand.min_memory_bytes):
        parts.append(format_byte_size(size, up=True) if size % GB else f"{size // GB} GB")
    if demand.min_cuda:
        parts.append(f"CUDA {demand.min_cuda}")
    if demand.min_compute_capability:
        parts.append(f"compute capability {demand.min_compute_capability}")
    return ", ".join(parts)
