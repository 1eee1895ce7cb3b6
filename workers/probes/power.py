"""The machine's power supply, and the command that keeps it from suspending."""

from pathlib import Path
from typing import Final

from workers.probes.cgroup import read_kernel_file

POWER_SUPPLIES: Final = Path("/sys/class/power_supply")
# Holds logind's lock while the command after it runs. An `idle` lock could keep the screen from locking.
INHIBIT_SLEEP: Final = (
    "systemd-inhibit",
    "--what=sleep",
    "--mode=block",
    "--who=dmsweb",
    '--why=Work is running. To suspend, choose "Take my machine back" in the dashboard.',
)


def is_on_battery(supplies: Path = POWER_SUPPLIES) -> bool:
    """Say whether the machine runs on its battery. That of a mouse or a game controller does not count."""
    return any(
        read_kernel_file(supply / "status") == "Discharging"
        and read_kernel_file(supply / "scope") != "Device"
        for supply in supplies.glob("*")
    )
