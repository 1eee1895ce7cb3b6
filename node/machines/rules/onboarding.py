"""The limits of onboarding, and the check of an offer against them.

Cores: from 1 to all of the machine. RAM and the VRAM of each GPU: 10 % to 90 %. Disk: from 1 GiB to 90 % of what is
free where work is stored. All of it must be free on the machine now, and cover what is committed and allocated.
An amount that stays as it is need not be free again, and a whole card is offered whatever its owner does with it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.units import GIB
from node.machines.rules.gpu_arithmetic import sort_gpus
from node.machines.rules.gpus import VRAM_ROUNDING_BYTES, Gpu
from node.machines.rules.hardware import HardwareFacts
from node.machines.rules.ledger import NOTHING, Headroom, list_headroom_gaps
from node.machines.rules.quantities import format_byte_size, format_cores, parse_bytes, parse_centicores
from node.machines.rules.resources import Resources, ShortageError, subtract_resources

ALL_GPUS: Final = "all"
MIB: Final = 1 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class OnboardingLimits:
    """The numbers of the checks; the defaults of the product are in `capabilities.config.numbers`."""

    min_centicores: int = 100
    min_percent: int = 10
    max_percent: int = 90
    min_disk_bytes: int = 1 << 30

    def compute_bounds(self, total: int) -> tuple[int, int]:
        """Return the lowest and the highest amount of `total` that may be offered."""
        return -(-total * self.min_percent // 100), total * self.max_percent // 100


@dataclass(frozen=True, slots=True)
class OnboardingOffer:
    """The amounts that an owner asks to offer. `gpus` None: every dedicated GPU at the upper bound."""

    cpu_centicores: int
    ram_bytes: int
    disk_bytes: int
    gpus: tuple[Gpu, ...] | None = None
    no_gpu: bool = False


def make_default_offer(
    facts: HardwareFacts, limits: OnboardingLimits, *, ram_free_bytes: int, disk_free_bytes: int
) -> OnboardingOffer:
    """Return a first offer: half of the cores, the memory and the free disk, and the dedicated GPUs."""
    ram_bytes = min(facts.ram_bytes // 2, ram_free_bytes * limits.max_percent // 100)
    return OnboardingOffer(
        max(limits.min_centicores, facts.cpu_centicores // 200 * 100),
        max(limits.compute_bounds(facts.ram_bytes)[0], ram_bytes // MIB * MIB),
        max(limits.min_disk_bytes, disk_free_bytes // 2 // GIB * GIB),
    )


def parse_onboarding_offer(
    resources: Mapping[str, Any], gpus_text: str, no_gpu: bool, facts: HardwareFacts, base: OnboardingOffer
) -> tuple[OnboardingOffer, tuple[Reason, ...]]:
    """Return the offer in an onboard request and a reason for each part that cannot be read.

    `resources` is the original's object: `cpu.cores`, `ram.size`, `disk.size` (a number is GiB, a text may carry a
    unit), `gpus`. `gpus_text` is `index:VRAM,index:VRAM` in GiB, or `all`; an index alone offers the whole card.
    Anything that is left out is taken from `base`.
    """
    reasons: list[Reason] = []
    values = {"cpu.cores": base.cpu_centicores, "ram.size": base.ram_bytes, "disk.size": base.disk_bytes}
    for path, read in (
        ("cpu.cores", parse_centicores),
        ("ram.size", parse_bytes),
        ("disk.size", parse_bytes),
    ):
        part, name = path.split(".")
        value = (resources.get(part) or {}).get(name)
        try:
            if value is not None:
                values[path] = read(value, path)
        except ValueError as error:
            reasons.append(_build_parse_error_reason(path, error))
    gpus: tuple[Gpu, ...] | None = None
    gpu_documents = resources.get("gpus") or ()
    if no_gpu and (gpus_text or gpu_documents):
        reasons.append(_build_parse_error_reason("gpus", ValueError("NoGPU and GPUs exclude each other")))
    elif no_gpu:
        gpus = ()
    elif not gpus_text and not gpu_documents:
        gpus, no_gpu = base.gpus, base.no_gpu
    elif gpus_text.strip().lower() != ALL_GPUS:
        try:
            wanted = (
                _parse_gpu_list(gpus_text)
                if gpus_text
                else [_parse_gpu_document(item) for item in gpu_documents]
            )
            gpus = _match_installed_gpus(wanted, facts)
        except ValueError as error:
            reasons.append(_build_parse_error_reason("gpus", error))
    offer = OnboardingOffer(values["cpu.cores"], values["ram.size"], values["disk.size"], gpus, no_gpu)
    return offer, tuple(reasons)


def validate_onboarding_offer(
    offer: OnboardingOffer,
    facts: HardwareFacts,
    *,
    limits: OnboardingLimits,
    disk_free_bytes: int,
    headroom: Headroom,
    reserved: Resources,
    before: Resources = NOTHING,
) -> Resources:
    """Return the resources to onboard. Raise Refusal with every broken limit and the range that is allowed.

    `disk_free_bytes` and `headroom` count what the node's own allocations use as free, since these may keep it.
    """
    gpus = _offer_maximum_vram(facts.dedicated_gpus, limits) if offer.gpus is None else offer.gpus
    gpus = tuple(gpu if gpu in before.gpus else _clamp_vram(gpu, facts, limits) for gpu in gpus)
    amount = Resources(offer.cpu_centicores, offer.ram_bytes, offer.disk_bytes, sort_gpus(gpus))
    changed = replace(amount, gpus=tuple(gpu for gpu in gpus if gpu not in before.gpus))
    unchanged = _find_unchanged_paths(amount, before)
    broken = _list_limit_violations(changed, facts, limits, disk_free_bytes)
    broken = tuple(reason for reason in broken if reason.path not in unchanged)
    out = unchanged | {reason.path for reason in broken}
    busy = tuple(reason for reason in _list_high_usage_reasons(changed, headroom) if reason.path not in out)
    demand: tuple[Reason, ...] = ()
    try:
        subtract_resources(amount, reserved)
    except ShortageError as shortage:
        demand = tuple(
            replace(
                reason,
                check=f"demand.{reason.check}",
                message=f"Demand too high: {reason.message}",
                hint="offer at least what is committed and allocated, or shut down deployments first",
            )
            for reason in shortage.reasons
        )
    reasons = (*broken, *busy, *demand)
    if reasons:
        code = "capacity_not_met" if broken else "machine_has_high_usage" if busy else "demand_too_high"
        raise build_onboarding_refusal(code, reasons)
    return amount


def _find_unchanged_paths(amount: Resources, before: Resources) -> set[str]:
    sizes = {
        "ram.size": (amount.ram_bytes, before.ram_bytes),
        "disk.size": (amount.disk_bytes, before.disk_bytes),
    }
    return {path for path, (new, old) in sizes.items() if new == old > 0}


def build_onboarding_refusal(code: str, reasons: tuple[Reason, ...]) -> Refusal:
    """Return the refusal of an onboarding with all its reasons."""
    title = f"{code.replace('_', ' ')}: "
    detail = title + "; ".join(reason.message.removeprefix(title) for reason in reasons)
    status = 400 if code in ("bad_request", "capacity_not_met") else 409
    return Refusal(code, detail, status=status, hint=reasons[0].hint, reasons=reasons)


def _list_limit_violations(
    amount: Resources, facts: HardwareFacts, limits: OnboardingLimits, disk_free_bytes: int
) -> tuple[Reason, ...]:
    reasons = []

    def check_range(path: str, value: int, low: int, high: int, show: Any) -> None:
        if low <= value <= high:
            return
        # Round the lowest value up and the highest down, so that both shown limits are accepted.
        minimum = format_byte_size(low, up=True) if show is format_byte_size else show(low)
        what = path.split(".")[0] if not path.startswith("cpu") else "cores"
        if low > high:
            message = f"{what}: out of range, {minimum} at least, but only {show(high)} can be offered here"
            hint = "free some space on this machine first"
        else:
            message = f"{what} must be between {minimum} and {show(high)}, not {show(value)}"
            hint = f"offer {minimum} to {show(high)}"
        available = f"{minimum} to {show(high)}"
        reasons.append(Reason("capacity", message, path, needed=show(value), available=available, hint=hint))

    check_range("cpu.cores", amount.cpu_centicores, limits.min_centicores, facts.cpu_centicores, format_cores)
    check_range("ram.size", amount.ram_bytes, *limits.compute_bounds(facts.ram_bytes), format_byte_size)
    max_disk = disk_free_bytes * limits.max_percent // 100
    check_range("disk.size", amount.disk_bytes, limits.min_disk_bytes, max_disk, format_byte_size)
    machine = {gpu.identity: gpu for gpu in facts.gpus}
    for gpu in amount.gpus:
        total = machine[gpu.identity].vram_bytes
        check_range(f"gpus.{gpu.index}.vram", gpu.vram_bytes, *limits.compute_bounds(total), format_byte_size)
    return tuple(reasons)


def _list_high_usage_reasons(amount: Resources, headroom: Headroom) -> tuple[Reason, ...]:
    # Disk has a limit of its own, which is stricter than what is free.
    reasons = list(
        list_headroom_gaps(replace(headroom, disk_bytes=None), amount, title="machine has high usage")
    )
    for gpu in amount.gpus:
        free = headroom.gpu_vram_bytes.get(gpu.identity, gpu.vram_bytes)
        if free < gpu.vram_bytes and not gpu.is_offered_whole:
            reasons.append(
                Reason(
                    check="machine.gpus",
                    path=f"gpus.{gpu.index}.vram",
                    message=f"machine has high usage: {gpu.name}: {format_byte_size(free)} of VRAM are free",
                    needed=format_byte_size(gpu.vram_bytes),
                    available=format_byte_size(free),
                    hint=f"offer {format_byte_size(free)} or less, or stop the programs that use this GPU",
                )
            )
    return tuple(reasons)


def _parse_gpu_list(text: str) -> list[Gpu]:
    wanted = []
    for part in filter(None, (item.strip() for item in text.split(","))):
        index, _, size = part.partition(":")
        if not index.strip().isdigit():
            raise ValueError(f'gpus: {part!r} is not index:VRAM, for example "0:4,1:8" (GiB), or "all"')
        vram = parse_bytes(size.strip(), f"gpus.{index}.vram") if size.strip() else 0
        wanted.append(Gpu(index=int(index), vram_bytes=vram))
    return wanted


def _parse_gpu_document(item: Mapping[str, Any]) -> Gpu:
    sizeless = {name: value for name, value in item.items() if name not in ("vram", "vram_bytes")}
    size = item.get("vram", item.get("vram_bytes"))
    vram = parse_bytes(size, "gpus.vram") if size else 0
    return replace(Gpu.parse(sizeless), vram_bytes=vram)


def _match_installed_gpus(wanted: Sequence[Gpu], facts: HardwareFacts) -> tuple[Gpu, ...]:
    """Return the machine's GPUs that `wanted` names, each with the VRAM asked for (0: the upper bound)."""
    installed = ", ".join(f"{gpu.index} ({gpu.model})" for gpu in facts.gpus) or "none"
    chosen: dict[tuple[str, ...], Gpu] = {}
    for gpu in wanted:
        fits = [other for other in facts.gpus if gpu.is_satisfied_by(other) and other.identity not in chosen]
        if not fits:
            raise ValueError(
                f"{gpu.name} is not a GPU of this machine, or named twice; this machine has: {installed}"
            )
        chosen[fits[0].identity] = replace(fits[0], vram_bytes=gpu.vram_bytes)
    return tuple(chosen.values())


def _offer_maximum_vram(gpus: Sequence[Gpu], limits: OnboardingLimits) -> tuple[Gpu, ...]:
    return tuple(replace(gpu, vram_bytes=limits.compute_bounds(gpu.vram_bytes)[1]) for gpu in gpus)


def _clamp_vram(gpu: Gpu, facts: HardwareFacts, limits: OnboardingLimits) -> Gpu:
    machine = next(other for other in facts.gpus if other.identity == gpu.identity)
    max_vram = limits.compute_bounds(machine.vram_bytes)[1]
    rounded = max_vram < gpu.vram_bytes <= max_vram + VRAM_ROUNDING_BYTES
    return replace(gpu, vram_bytes=max_vram) if rounded or not gpu.vram_bytes else gpu


def _build_parse_error_reason(path: str, error: ValueError) -> Reason:
    return Reason(
        "request", str(error), path, hint='write for example cpu 2, ram "4GiB", disk "20GiB", gpus "0:4"'
    )
