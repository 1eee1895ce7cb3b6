"""One machine of a test-bed: start it in its namespace, or kill it as a power failure does."""

import os
import shutil
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.home import Home
from dmsweb.launch import control
from dmsweb.launch.processes import table
from dmsweb.testbed import bare, cleanup, cluster, database, engine, release
from dmsweb.testbed.network import NAMESPACES, reset_bridges_and_firewall
from dmsweb.testbed.rules import BROKER_PORT, IROH_RELAY_URL, PORT, BedLayout, MachineLayout
from dmsweb.testbed.shell import PATH, build_netns_prefix, run_program

POLL_S = 0.05
# Variables of another site (database, broker, address, keys) that the sites of a test-bed must not inherit.
NOT_INHERITED = (
    *(
        "DATABASE_URL",
        "DATABASE_URL_FILE",
        "REDIS_URL",
        "REDIS_URL_FILE",
        "DOCKER_TLS_VERIFY",
        "DOCKER_CERT_PATH",
    ),
    *("DMS_BROKER_LISTEN", "DMS_WORKER_DATABASE_URL", "DMS_WORKER_REDIS_URL", "DMS_HOST_DID", "DMS_JOIN_AS"),
    *("DMS_PUBLIC_URL", "DMS_ALLOWED_HOSTS", "DMS_ADVERTISE", "DMS_PORT", "DMS_KEYS_FD", "DMS_NODE"),
    *("DMS_NODE_ID", "DMS_URL", "DMS_TOKEN", "DMS_TESTBED", "DMS_PROCESS", "DMS_SECRET_KEY"),
    "DMS_FIREWALL",  # each machine has a namespace of its own, in which rules do no harm
)
# Each machine gets its own host name, which is also the name of its node.
HOSTNAME_PREFIX = ("unshare", "--uts", "--", "sh", "-c", 'echo "$0" >/proc/sys/kernel/hostname && exec "$@"')
RESOLVER_PREFIX = ("unshare", "--mount", "--", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"')


def has_worker_nodes(plan: BedLayout, site: MachineLayout) -> bool:
    """Say whether the site has worker nodes, and therefore shares its database and broker."""
    return bool(plan.workers) and site == plan.sites[0]


def build_shared_settings(plan: BedLayout, site: MachineLayout) -> dict[str, str]:
    """Return the settings with which a site shares its database and broker with worker nodes."""
    url = cluster.build_url(plan) if site.is_host else database.build_url(site)
    return {"DATABASE_URL": url, "DMS_BROKER_LISTEN": f"{site.address}:{BROKER_PORT}"}


def build_transport_settings(transport: str, bootstrap: str) -> dict[str, str]:
    """Return the settings of a site's transport. `bootstrap` is the address of the first site."""
    if transport == "https":
        return {"DMS_P2P": "off"}
    if transport == "both":
        return {"DMS_P2P": "on", "DMS_P2P_MDNS": "off"}
    # Sites neither search the local network nor announce an HTTPS address, so only libp2p and `bootstrap` remain.
    return {"DMS_P2P": "on", "DMS_P2P_MDNS": "off", "DMS_ADVERTISE": "none", "DMS_P2P_BOOTSTRAP": bootstrap}


def build_environment(site: MachineLayout) -> dict[str, str]:
    """Return the environment of the site's processes: that of this process, without the variables of other sites."""
    kept = {name: value for name, value in os.environ.items() if name not in NOT_INHERITED}
    return {
        **kept,
        "PATH": PATH,
        "DMS_HOME": str(site.home),
        # Without its own engine, the site must not find that of the machine.
        "DOCKER_HOST": f"unix://{site.socket}",
        # The network between the sites is inside this machine.
        "DMS_PEER_PLAIN_HTTP": "1",
    }


def build_home_environment(site: MachineLayout, code: Path | None) -> dict[str, str]:
    """Return the environment of a site in a home, which has the default settings except for its relay."""
    values = build_environment(site) | {"DMS_RELAY_URLS": IROH_RELAY_URL}
    for name in ("DMS_PEER_PLAIN_HTTP", "DMS_P2P"):
        values.pop(name, None)
    return values | (release.build_environment(code) if code else {})


def build_home_command(site: MachineLayout, arguments: Sequence[str], code: Path | None = None) -> list[str]:
    """Return the command line that runs `./dms ARGUMENTS` on a machine, with its host name and its name server."""
    return [
        *build_netns_prefix(site.netns),
        *HOSTNAME_PREFIX,
        site.name,
        *RESOLVER_PREFIX,
        str(site.resolver_file),
        *((sys.executable, "-I", bare.__file__, str(site.run / "bare")) if site.is_bare else ()),
        *(release.get_python(code), "-P", "-m", "dmsweb.cli", *arguments),
    ]


def start_in_home(site: MachineLayout, *, engines: bool, code: Path | None = None) -> None:
    """Start the engine of a machine in a home, and then its site with a plain `up`. Raises Refusal."""
    if engines:
        engine.start(site)
    # Celery looks for modules in the current folder first.
    through = ("env", "--chdir", str(code)) if code else ()
    run_program(
        *through,
        *build_home_command(site, ("up", "--detach"), code),
        environment=build_home_environment(site, code),
        display_name=f"{DMS} up on {site.name}",
    )


def start(
    site: MachineLayout,
    *,
    engines: bool,
    more: Mapping[str, str] | None = None,
    plan: BedLayout | None = None,
    code: Path | None = None,
) -> None:
    """Start the engine and the site of a machine, and wait until the site is ready. Raises Refusal with the fault.

    With the `plan` of the test-bed, a site with worker nodes also gets its database. `code` is the folder of another
    release, which the site runs.
    """
    if engines:
        engine.start(site)
    behind = {"DMS_ADVERTISE": site.url, "DMS_ALLOWED_HOSTS": site.address} if site.nat else {}
    values = {**build_environment(site), **behind, **(more or {})}
    if plan is not None and site.is_host:
        cluster.start(plan, site)
    elif plan is not None and has_worker_nodes(plan, site):
        database.start(site)
    if plan is not None and has_worker_nodes(plan, site):
        values |= build_shared_settings(plan, site)
    home = Home(site.home)
    if table.find_supervisor_pid(home) is not None:
        return
    through = (*build_netns_prefix(site.netns), *HOSTNAME_PREFIX, site.name)
    if code is not None:
        values |= release.build_environment(code)
        # Celery looks for modules in the current folder first.
        through = (*through, "env", "--chdir", str(code))
    if site.is_worker:
        started = control.spawn_supervisor(
            home,
            "dmsweb.launch.worker",
            ("--node", site.name),
            detach=True,
            through=through,
            environment=values,
            python=release.get_python(code),
        )
    else:
        started = control.start(
            home,
            site.bind,
            PORT,
            detach=True,
            through=through,
            environment=values,
            python=release.get_python(code),
        )
    try:
        for report in started.iter_reports(NUMBERS.ready_timeout_s):
            if "ready" in report:
                return
            if "fault" in report:
                raise _build_start_refusal(site, report["fault"], report.get("hint", ""))
        raise _build_start_refusal(
            site, "its supervisor ended", f"see {site.home / 'log' / 'supervisor.log'}"
        )
    finally:
        os.close(started.reader)


def kill(site: MachineLayout) -> None:
    """Kill all processes of the site's software. Its engine, containers and sandboxes continue."""
    home = Home(site.home)
    pid = table.find_supervisor_pid(home)
    if pid and pid > 0:
        os.kill(pid, signal.SIGKILL)
    # The kernel ends the children of a dead supervisor. `kill_leftover_processes` kills any that remain.
    until = time.monotonic() + NUMBERS.testbed_end_timeout_s
    while table.find_supervisor_pid(home) is not None or table.kill_leftover_processes(home):
        if time.monotonic() > until:
            raise Refusal("testbed_failed", f"{site.name} does not end", status=500)
        time.sleep(POLL_S)


def kill_machine(site: MachineLayout) -> None:
    """Kill all processes of a machine, including its engine and containers, as a power failure does.

    Files stay, except those in /run, which every restart of a machine clears. Old pid files could name other processes.
    Bridges and firewall rules are lost, too.
    """
    kill(site)
    cleanup.kill_processes([NAMESPACES / site.netns], site.netns)
    shutil.rmtree(site.run, ignore_errors=True)
    reset_bridges_and_firewall(site)


def document(plan: BedLayout, site: MachineLayout, engines: bool) -> dict[str, object]:
    """Return the addresses, token and state of the site for people and programs."""
    status = control.read_site_status(Home(site.home))
    token = site.home / "secrets" / "cli-token"
    return {
        "name": site.name,
        "home": str(site.home),
        "url": "" if site.is_worker and not site.is_host else site.url,
        "environment": build_shared_settings(plan, site) if has_worker_nodes(plan, site) else {},
        "netns": site.netns,
        "token": token.read_text().strip() if token.exists() else "",
        "address": site.address,
        "leads": bool(status["leads"]),
        "nat": site.nat,
        "home_kind": site.home_kind or "",
        "bare": site.is_bare,
        "did": status["did"],
        "state": "ready" if status["ready"] else "starting" if status["running"] else "down",
        "docker": f"unix://{site.socket}" if engines else "",
        "engine": engines and engine.is_responding(site),
    }


def _build_start_refusal(site: MachineLayout, detail: str, hint: str) -> Refusal:
    return Refusal("testbed_failed", f"{site.name} does not start: {detail}", hint=hint, status=500)
