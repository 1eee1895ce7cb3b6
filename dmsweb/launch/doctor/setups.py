"""Recognises setups that need a step by the machine's owner: snap's Docker, a rootless engine and ufw.

Each check returns None on other machines. `root` is the root of the file system.
"""

import os
import pwd
import re
from pathlib import Path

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
    if has_systemd(root) and not (root / "var/lib/systemd/linger" / user).exists():
        detail = "the engine is rootless, and runs only while you are logged in"
        return CheckResult(
            "rootless", False, detail, "containers end when you log out", f"loginctl enable-linger {user}"
        )
    return CheckResult("rootless", True, "the engine is rootless; publish ports from 1024 up")


def check_ufw(root: Path = ROOT) -> CheckResult | None:
    """Warn that the ports which Docker publishes bypass an enabled ufw."""
    if not re.search(r"""^ENABLED=["']?yes""", read_text(root / "etc/ufw/ufw.conf"), re.MULTILINE):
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
        "public ports of deployments are open in spite of `deny incoming`",
        f"choose their default address with DMS_PORTS_BIND, or filter them in the chain DOCKER-USER; {reminder}",
    )


def has_systemd(root: Path) -> bool:
    """Say whether the machine was booted with systemd."""
    return (root / "run/systemd/system").is_dir()


def read_text(path: Path) -> str:
    """Return the text of a file; empty if it cannot be read."""
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
