"""Reads the GPUs of AMD and Intel from sysfs."""

from pathlib import Path

from node.machines.rules.gpus import AMD, INTEL, Gpu, GpuTraits
from node.machines.rules.hardware import GpuUse
from workers.probes.cgroup import read_kernel_file

SYSFS_VENDORS = {"0x1002": AMD, "0x8086": INTEL}
INTEGRATED_MAX_BYTES = 1 << 30


def read_sysfs_gpus(drm: Path, first_index: int) -> list[GpuUse]:
    """Return the cards in the kernel's folder of display devices, with their use."""
    uses: list[GpuUse] = []
    for card in sorted(drm.glob("card[0-9]*"), key=lambda path: (len(path.name), path.name)):
        device = card / "device"
        vendor = SYSFS_VENDORS.get(read_kernel_file(device / "vendor"))
        if vendor is None or "-" in card.name:  # card0-HDMI-A-1 is a connector
            continue
        busy = read_kernel_file(device / "gpu_busy_percent")
        size = _parse_number(read_kernel_file(device / "mem_info_vram_total"))
        gpu = Gpu(
            index=first_index + len(uses),
            vendor=vendor,
            model=read_kernel_file(device / "product_name")
            or f"{vendor} {read_kernel_file(device / 'device')}".strip(),
            uuid=read_kernel_file(device / "unique_id"),
            pci_address=device.resolve().name.lower(),
            vram_bytes=size,
            traits=GpuTraits(memory_bytes=size, integrated=_is_integrated(vendor, device, size)),
        )
        used = _parse_number(read_kernel_file(device / "mem_info_vram_used"))
        uses.append(
            GpuUse(
                gpu,
                used,
                float(busy) if busy.isdigit() else None,
                temperature_celsius=_read_sensor(device, "temp1_input", 1_000),
                power_watts=_read_sensor(device, "power1_average", 1_000_000),
                power_limit_watts=_read_sensor(device, "power1_cap", 1_000_000),
            )
        )
    return uses


def _is_integrated(vendor: str, device: Path, vram_bytes: int) -> bool:
    if vendor == INTEL:
        return device.resolve().name.startswith("0000:00:")  # a card is behind a bridge, on another bus
    # The firmware may set much memory aside for a processor's graphics, but only that has a northbridge voltage.
    sensors = map(read_kernel_file, device.glob("hwmon/hwmon*/in1_label"))
    return vram_bytes <= INTEGRATED_MAX_BYTES or "vddnb" in sensors


def _read_sensor(device: Path, name: str, unit: int) -> float | None:
    """Return what a sensor of the card says, divided by `unit`; None if there is no such sensor."""
    texts = (read_kernel_file(folder / name) for folder in sorted((device / "hwmon").glob("hwmon*")))
    return next((int(text) / unit for text in texts if text.isdigit()), None)


def _parse_number(text: str) -> int:
    return int(text) if text.isdigit() else 0
