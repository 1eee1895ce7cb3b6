"""Checks whether a desktop may suspend the machine while work runs."""

from capabilities.rules.product import DMS
from dmsweb.home import Home
from dmsweb.launch.check_result import CheckResult, find_command_error
from dmsweb.launch.service.unit import read_systemd_version
from workers.probes.power import INHIBIT_SLEEP

NAME = "sleep"
COST = "work stops when the desktop suspends the machine, in GNOME after 15 minutes without input"
DESKTOP_SETTING = (
    "switch off automatic suspend (GNOME: Settings > Power > Automatic Suspend; "
    "KDE: System Settings > Power Management)"
)
# Earlier versions ignore a lock when its own user asks for the suspend.
BINDS_OWN_USER = 257


def check_sleep_lock(home: Home, *, keep_awake: bool) -> CheckResult:
    """Say whether the site can keep the machine awake. This takes the lock for a moment."""
    if not keep_awake:
        hint = f"{DMS} machines onboard --keep-awake, or {DESKTOP_SETTING}"
        return CheckResult(NAME, False, "work does not keep this machine awake", COST, hint)
    if error := find_command_error([*INHIBIT_SLEEP, "true"]):
        command = f"sudo {DMS} site install" if home.is_service_home else f"{DMS} site autostart"
        hint = f"install polkit 121 or later and run {command}, or {DESKTOP_SETTING}"
        return CheckResult(NAME, False, f"the site cannot block sleep: {error}", COST, hint)
    version = read_systemd_version()
    if version < BINDS_OWN_USER and not home.is_service_home:
        detail = f"in systemd {version}, the site's lock does not bind the desktop of the same user"
        return CheckResult(NAME, False, detail, COST, DESKTOP_SETTING)
    return CheckResult(NAME, True, "the machine stays awake while work runs on mains power")
