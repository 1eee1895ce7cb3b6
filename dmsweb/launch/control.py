"""Start, watch and stop a site from outside of its supervisor. Standard library only."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
lazy import select

from capabilities.rules.product import MANAGE
from capabilities.rules.refusal import Refusal
from capabilities.rules.version import get_release_version
from dmsweb.home import Home
from dmsweb.launch import site_addresses
from dmsweb.launch.bytecode import ensure_bytecode
from dmsweb.launch.hosts import membership
from dmsweb.launch.processes import members, table
from dmsweb.launch.processes.recipes import NETWORK
from node.workers.delay import read_periodic_delay_s

STOP_TIMEOUT_S = 15.0
# The processes that a site without a supervisor needs, with the command of each.
COMMANDS = {
    "web": f"{MANAGE} runserver",
    "worker": "celery -A dmsweb worker --beat",
    "beat": "celery -A dmsweb beat",
}


@dataclass(slots=True)
class StartingSupervisor:
    """A supervisor that is starting: its process, and the pipe with its reports (see dmsweb.launch.report)."""

    process: subprocess.Popen[bytes]
    reader: int
    logs: Path

    def iter_reports(self, quiet_s: float) -> Iterator[dict[str, Any]]:
        """Yield reports until the site is ready or a fault is reported.

        `quiet_s` without a report is also a fault. A start that makes progress reports it, and may take as long as it
        needs.
        """
        started_at = time.monotonic()
        buffer = b""
        while True:
            if not select.select([self.reader], [], [], quiet_s)[0]:
                yield {
                    "fault": f"the site was not ready after {time.monotonic() - started_at:.0f} s, "
                    f"and made no progress for {quiet_s:g} s",
                    "hint": f"the newest lines of the logs in {self.logs} show what it waits for; "
                    "DMS_READY_TIMEOUT_S=SECONDS allows more time",
                }
                return
            chunk = os.read(self.reader, 65536)
            if not chunk:
                return
            *lines, buffer = (buffer + chunk).split(b"\n")
            for line in lines:
                yield json.loads(line)


def start(
    home: Home,
    bind: str,
    port: int,
    *,
    detach: bool,
    through: Sequence[str] = (),
    environment: Mapping[str, str] = os.environ,
    python: str | None = None,
) -> StartingSupervisor:
    """Start a site's supervisor. Unless it is detached, it stops with this process."""
    arguments = ("--bind", bind, "--port", str(port))
    return spawn_supervisor(
        home,
        "dmsweb.launch.supervisor",
        arguments,
        detach=detach,
        through=through,
        environment=environment,
        python=python,
    )


def spawn_supervisor(
    home: Home,
    module: str,
    arguments: Sequence[str],
    *,
    detach: bool,
    through: Sequence[str] = (),
    environment: Mapping[str, str] = os.environ,
    python: str | None = None,
) -> StartingSupervisor:
    """Start the supervisor in `module`. Unless it is detached, it stops with this process.

    `through` is a prefix of the command, for example to enter a namespace. It must replace itself by the command
    (exec). `python` is that of another release.
    """
    ensure_bytecode()
    reader, writer = os.pipe()
    command = [*through, python or sys.executable, "-P", "-m", module, *arguments, "--report-fd", str(writer)]
    if not detach:
        command.append("--follow-parent")
    with contextlib.ExitStack() as stack:
        log: Any = subprocess.DEVNULL
        with contextlib.suppress(OSError):  # if the home is not writable, the supervisor reports that
            home.create()
            log = stack.enter_context(home.path("log", "supervisor.log").open("ab"))
        process = subprocess.Popen(
            command,
            env={**environment, "DMS_HOME": str(home.root)},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            pass_fds=(writer,),
            start_new_session=True,
        )
    os.close(writer)
    return StartingSupervisor(process, reader, home.path("log"))


def stop(home: Home, timeout_s: float = STOP_TIMEOUT_S) -> bool:
    """Stop all processes of the site of `home` and wait for their end; return False if none was running."""
    others = members.list_live_processes(home)
    if hidden := [member.name for member in others if not member.visible]:
        raise Refusal(
            "runs_elsewhere",
            f"the site's {' and '.join(hidden)} cannot be stopped from here: another container runs them",
            status=409,
            hint="stop the containers, for example with docker compose down",
        )

    def list_remaining_pids() -> set[int]:
        # A process that something else starts again is a new one, and stays.
        pids = {member.controlling_pid for member in members.list_live_processes(home) if member in others}
        return pids | ({pid} if (pid := table.find_supervisor_pid(home)) is not None else set())

    if not list_remaining_pids():
        return False
    for number, seconds in ((signal.SIGTERM, timeout_s), (signal.SIGKILL, 5.0)):
        for pid in list_remaining_pids():
            if pid > 0:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            if not list_remaining_pids():
                return True
            time.sleep(0.05)
    raise TimeoutError(
        f"the site of {home.root} (pid {', '.join(map(str, list_remaining_pids()))}) does not stop"
    )


def read_site_status(home: Home) -> dict[str, Any]:
    """Return the site's state, even if it is down: ready, url, home, did, peer_id, processes and more.

    `missing` has the commands of the processes that a site without a supervisor lacks.
    """
    supervised, others = table.find_supervisor_pid(home) is not None, members.list_live_processes(home)
    site = table.read_json(home.path("run", "site.json")) if supervised else {}
    last_state = site or table.read_json(home.path("run", "last.json"))
    processes = table.read_json(home.path("run", "processes.json")).get("processes", []) if supervised else []
    # The network worker may start later or not at all: the site then uses HTTPS.
    all_run = all(entry["state"] == "running" for entry in processes if entry["name"] != NETWORK)
    url, missing = next(iter(members.list_site_urls(home)), None), {}
    if others and not supervised:
        running_names = {
            name for member in others for name in member.name.split("+") if name != "web" or member.url
        }
        if site_addresses.load_addresses(home) is None:  # a worker node needs only its worker
            missing = {name: command for name, command in COMMANDS.items() if name not in running_names}
        site = {"ready": missing.keys() <= {"beat"}, "version": others[0].version}
    running = supervised or bool(others)
    processes += [
        {
            "name": member.name,
            "pid": member.pid if member.visible else None,
            "state": "running",
            "restarts": 0,
        }
        for member in others
    ]
    return {
        "ready": bool(site.get("ready")) and all_run,
        "running": running,
        "missing": missing,
        "late_s": round(read_periodic_delay_s(home.path("run"))),
        "url": url,
        "home": str(home.root),
        "did": last_state.get("did"),
        "peer_id": last_state.get("peer_id"),
        "node": last_state.get("name"),
        # The version of the running code, which a `git pull` does not change. If the site is down, that of the
        # checkout.
        "version": site.get("version", "") if running else get_release_version(),
        "network": site.get("network", ""),
        # None in a site with one host.
        "leads": site.get("leads"),
        "processes": [
            {
                "name": entry["name"],
                "pid": entry["pid"],
                "state": entry["state"],
                "restarts": entry["restarts"],
                "pss_bytes": _measure_memory(entry["name"], entry["pid"]),
            }
            for entry in processes
        ],
    }


def _measure_memory(name: str, pid: int | None) -> int:
    if not pid:
        return 0
    # The supervisor's children have lines of their own.
    return table.read_pss_bytes(pid) if name == "supervisor" else table.read_pss_with_children(pid)


def read_last_port(home: Home) -> int | None:
    """Return the port of the last start."""
    port = table.read_json(home.path("run", "last.json")).get("port")
    return int(port) if port else None


def has_hosted_site(home: Home) -> bool:
    """Say whether a site of its own has run in this home. A worker node listens on no port, and remembers none."""
    joined = site_addresses.load_addresses(home) or membership.read(home)
    last = table.read_json(home.path("run", "last.json"))
    # The stock commands and a restore note no start.
    listened = last["port"] if "port" in last else home.path("secrets", "cli-token").exists()
    return home.path("db", "dms.sqlite3").exists() or (not joined and bool(listened))


def forget_port(home: Home) -> None:
    """Forget the port of a host that has left its site."""
    path = home.path("run", "last.json")
    table.write_json(path, table.read_json(path) | {"port": 0})
