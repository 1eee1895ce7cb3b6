"""The systemd unit of the service, and its start."""

import re
import shlex
import time
from collections.abc import Callable, Mapping, Sequence

from capabilities.rules.refusal import Refusal
from capabilities.rules.variables import parse_variables
from dmsweb.home import SYSTEMD
from dmsweb.launch import control
from dmsweb.launch.hosts import membership
from dmsweb.launch.service import places

NAME = "dms"
POLL_S = 0.3
RESTARTS_MAX = 3
# From this version on, systemd can start a unit again while a control group below it is left.
SUBGROUPS = 254
# A container has at most 100 for each core that it reserves.
WEIGHT = 2_000
ENGINE_UNITS = ("containerd.service", "docker.service")
# Weights count among siblings, and Debian runs its clusters in a slice of their own.
DATABASE_UNITS = ("postgresql.service", "system-postgresql.slice", "patroni.service", "etcd.service")
TEXT = """\
# Written by `dms site install`. Settings are in {settings}.
[Unit]
Description=dmsweb {what}
After=network-online.target docker.service postgresql.service
Wants=network-online.target
StartLimitIntervalSec=0

[Service]
Type=exec
User={user}
Group={user}
EnvironmentFile={settings}
{before}ExecStart={command} {arguments}
Restart=on-failure
RestartSec=2
# The supervisor stops its processes itself, within 10 s. Containers continue, and the next start adopts them.
{kill}
TimeoutStopSec=20
# Sandboxes get their limits in control groups below the one of this unit.
Delegate=yes
# On a busy machine the site comes before its workloads. So do the services that it waits for, until the next boot.
CPUWeight={weight}
IOWeight={weight}
MemoryLow=512M
{prioritize}
UMask=0077
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"""


# Root brings a further machine to the release of its site, which is a large file.
FOLLOW = """\
ExecStartPre=-+{python} -P -m dmsweb.launch.service.publication
TimeoutStartSec=30min
"""
# Root lets PostgreSQL listen on an address that came after its start, as those of DHCP and of a VPN do.
LISTEN = "ExecStartPre=-+{python} -P -m dmsweb.launch.service.postgresql\n"
PRIORITIZE = "ExecStartPre=-+systemctl set-property --runtime {unit} CPUWeight={weight} IOWeight={weight}"


def require_systemd() -> None:
    """Refuse a machine without systemd."""
    if not SYSTEMD.is_dir():
        raise Refusal(
            "no_systemd",
            "this machine was not started by systemd, so there is nothing that could run a service",
            hint="in a container or with another init system, run `dms up` or `dms machines worker` instead",
        )


def render_unit(arguments: Sequence[str], description: str, settings: Mapping[str, str]) -> str:
    """Return the unit that runs `dms ARGUMENTS`."""
    before = FOLLOW if "worker" in arguments else LISTEN if "--bind" in arguments else ""
    return TEXT.format(
        what=description,
        weight=WEIGHT,
        prioritize="\n".join(
            PRIORITIZE.format(unit=unit, weight=WEIGHT) for unit in _list_needed_units(settings)
        ),
        user=places.USER,
        settings=places.SETTINGS,
        before=before.format(python=places.CURRENT / "bin" / "python"),
        command=places.CURRENT / "bin" / "dms",
        arguments=" ".join(arguments),
        kill=render_kill_settings(),
    )


def render_kill_settings() -> str:
    """Return the settings for the end of a unit. Sandboxes end with it, unless systemd can leave them alone."""
    if read_systemd_version() >= SUBGROUPS:
        return "KillMode=process\nDelegateSubgroup=site"
    return "KillMode=mixed"


def _list_needed_units(settings: Mapping[str, str]) -> list[str]:
    """Return the units that the site waits for. With less weight, the site itself could starve them."""
    # A host that has joined has the database's address in its membership.
    uses_postgresql = "DATABASE_URL" in settings or membership.is_host(places.HOME)
    databases = DATABASE_UNITS if uses_postgresql else ()
    return [*ENGINE_UNITS, *(unit for unit in databases if _read_property("LoadState", unit) == "loaded")]


def read_arguments() -> list[str]:
    """Return the arguments of the installed unit's command, or none if there is no unit."""
    text = places.UNIT.read_text() if places.UNIT.exists() else ""
    command = next((line for line in text.splitlines() if line.startswith("ExecStart=")), "")
    return command.split()[1:]


def read_environment() -> dict[str, str]:
    """Return the site's variables in a unit that somebody wrote by hand; it may name a database."""
    pairs = shlex.split(_read_property("Environment")) if places.UNIT.exists() else []
    variables = parse_variables(pairs)
    return {
        name: value for name, value in variables.items() if name != "PATH" and not name.startswith("PYTHON")
    }


def systemctl(*arguments: str) -> str:
    """Run systemctl and return its output."""
    return places.run_system_command(["systemctl", *arguments], f"systemctl {arguments[0]}")


def is_running() -> bool:
    """Say whether systemd runs the service, or is about to."""
    return places.UNIT.exists() and _read_property("ActiveState") in ("active", "activating", "reloading")


def start(report: Callable[[str], object]) -> None:
    """Start the service and wait until its site or worker is ready. Raise Refusal with its last words if it fails."""
    systemctl("daemon-reload")
    if _read_property("ActiveState") == "failed":
        systemctl("reset-failed", NAME)
    systemctl("enable", "--quiet", NAME)
    systemctl("restart", NAME)
    report("waiting until the service is ready")
    while not control.read_site_status(places.HOME)["ready"]:
        if _read_property("ActiveState") == "failed" or int(_read_property("NRestarts") or 0) >= RESTARTS_MAX:
            last_error = _read_last_error()
            systemctl("stop", NAME)
            raise Refusal(
                "cannot_start",
                f"the service does not start: {last_error}",
                status=500,
                hint=f"journalctl -u {NAME}",
            )
        time.sleep(POLL_S)


def stop() -> None:
    """Stop the service and keep it from starting with the machine."""
    if places.UNIT.exists():
        systemctl("disable", "--quiet", "--now", NAME)


def _read_property(name: str, unit: str = NAME) -> str:
    return systemctl("show", "--value", "--property", name, unit)


def _read_last_error() -> str:
    lines = places.run_system_command(
        ["journalctl", "-u", NAME, "-o", "cat", "-n", "20", "--no-pager"], "reading the journal"
    )
    # A refusal begins with the name of the command.
    refusals = [line.removeprefix("dms: ") for line in lines.splitlines() if line.startswith("dms: ")]
    return refusals[-1] if refusals else f"{' '.join(lines.splitlines()[-3:])}"


def read_systemd_version() -> int:
    """Return the version of systemd, or 0 if it does not tell."""
    match = re.search(r"systemd (\d+)", systemctl("--version"))
    return int(match[1]) if match else 0
