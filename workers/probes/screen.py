"""Finds out whether somebody may sit at this machine."""

from collections.abc import Iterable

from node.machines.rules.gpus import get_gpu_root
from node.machines.rules.hardware import GpuUse
from workers.probes.cgroup import read_kernel_file
from workers.probes.gpu_sysfs import SYSFS_VENDORS
from workers.probes.wsl import is_wsl

# A server's management controller and a virtual machine's adapter always report a screen, so they do not count.
GPU_VENDOR_IDS = {"0x10de", *SYSFS_VENDORS}


def has_screen(gpu_uses: Iterable[GpuUse]) -> bool:
    """Say whether a GPU of this machine drives a screen. WSL2 cannot tell, but it runs on desktops."""
    # NVIDIA's driver lists its connectors in sysfs only with the option `modeset`.
    return is_wsl() or any(use.drives_screen for use in gpu_uses) or _has_connected_output()


def _has_connected_output() -> bool:
    drm = get_gpu_root() / "sys/class/drm"
    return any(
        read_kernel_file(connector / "status") == "connected"
        and read_kernel_file(drm / connector.name.partition("-")[0] / "device/vendor") in GPU_VENDOR_IDS
        for connector in drm.glob("card*-*")
    )
