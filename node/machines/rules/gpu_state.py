"""The state of a card: free, held by work, used by its owner, or faulty. Placement and every display use this."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from types import MappingProxyType
from typing import Final

from capabilities.config.numbers import NUMBERS
from node.machines.rules.gpus import Gpu
from node.machines.rules.hardware import GpuUse
from node.machines.rules.quantities import format_byte_size

NOT_REPORTED: Final = "its driver does not report it"
NO_FAULTS: Final[Mapping[str, str]] = MappingProxyType({})
# A card on which no program runs has less memory in use than this.
EMPTY_CARD_BYTES: Final = 512 << 20


class GpuStatus(StrEnum):
    """Whether work can have a card."""

    FREE = "free"
    HELD = "held"
    USED_BY_OWNER = "used_by_owner"
    FAULTY = "faulty"


@dataclass(frozen=True, slots=True)
class GpuState:
    """A card with its status, the reason for that, and its newest figures."""

    gpu: Gpu
    status: GpuStatus
    reason: str
    use: GpuUse

    @property
    def is_usable(self) -> bool:
        """Whether work has the card, or can have it."""
        return self.status in (GpuStatus.FREE, GpuStatus.HELD)

    def is_free_without_work(self, unused_bytes: int | None) -> bool:
        """Say whether the card is free once its holders have ended, and leave so much of it unused."""
        if self.status is not GpuStatus.HELD or unused_bytes is None:
            return self.is_usable
        return self.use.gpu.vram_bytes - unused_bytes <= _compute_tolerated_bytes(self.gpu, self.use)

    @property
    def accepts_shares(self) -> bool:
        """Whether a demand for some VRAM may have what is left of it."""
        if self.status is GpuStatus.USED_BY_OWNER:
            return not _is_computing(self.use)
        return self.status is not GpuStatus.FAULTY


def make_gpu_key(gpu: Gpu) -> str:
    """Return the key under which facts about a card are stored."""
    return ":".join(gpu.identity)


def find_gpu_states(
    offered: Iterable[Gpu],
    uses: Iterable[GpuUse],
    held: Iterable[Gpu] = (),
    faults: Mapping[str, str] = NO_FAULTS,
) -> list[GpuState]:
    """Return the state of each offered card, from a measurement, the portions in the ledger, and the stored faults."""
    use_by_identity = {use.gpu.identity: use for use in uses}
    held_identities = {portion.identity for portion in held}
    states = []
    for gpu in offered:
        use = use_by_identity.get(gpu.identity)
        fault = faults.get(make_gpu_key(gpu))
        if fault or use is None:
            status, reason = GpuStatus.FAULTY, fault or NOT_REPORTED
        elif gpu.identity in held_identities:
            status, reason = GpuStatus.HELD, ""
        elif _is_computing(use):
            status, reason = GpuStatus.USED_BY_OWNER, f"other programs keep it {use.busy_percent:.0f} % busy"
        elif use.vram_used_bytes > _compute_tolerated_bytes(gpu, use):
            status, reason = (
                GpuStatus.USED_BY_OWNER,
                f"other programs use {format_byte_size(use.vram_used_bytes)}",
            )
        else:
            status, reason = GpuStatus.FREE, ""
        states.append(GpuState(gpu, status, reason, use or GpuUse(gpu)))
    return states


def _is_computing(use: GpuUse) -> bool:
    # A card without processes reports full load while its driver starts, and for a moment after a job.
    has_programs = use.process_count != 0 or _has_unlisted_programs(use)
    return has_programs and (use.busy_percent or 0) >= NUMBERS.gpu_owner_percent


def _has_unlisted_programs(use: GpuUse) -> bool:
    """Say whether programs use the card that its driver does not list, as those of Windows do under WSL2."""
    return use.process_count == 0 and use.vram_used_bytes > EMPTY_CARD_BYTES


def compute_desktop_bytes(card: Gpu) -> int:
    """Return how much of a card's memory a desktop with a browser may take."""
    return min(NUMBERS.gpu_desktop_bytes, card.vram_bytes // 4)


def _compute_tolerated_bytes(offer: Gpu, use: GpuUse) -> int:
    """Return how much other programs may use of a free card: a desktop's share, or all that is not offered."""
    card = use.gpu
    desktop_bytes = compute_desktop_bytes(card)
    if _has_unlisted_programs(use):
        # The desktop of Windows takes more than those of Linux: 2.8 GiB have been seen on a card of 8 GiB.
        desktop_bytes = min(NUMBERS.gpu_desktop_bytes, card.vram_bytes // 2)
    return max(desktop_bytes, card.vram_bytes - offer.vram_bytes)
