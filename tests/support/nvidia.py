"""An emulated NVIDIA driver with two cards: its facts, its device files and its libraries."""

import os
import stat
from pathlib import Path
from typing import Any

from workers.docker.nvidia import NvidiaDriver

UUIDS = ("GPU-3f1c9a52-0000-4000-8000-000000000001", "GPU-3f1c9a52-0000-4000-8000-000000000002")
ADDRESSES = ("00000000:01:00.0", "00000000:41:00.0")
MINORS = (1, 0)  # the driver's order need not be that of the bus
DEVICES = ("nvidia0", "nvidia1", "nvidiactl", "nvidia-uvm")
CACHE = """2 libs found in cache `/etc/ld.so.cache'
\tlibnvidia-ml.so.1 (libc6,x86-64) => {folder}/libnvidia-ml.so.1
\tlibnvidia-ml.so.1 (libc6) => /usr/lib/i386-linux-gnu/libnvidia-ml.so.1
\tlibnvidia-glcore.so.550.1 (libc6,x86-64) => {folder}/libnvidia-glcore.so.550.1
\tlibcuda.so.1 (libc6,x86-64) => {folder}/libcuda.so.1
\tlibc.so.6 (libc6,x86-64, OS ABI: Linux 3.2.0) => {folder}/libc.so.6
"""


def emulate_driver(folder: Path, *, real: bool = False) -> NvidiaDriver:
    """Return a driver whose files are in `folder`. With `real`, its device files are such, and lead to nothing."""
    driver = NvidiaDriver(folder / "dev", folder / "cards", ("cat", str(folder / "cache")))
    libraries = folder / "libraries"
    for made in (driver.devices, libraries):
        made.mkdir(exist_ok=True)
    for name in DEVICES:
        if real:
            os.mknod(driver.devices / name, stat.S_IFCHR | 0o666, os.makedev(1, 3))
        else:
            (driver.devices / name).touch()
    for address, uuid, minor in zip(ADDRESSES, UUIDS, MINORS, strict=True):
        card = driver.cards / address[4:]
        card.mkdir(parents=True, exist_ok=True)
        facts = ("Model: \t\t NVIDIA A10", f"GPU UUID: \t {uuid}", f"Device Minor: \t {minor}")
        (card / "information").write_text("\n".join(facts))
    (folder / "cache").write_text(CACHE.format(folder=libraries))
    for name in ("libcuda.so.1", "libnvidia-ml.so.1"):
        (libraries / name).write_text(name)
    return driver


def make_gpu_facts(number: int, **fields: Any) -> dict[str, Any]:
    return {"vendor": "NVIDIA", "uuid": UUIDS[number], "pci_address": ADDRESSES[number]} | fields
