"""Sums and differences of lists of GPUs, and the matching of demands with GPUs."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from capabilities.rules.refusal import Reason
from node.machines.rules.gpus import Gpu
from node.machines.rules.quantities import format_byte_size


def add_gpus(left: Sequence[Gpu], right: Sequence[Gpu]) -> tuple[Gpu, ...]:
    """Return the sum of two lists. VRAM of the same GPU is added; demands for any GPU or for a whole one stay
    separate."""
    portions: dict[tuple[str, ...], Gpu] = {}
    apart: list[Gpu] = []
    for gpu in sorted((*left, *right), key=Gpu.sort_key):
        if not gpu.identity or not gpu.vram_bytes:
            apart.append(gpu)
        elif (existing := portions.get(gpu.identity)) is not None:
            portions[gpu.identity] = replace(existing, vram_bytes=existing.vram_bytes + gpu.vram_bytes)
        else:
            portions[gpu.identity] = gpu
    return sort_gpus((*portions.values(), *apart))


def subtract_gpus(
    left: Sequence[Gpu], right: Sequence[Gpu], total: Sequence[Gpu] = ()
) -> tuple[tuple[Gpu, ...], tuple[Reason, ...]]:
    """Subtract `right` from `left`. Return the rest, and a reason for each part that is missing.

    Exact matches are taken first, then portions of the same GPU, then any GPU of the demanded kind.
    """
    remaining = list(left)
    open_demands: list[Gpu] = []
    for gpu, count in Counter(right).items():
        for _ in range(count):
            if gpu in remaining:
                remaining.remove(gpu)
            else:
                open_demands.append(gpu)
    by_kind: list[Gpu] = []
    for gpu in open_demands:
        same = [other for other in remaining if gpu.identity and other.identity == gpu.identity]
        holder = next(
            (other for other in same if gpu.vram_bytes and other.vram_bytes >= gpu.vram_bytes), None
        )
        if holder is None:
            by_kind.append(gpu)
        else:
            remaining.remove(holder)
            remaining.extend(cut_portion(holder, gpu.vram_bytes))
    chosen, reasons = match_gpus(by_kind, remaining, total)
    for portion, holder in chosen:
        remaining.remove(holder)
        remaining.extend(cut_portion(holder, portion.vram_bytes))
    return sort_gpus(remaining), reasons


def cut_portion(holder: Gpu, taken_bytes: int) -> list[Gpu]:
    """Return the rest of a GPU, or nothing if the portion takes all of it."""
    rest = holder.vram_bytes - taken_bytes
    return [replace(holder, vram_bytes=rest)] if rest else []


def match_gpus(
    wanted: Sequence[Gpu], free: Sequence[Gpu], total: Sequence[Gpu] = ()
) -> tuple[list[tuple[Gpu, Gpu]], tuple[Reason, ...]]:
    """Give each demand a GPU of its own; return (portion, free GPU it is cut from) in the order of `wanted`.

    `total`: the GPUs when nobody uses them. A demand for a whole GPU gets one only when all its VRAM is free.
    Among GPUs that fit, the one with the least free VRAM is taken, so that large ones stay whole.
    """
    whole = {gpu.identity: gpu.vram_bytes for gpu in total if gpu.identity}

    def fits(demand: Gpu, gpu: Gpu) -> bool:
        if not demand.is_satisfied_by(gpu):
            return False
        if demand.vram_bytes:
            return gpu.vram_bytes >= demand.vram_bytes
        return gpu.vram_bytes == whole.get(gpu.identity, gpu.vram_bytes)

    holders = pair_demands(wanted, sorted(free, key=lambda gpu: (gpu.vram_bytes, gpu.sort_key())), fits)
    pairs = [
        (replace(holder, vram_bytes=wanted[position].vram_bytes or holder.vram_bytes), holder)
        for position, holder in holders.items()
    ]
    unmet = (demand for position, demand in enumerate(wanted) if position not in holders)
    return pairs, tuple(_explain_missing(demand, free) for demand in unmet)


def pair_demands(
    wanted: Sequence[Gpu], ranked: Sequence[Gpu], fits: Callable[[Gpu, Gpu], bool]
) -> dict[int, Gpu]:
    """Return a different GPU for as many demands as possible, by their positions in `wanted` and in that order.

    This is a maximum matching: a demand for any GPU never takes the only one that another demand can use.
    """
    candidates = {
        demand: [slot for slot, gpu in enumerate(ranked) if fits(demand, gpu)] for demand in set(wanted)
    }
    taken: dict[int, int] = {}

    def place(position: int, tried: set[int]) -> bool:
        for slot in candidates[wanted[position]]:
            if slot in tried:
                continue
            tried.add(slot)
            if slot not in taken or place(taken[slot], tried):
                taken[slot] = position
                return True
        return False

    # Whole GPUs and large portions first: a smaller demand never pushes a larger one out.
    for position in sorted(
        range(len(wanted)), key=lambda i: (wanted[i].vram_bytes != 0, -wanted[i].vram_bytes)
    ):
        place(position, set())
    slots = {position: slot for slot, position in taken.items()}
    return {position: ranked[slots[position]] for position in sorted(slots)}


def _explain_missing(demand: Gpu, free: Sequence[Gpu]) -> Reason:
    size = f"{format_byte_size(demand.vram_bytes)} of VRAM" if demand.vram_bytes else "the whole GPU"
    kind = [gpu for gpu in free if demand.is_satisfied_by(gpu)]
    available = (
        "; ".join(f"{gpu.name}: {format_byte_size(gpu.vram_bytes)}" for gpu in kind or free) or "no GPU"
    )
    return Reason(
        check="gpus",
        path="gpus",
        message=f"no free GPU matches {demand.name}, {size}"
        if kind
        else f"this machine has no {demand.name}",
        needed=f"{demand.name}, {size}",
        available=available,
        hint="ask for less VRAM or fewer GPUs"
        if kind
        else "leave out vendor, model or identity, or name one of these"
        if free
        else "ask for no GPU, or add a machine that has one",
    )


def sort_gpus(gpus: Iterable[Gpu]) -> tuple[Gpu, ...]:
    """Return the GPUs in canonical order."""
    return tuple(sorted(gpus, key=Gpu.sort_key))
