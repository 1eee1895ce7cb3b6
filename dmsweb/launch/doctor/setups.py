"""Recognises setups that need a step by the machine's owner: snap's Docker, a rootless engine, WSL2 and ufw.

Each check returns None on other machines. `root` is the root of the file system.
"""

from __future__ import annotations

import os
import pwd
import re
from pathlib import Path

from dmsweb.home import Home
from dmsweb.launch.doctor.check import CheckResult
from dmsweb.launch.doctor.containers import read_traits

ROOT = Path("/")


def check_snap() -> CheckResult | None:
    """Recognise the snap of Docker by its data folder."""
    traits = read_traits()
    if traits is None or not traits.root.startswith("/var/snap/docker/"):
        return None
    return CheckResult(
        "snap",
        False,
        "Docker is a snap, which refuses no-new-privileges and sees only some folders",
        "guests, the firewall and routers do not start, and volumes may fail",
        "save what you need of its containers and volumes, then: snap remove docker; apt-get install docker.io",
    )


def check_rootless(root: Path = ROOT) -> CheckResult | None:
    """Check that a rootless engine outlives the login of its user."""
    traits = read_traits()
    if traits is None or not traits.rootless:
        return None
    user = pwd.getpwuid(os.getuid()).pw_name
    if _has_systemd(root) and not (root / "var/lib/systemd/linger" / user).exists():
        detail = "the engine is rootless, and runs only while you are logged in"
        return CheckResult(
            "rootless", False, detail, "containers end when you log out", f"loginctl enable-linger {user}"
        )
    return CheckResult("rootless", True, "the engine is rootless; publish ports from 1024 up")


def check_wsl(home: Home, root: Path = ROOT) -> CheckResult | None:
    """Check the place of the home, and systemd, in WSL2."""
    if "microsoft-standard" not in _read_text(root / "proc/sys/kernel/osrelease"):
        return None
    if re.match(r"/mnt/[a-z]/", str(home.root.resolve())):
        return CheckResult(
            "wsl",
            False,
            f"WSL2, and {home.root} is on a drive of Windows",
            "volumes are slow and lose their owners and modes, and sockets may fail",
            "set DMS_HOME to a folder of Linux, such as ~/.dms",
        )
    if not _has_systemd(root):
        return CheckResult(
            "wsl",
            False,
            "WSL2 without systemd",
            "neither Docker Engine nor the site can run as a service",
            "set systemd=true under [boot] in /etc/wsl.conf, then run in Windows: wsl --shutdown",
        )
    return CheckResult(
        "wsl",
        True,
        "WSL2; keep a terminal open, and set networkingMode=mirrored in .wslconfig for other machines",
    )


def check_ufw(root: Path = ROOT) -> CheckResult | None:
    """Warn that the ports which Docker publishes bypass an enabled ufw."""
    if not re.search(r"""^ENABLED=["']?yes""", _read_text(root / "etc/ufw/ufw.conf"), re.MULTILINE):
        return None
    reminder = "other machines reach the site only after `ufw allow PORT`"
    traits = read_traits()
    if traits is None or traits.rootless or traits.podman:
        return CheckResult("ufw", True, f"enabled; {reminder}")
    if address := os.environ.get("DMS_PORTS_BIND"):
        return CheckResult("ufw", True, f"enabled, but published ports on {address} bypass it; {reminder}")
    return CheckResult(
        "ufw",
        False,
        "ufw is enabled, but the ports that Docker publishes bypass it",
        "public ports of deployments, also of guests, are open in spite of `deny incoming`",
        f"choose their default address with DMS_PORTS_BIND, or filter them in the chain DOCKER-USER; {reminder}",
    )


def _has_systemd(root: Path) -> bool:
    return (root / "run/systemd/system").is_dir()


def _read_text(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
