"""Starts a person's own site at boot: as the same user, from the same code, and with the same home.

The command runs as that person, so that it sees their home and their variables. Only single steps use sudo.
"""

import os
import pwd
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from capabilities.rules.product import DMS, INSTALLED, ROOT
from capabilities.rules.refusal import Refusal
from dmsweb.home import Home
from dmsweb.launch import control
from dmsweb.launch.service import polkit, unit

TEXT = """\
# Written by `dms site autostart`.
[Unit]
Description=dmsweb site of {user}
After=network-online.target docker.service postgresql.service
Wants=network-online.target
RequiresMountsFor={folders}
StartLimitIntervalSec=0

[Service]
Type=exec
User={user}
EnvironmentFile={variables}
# With SELinux, systemd may start no file in a home folder, but a system program that it starts may.
ExecStart=/bin/sh -c 'exec "$$0" "$$@"' {command} up
Restart=on-failure
RestartSec=10
{kill}
TimeoutStopSec=20
Delegate=yes
LimitNOFILE=65536

[Install]
WantedBy=multi-user.target
"""
KEPT_VARIABLES = re.compile(
    r"(DMS|DOCKER|CONTAINER|CELERY)_\w+|(DATABASE|REDIS)_URL|(?i:(https?|no)_proxy)"
    r"|PATH|LD_LIBRARY_PATH|LANG|XDG_RUNTIME_DIR"
)
# The first two belong to the command line. `up` remembers the others, and they would undo a later change.
DROPPED_VARIABLES = frozenset({"DMS_URL", "DMS_TOKEN", "DMS_PORT", "DMS_TLS"})


def enable_autostart(home: Home) -> None:
    """Let systemd start the site of this home from the next boot on. A running site is left alone."""
    _require_own_site(home)
    user, unit_file = pwd.getpwuid(os.geteuid()).pw_name, home.autostart_unit
    # The variables may contain passwords.
    _write_as_root(_get_variables_path(home), render_variables(home, os.environ), mode="600")
    _write_as_root(unit_file, render_unit(home, user))
    if polkit.RULES.is_dir():
        _write_as_root(polkit.get_rule_path(unit_file.stem), polkit.render_rule(user))
    _run_as_root("systemctl", "enable", "--quiet", unit_file.name)


def disable_autostart(home: Home) -> None:
    """Remove what `enable_autostart` has written. A running site is left alone."""
    unit_file = home.autostart_unit
    if unit_file.exists():
        _run_as_root("systemctl", "disable", "--quiet", unit_file.name)
        _run_as_root("rm", "-f", unit_file, _get_variables_path(home), polkit.get_rule_path(unit_file.stem))
        _run_as_root("systemctl", "daemon-reload")


def render_variables(home: Home, environment: Mapping[str, str]) -> str:
    """Return the variables that concern the site, as an environment file of systemd."""
    variables = {
        name: value
        for name, value in environment.items()
        if KEPT_VARIABLES.fullmatch(name) and name not in DROPPED_VARIABLES
    }
    variables["DMS_HOME"] = str(home.root)
    return "".join(f"{name}={_quote(value)}\n" for name, value in sorted(variables.items()))


def _require_own_site(home: Home) -> None:
    unit.require_systemd()
    if home.is_service_home:
        raise Refusal("already_installed", "this site is a service, and starts at boot already", status=409)
    if not control.has_hosted_site(home) or home.root.stat().st_uid != os.geteuid():
        raise Refusal(
            "no_site",
            f"you have no site in {home.root}",
            status=404,
            hint=f"run this command without sudo, as the user who runs {DMS} up",
        )


def render_unit(home: Home, user: str) -> str:
    """Return the unit that starts the site of this home as this user."""
    # The launcher of a checkout also installs the packages that an update needs.
    command = [sys.executable, "-P", "-m", "dmsweb.cli"] if INSTALLED else [str(ROOT / "dms")]
    return TEXT.format(
        user=user,
        folders=_format_unit_words([str(home.root), str(ROOT)]),
        variables=_get_variables_path(home),
        command=_format_unit_words(command).replace("$", "$$"),
        kill=unit.render_kill_settings(),
    )


def _format_unit_words(words: list[str]) -> str:
    return " ".join(_quote(word).replace("%", "%%") for word in words)


def _quote(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def _get_variables_path(home: Home) -> Path:
    return Path("/etc/default", home.autostart_unit.stem)


def _write_as_root(path: Path, text: str, mode: str = "644") -> None:
    _run_as_root("install", "-D", "--mode", mode, "/dev/null", path)
    _run_as_root("tee", path, stdin=text)


def _run_as_root(*command: str | Path, stdin: str = "") -> None:
    """Run a command as root; sudo asks for the password at the terminal. Raise OSError if it fails."""
    words = [*(["sudo"] if os.geteuid() else []), *map(str, command)]
    completed = subprocess.run(words, input=stdin, capture_output=True, text=True, check=False)
    if completed.returncode:
        raise OSError(f"{' '.join(words)} failed: {completed.stderr.strip()}")
