"""Read CPU, memory and GPUs of a service, and assume the disk, which compose files lack, and missing amounts."""

from dataclasses import dataclass, field
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from capabilities.rules.units import format_exact_size, parse_binary_size
from deployments.compose.lifecycle import parse_compose_duration_ns
from deployments.compose.notes import ComposeSection, extract_text_list
from deployments.ensemble.limits import PROJECT_VALUES, SERVICE_GPUS
from deployments.ensemble.model import OFFER
from deployments.ensemble.text.tree import Mapping, Scalar

# The reservation where the compose file says nothing. As in compose, such a service may use all that there is.
CPU_CORES: Final = "0.05"
RAM: Final = "64MiB"
DISK: Final = "0"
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


def read_sizing(service: ComposeSection, deploy: ComposeSection | None) -> Sizing:
    """Return what the service reserves, and what it may use at most."""
    resources = deploy.read_section("resources") if deploy else None
    limits = resources.read_section("limits") if resources else None
    reserved = resources.read_section("reservations") if resources else None
    sizing = Sizing()
    max_cores = _read_first_amount(
        (limits, "cpus", _parse_cores), (service, "cpus", _parse_cores), (service, "cpu_count", _parse_cores)
    ) or _read_quota_cores(service)
    min_cores = _read_first_amount((reserved, "cpus", _parse_cores))
    max_ram = _read_first_amount((limits, "memory", _normalize_size), (service, "mem_limit", _normalize_size))
    min_ram = _read_first_amount(
        (reserved, "memory", _normalize_size), (service, "mem_reservation", _normalize_size)
    )
    sizing.cores = min_cores or max_cores or sizing.cores
    sizing.ram = min_ram or max_ram or sizing.ram
    sizing.assumed = [
        *([] if max_cores or min_cores else ["cpu"]),
        *([] if max_ram or min_ram else ["ram"]),
        "disk",
    ]
    sizing.limits = {"disk": OFFER}
    # A limit alone is reserved as a whole, so that the service can rely on it.
    if min_cores or not max_cores:
        sizing.limits["cpu"] = max_cores or OFFER
    if min_ram or not max_ram:
        sizing.limits["ram"] = max_ram or OFFER
    sizing.pids = limits.read_text("pids") if limits else ""
    if reserved is not None:
        _add_reserved_devices(reserved, sizing)
    _add_gpus_field(service, sizing)
    runtime = service.read_text("runtime")
    if runtime not in ("", "runc", "nvidia"):
        service.record_error(
            "runtime",
            f"no machine offers the runtime {runtime[:40]}",
            "leave it out, if the usual isolation is enough",
        )
    if runtime == "nvidia" and not sizing.gpus:
        # So files asked for GPUs before `devices`.
        service.record_difference("runtime", "all GPUs: one is asked for", "write `gpus:` with their number")
        sizing.gpus.append({"vendor": _VENDORS["nvidia"]})
    for part in (limits, reserved, resources):
        if part is not None:
            part.report_unread_fields()
    return sizing


def _read_first_amount(*places: tuple[ComposeSection | None, str, Any]) -> str:
    """Return the first amount that is set, and note later ones that differ from it as not carried over."""
    chosen = ""
    for part, key, read in places:
        if part is None:
            continue
        text = part.read_text(key)
        if not text:
            continue
        value = read(text)
        if value is None:
            part.record_error(key, f"{text[:40]!r} is no valid amount", "such as 0.5 or 512M")
        elif not chosen:
            chosen = value
        elif value != chosen:
            part.record_difference(key, f"{text[:40]}: the deployment reserves {chosen}")
    return chosen


def _read_quota_cores(service: ComposeSection) -> str:
    """Return the cores that a quota within a period means. A period is 100 ms unless the file says otherwise."""
    quota, period = (parse_duration_us(service.read_text(key)) for key in ("cpu_quota", "cpu_period"))
    return _parse_cores(str(quota / (period or 100_000))) or "" if quota else ""


def parse_duration_us(text: str) -> float:
    """Return a number of microseconds, or a duration such as 50ms; 0 for anything else."""
    if text.isascii() and text.isdigit():
        return float(text[:15])
    return (parse_compose_duration_ns(text) or 0) / 1000 if text else 0.0


def _parse_cores(text: str) -> str | None:
    try:
        value = Decimal(text[:30])
    except InvalidOperation:
        return None
    if not value.is_finite() or not 0 < value < 100_000:
        return None
    # Cores are counted in hundredths, rounded up.
    rounded = max(value.quantize(Decimal("0.01"), rounding="ROUND_CEILING"), Decimal("0.01"))
    return f"{rounded.normalize():f}"


def read_shm_size(part: ComposeSection) -> dict[str, int]:
    """Return the member `shm_size` of a service or a build, in bytes."""
    text = part.read_text("shm_size")
    if amount := parse_binary_size(text):
        return {"shm_size": amount}
    if text not in ("", "0"):
        part.record_error("shm_size", f"{text[:40]!r} is no size", "such as 512m")
    return {}


def _normalize_size(text: str) -> str | None:
    amount = parse_binary_size(text)
    return format_exact_size(amount) if amount else None


def _add_reserved_devices(reserved: ComposeSection, sizing: Sizing) -> None:
    for path, item in reserved.read_list("devices"):
        device = ComposeSection(reserved.notes, path, item) if isinstance(item, Mapping) else None
        if device is None:
            reserved.notes.record_error(path, item.mark, "no device that can be read")
        else:
            _add_gpu_device(device, sizing)


def _add_gpus_field(service: ComposeSection, sizing: Sizing) -> None:
    for path, item in service.read_list("gpus"):
        if isinstance(item, Mapping):
            _add_gpu_device(ComposeSection(service.notes, path, item), sizing, always=True)
        elif isinstance(item, Scalar):
            service.notes.record_difference(
                path, item.mark, "`all` GPUs: one is asked for", "list as many as it needs"
            )
            sizing.gpus.append({})


def _add_gpu_device(device: ComposeSection, sizing: Sizing, *, always: bool = False) -> None:
    node = device.take("capabilities")
    kinds = extract_text_list(node) if node is not None else None
    if not always and not set(kinds or ()) & {"gpu", "nvidia", "compute"}:
        device.notes.record_difference(device.path, device.node.mark, "a device that is no GPU")
        return
    driver = device.read_text("driver").lower()
    gpu: dict[str, Any] = {"vendor": _VENDORS[driver]} if driver in _VENDORS else {}
    if driver and not gpu:
        device.record_difference("driver", f"the driver {driver[:40]}")
    if further := sorted(set(kinds or ()) - _GRANTED):
        device.record_difference(
            "capabilities", f"the driver's {', '.join(further)[:60]}: only computing is asked for"
        )
    ids = [item for _, item in device.read_list("device_ids")]
    count = device.read_text("count")
    device.report_unread_fields(reasons={"options": "options of the GPU's driver"})
    number = len(ids) or (int(count) if count.isascii() and count.isdigit() and len(count) < 10 else 0)
    if number > SERVICE_GPUS.most:
        device.notes.record_error(
            device.path, device.node.mark, SERVICE_GPUS.exceeded_message, "write several entries"
        )
        return
    device.notes.charge_limit(PROJECT_VALUES, number, device.path, device.node.mark)
    if ids:
        for item in ids:
            text = item.text if isinstance(item, Scalar) else ""
            plain = text.isascii() and text.isdigit() and len(text) < 5
            sizing.gpus.append(gpu | ({"index": int(text)} if plain else {"uuid": text} if text else {}))
        return
    if not number:
        device.notes.record_difference(
            device.format_path("count"),
            device.locate_key("count"),
            f"{count or 'all'} GPUs: one is asked for",
            "write their number",
        )
        number = 1
    sizing.gpus += [dict(gpu) for _ in range(number)]
