"""Recognises the GPUs of Windows, which WSL2 passes through to Linux."""

from pathlib import Path
from typing import Final

from node.machines.rules.gpus import get_gpu_root

# This one device file leads to all cards.
WSL_DEVICE: Final = "dxg"


def is_wsl(devices: Path | None = None) -> bool:
    """Say whether the GPUs are those of Windows. `devices` is the folder of the device files, by default /dev."""
    return ((devices or get_gpu_root() / "dev") / WSL_DEVICE).exists()
