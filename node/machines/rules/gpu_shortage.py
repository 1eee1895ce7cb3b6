"""Explains why an allocation does not get its GPUs."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from node.machines.rules.gpu_arithmetic import pair_demands
from node.machines.rules.gpu_choice import GpuSupply, find_mismatch
from node.machines.rules.gpu_state import GpuStatus
from node.machines.rules.gpus import Gpu
from node.machines.rules.quantities import format_byte_size

GB: Final = 10**9
GIB: Final = 1 << 30
KINDS_SHOWN: Final = 3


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
