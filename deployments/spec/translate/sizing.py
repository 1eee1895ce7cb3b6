"""Read CPU, memory and GPUs of a service, and assume the disk, which compose files lack, and missing amounts."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from deployments.spec.ensemble.limits import PROJECT_VALUES, SERVICE_GPUS
from deployments.spec.ensemble.model import OFFER
from deployments.spec.ensemble.text.tree import Mapping, Scalar
from deployments.spec.translate.health import duration_ns
from deployments.spec.translate.notes import Section, words

# The reservation where the compose file says nothing. As in compose, such a service may use all that there is.
CPU_CORES: Final = "0.05"
RAM: Final = "64MiB"
DISK: Final = "0"
_BYTES = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,9})?)\s*([kmgtKMGT]?)(?:[iI]?[bB])?")
_POWERS = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4}
_VENDORS = {"nvidia": "NVIDIA", "amd": "AMD"}
# NVIDIA's toolkit gives these capabilities to a container that asks for a GPU.
_GRANTED = frozenset({"gpu", "nvidia", "compute", "utility"})


@dataclass(slots=True)
class Sizing:
    """The resources in the form of the ensemble.

    `assumed` names the parts that the compose file does not set, `limits` has what the service may use beyond.
    """

    cores: str = CPU_CORES
    ram: str = RAM
    disk: str = DISK
    gpus: list[dict[str, Any]] = field(default_factory=list)
    assumed: list[str] = field(default_factory=list)
    limits: dict[str, str] = field(default_factory=dict)
    pids: str = ""


def read_sizing(service: Section, deploy: Section | None) -> Sizing:
    """Return what the service reserves, and what it may use at most."""
    resources = deploy.part("resources") if deploy else None
    limits = resources.part("limits") if resources else None
    reserved = resources.part("reservations") if resources else None
    found = Sizing()
    most_cores = _first(
        (limits, "cpus", _cores), (service, "cpus", _cores), (service, "cpu_count", _cores)
    ) or _quota_cores(service)
    least_cores = _first((reserved, "cpus", _cores))
    most_ram = _first((limits, "memory", _size), (service, "mem_limit", _size))
    least_ram = _first((reserved, "memory", _size), (service, "mem_reservation", _size))
    found.cores = least_cores or most_cores or found.cores
    found.ram = least_ram or most_ram or found.ram
    found.assumed = [
        *([] if most_cores or least_cores else ["cpu"]),
        *([] if most_ram or least_ram else ["ram"]),
        "disk",
    ]
    found.limits = {"disk": OFFER}
    # A limit alone is reserved as a whole, so that the service can rely on it.
    if least_cores or not most_cores:
        found.limits["cpu"] = most_cores or OFFER
    if least_ram or not most_ram:
        found.limits["ram"] = most_ram or OFFER
    found.pids = limits.text("pids") if limits else ""
    if reserved is not None:
        _devices(reserved, found)
    _gpus_key(service, found)
    runtime = service.text("runtime")
    if runtime not in ("", "runc", "nvidia"):
        service.lost("runtime", f"the runtime {runtime[:40]}: the engine's usual one runs the service")
    if runtime == "nvidia" and not found.gpus:
        # So files asked for GPUs before `devices`.
        service.lost("runtime", "all GPUs: one is asked for", "write `gpus:` with their number")
        found.gpus.append({"vendor": _VENDORS["nvidia"]})
    for part in (limits, reserved, resources):
        if part is not None:
            part.rest()
    return found


def _first(*places: tuple[Section | None, str, Any]) -> str:
    """Return the first amount that is set, and note later ones that differ from it as not carried over."""
    chosen = ""
    for part, key, read in places:
        if part is None:
            continue
        text = part.text(key)
        if not text:
            continue
        value = read(text)
        if value is None:
            part.lost(key, f"{text[:40]!r} is no valid amount", "such as 0.5 or 512M")
        elif not chosen:
            chosen = value
        elif value != chosen:
            part.lost(key, f"{text[:40]}: the ensemble reserves {chosen}")
    return chosen


def _quota_cores(service: Section) -> str:
    """Return the cores that a quota within a period means. A period is 100 ms unless the file says otherwise."""
    quota, period = (duration_us(service.text(key)) for key in ("cpu_quota", "cpu_period"))
    return _cores(str(quota / (period or 100_000))) or "" if quota else ""


def duration_us(text: str) -> float:
    """Return a number of microseconds, or a duration such as 50ms; 0 for anything else."""
    if text.isascii() and text.isdigit():
        return float(text[:15])
    return (duration_ns(text) or 0) / 1000 if text else 0.0


def _cores(text: str) -> str | None:
    try:
        value = Decimal(text[:30])
    except InvalidOperation:
        return None
    if not value.is_finite() or not 0 < value < 100_000:
        return None
    # Cores are counted in hundredths, rounded up.
    rounded = max(value.quantize(Decimal("0.01"), rounding="ROUND_CEILING"), Decimal("0.01"))
    return f"{rounded.normalize():f}"


def shared_memory(part: Section) -> dict[str, int]:
    """Return the member `shm_size` of a service or a build, in bytes."""
    text = part.text("shm_size")
    if amount := _bytes(text):
        return {"shm_size": amount}
    if text not in ("", "0"):
        part.lost("shm_size", f"{text[:40]!r} is no size", "such as 512m")
    return {}


def _bytes(text: str) -> int:
    """Return a size as compose reads it, or 0. Its `gb` is 1024 times its `mb`, unlike that of an ensemble."""
    match = _BYTES.fullmatch(text.strip())
    amount = int(Decimal(match[1]) * 1024 ** _POWERS[match[2].lower()]) if match else 0
    return amount if amount < 1 << 60 else 0


def _size(text: str) -> str | None:
    if not (amount := _bytes(text)):
        return None
    for unit, factor in (("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)):
        if amount % factor == 0:
            return f"{amount // factor}{unit}"
    return f"{amount}B"


def _devices(reserved: Section, found: Sizing) -> None:
    for path, item in reserved.rows("devices"):
        device = Section(reserved.notes, path, item) if isinstance(item, Mapping) else None
        if device is None:
            reserved.notes.lost(path, item.mark, "no device that can be read")
        else:
            _device(device, found)


def _gpus_key(service: Section, found: Sizing) -> None:
    for path, item in service.rows("gpus"):
        if isinstance(item, Mapping):
            _device(Section(service.notes, path, item), found, always=True)
        elif isinstance(item, Scalar):
            service.notes.lost(path, item.mark, "`all` GPUs: one is asked for", "list as many as it needs")
            found.gpus.append({})


def _device(device: Section, found: Sizing, *, always: bool = False) -> None:
    node = device.take("capabilities")
    kinds = words(node) if node is not None else None
    if not always and not set(kinds or ()) & {"gpu", "nvidia", "compute"}:
        device.notes.lost(device.path, device.node.mark, "a device that is no GPU")
        return
    driver = device.text("driver").lower()
    one: dict[str, Any] = {"vendor": _VENDORS[driver]} if driver in _VENDORS else {}
    if driver and not one:
        device.lost("driver", f"the driver {driver[:40]}")
    if further := sorted(set(kinds or ()) - _GRANTED):
        device.lost("capabilities", f"the driver's {', '.join(further)[:60]}: only computing is asked for")
    ids = [item for _, item in device.rows("device_ids")]
    count = device.text("count")
    device.rest(why={"options": "options of the GPU's driver"})
    number = len(ids) or (int(count) if count.isascii() and count.isdigit() and len(count) < 10 else 0)
    if number > SERVICE_GPUS.most:
        device.notes.refuse(device.path, device.node.mark, SERVICE_GPUS.exceeded, "write several entries")
        return
    device.notes.count(PROJECT_VALUES, number, device.path, device.node.mark)
    if ids:
        for item in ids:
            text = item.text if isinstance(item, Scalar) else ""
            plain = text.isascii() and text.isdigit() and len(text) < 5
            found.gpus.append(one | ({"index": int(text)} if plain else {"uuid": text} if text else {}))
        return
    if not number:
        device.notes.lost(
            device.at("count"),
            device.mark("count"),
            f"{count or 'all'} GPUs: one is asked for",
            "write their number",
        )
        number = 1
    found.gpus += [dict(one) for _ in range(number)]
