"""The user and the places of a site that runs as a systemd service. Standard library only."""

import grp
import os
import pwd
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from dmsweb.home import SERVICE, Home
from dmsweb.launch.processes.forking import die_with_parent

USER = "dms"
HOME = Home(SERVICE)
CODE = Path("/opt/dms")
CURRENT = CODE / "current"
SETTINGS = Path("/etc/dms/environment")
UNIT = Path("/etc/systemd/system/dms.service")
COMMAND = Path("/usr/local/bin/dms")
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def read_settings() -> dict[str, str]:
    """Return the environment variables of the service."""
    try:
        lines = SETTINGS.read_text().splitlines()
    except FileNotFoundError:
        return {}
    pairs = (line.partition("=") for line in lines if "=" in line and not line.lstrip().startswith("#"))
    return {name.strip(): " ".join(shlex.split(value)) for name, _, value in pairs}


def write_settings(values: Mapping[str, str]) -> None:
    """Store the variables, in a form that systemd and the shell both read. Only root and the service may see them."""
    SETTINGS.parent.mkdir(parents=True, exist_ok=True)
    fresh = SETTINGS.with_suffix(".new")
    fresh.touch(mode=0o640)
    fresh.write_text(
        "# Settings of the service; `systemctl restart dms` applies changes.\n"
        + "".join(f"{name}={shlex.quote(value)}\n" for name, value in values.items())
    )
    os.chown(fresh, 0, grp.getgrnam(USER).gr_gid)
    fresh.replace(SETTINGS)


def build_environment() -> dict[str, str]:
    """Return the whole environment for a command on the service's site."""
    return {"PATH": PATH, "LANG": "C.UTF-8", **read_settings(), "DMS_HOME": str(HOME.root)}


def run_as_service_user(*command: str | Path, **more: str) -> subprocess.CompletedProcess[str]:
    """Run a command as the service's user, with the service's settings and those in `more`; it ends with this one."""
    caller = os.getpid()
    return subprocess.run(
        [str(part) for part in command],
        env={**build_environment(), **more},
        cwd="/",
        capture_output=True,
        text=True,
        check=False,
        preexec_fn=lambda: die_with_parent(caller),  # noqa: PLW1509 - this process has one thread
        **build_user_arguments(),
    )


def build_user_arguments() -> dict[str, Any]:
    """Return the arguments with which `subprocess` starts a process as the service's user."""
    if os.geteuid():
        return {}
    group = pwd.getpwnam(USER).pw_gid
    return {"user": USER, "group": group, "extra_groups": os.getgrouplist(USER, group)}


def become_owner(home: Home) -> None:
    """If root works on the home of the service, go on as its user: files of root would stop the site."""
    if os.geteuid() or not home.is_service_home or not home.root.exists():
        return
    owner = home.root.stat().st_uid
    if owner:
        account = pwd.getpwuid(owner)
        os.initgroups(account.pw_name, account.pw_gid)
        os.setgid(account.pw_gid)
        os.setuid(owner)


def chown_to_service_user(folder: Path) -> None:
    """Give a folder and everything in it to the service's user."""
    subprocess.run(["chown", "-R", "--no-dereference", f"{USER}:{USER}", str(folder)], check=True)


def run_system_command(command: Sequence[str], what: str) -> str:
    """Run a command of the system as root; return its output, or raise OSError that says what failed and why."""
    completed = subprocess.run(
        command, capture_output=True, text=True, check=False, env={**os.environ, "LC_ALL": "C"}
    )
    if completed.returncode:
        last = (
            completed.stderr.strip() or completed.stdout.strip() or f"exit code {completed.returncode}"
        ).splitlines()
        raise OSError(f"{what} failed: {' '.join(last[-3:])}")
    return completed.stdout.strip()
