"""Reads from the kernel whether SELinux lets containers open the machine's NVIDIA devices."""

from typing import Final

from node.machines.rules.gpus import get_gpu_root

# The policy counts /dev/nvidia* as devices of the X server. The second boolean opens devices of all kinds.
BOOLEANS: Final = ("container_use_xserver_devices", "container_use_devices")
ALLOW_NVIDIA_DEVICES: Final = f"sudo setsebool -P {BOOLEANS[0]} on"


def denies_nvidia_devices() -> bool:
    """Say whether the policy is enforced, and no boolean allows these devices."""
    return _is_on("enforce") and not any(_is_on(f"booleans/{name}") for name in BOOLEANS)


def _is_on(name: str) -> bool:
    try:
        # A boolean has its current value, and then the pending one.
        return (get_gpu_root() / "sys/fs/selinux" / name).read_text().startswith("1")
    except OSError:
        return False
