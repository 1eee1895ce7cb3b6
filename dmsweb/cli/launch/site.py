"""`up`, `down`, `status`, `doctor`, `test` and `bench`: verbs that concern the whole site."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from socket import gethostname
from typing import Any

import click

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS, INSTALLED, ROOT
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.lacking import if_answered
from dmsweb.cli.common.output import EXIT_FAILED, Output, table
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.launch.goodbye import announce_shutdown
from dmsweb.launch import control
from dmsweb.launch.doctor import backups, examine, firewall, hosts, setups
from dmsweb.launch.doctor.check import Check, run_checks
from dmsweb.launch.doctor.sandbox import judged
from dmsweb.launch.processes.recipes import PROCESSES_MAX, kind_of
from node.machine.rules.gpu_state import GpuState, GpuStatus
from node.machine.rules.gpus import Gpu
from node.machine.rules.hardware import GpuUse
from node.pages.rules.formats import format_time_span

DEFAULT_PORT = 8765
SITE_NAME = "DMS_SITE_NAME"
# The members of a benchmark's result, with the headings that people see.
BENCH_COLUMNS = {
    "name": "benchmark",
    "ours": "measured",
    "floor": "reference",
    "unit": "unit",
    "ratio": "ratio",
    "bar": "limit",
    "bar_on": "limit for",
    "pass": "passed",
}


@verb(
    "up",
    help="Start the site and keep it running until Ctrl-C, or in the background with --detach.",
    here=True,
)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    help="Port to listen on; 0: any free port. Default: the last one used, else 8765.",
)
@click.option("--bind", default="127.0.0.1", show_default=True, help="Address to listen on.")
@click.option("--detach", "-d", is_flag=True, help="Return when the site is ready; it keeps running.")
@click.option("--name", help="Name of a new site, which people and other sites see. Default: you are asked.")
@click.option(
    "--web",
    type=click.IntRange(1, PROCESSES_MAX),
    envvar="DMS_WEB_PROCESSES",
    help="Number of web processes. Default: DMS_WEB_PROCESSES, else 1.",
)
@click.option(
    "--workers",
    type=click.IntRange(1, PROCESSES_MAX),
    envvar="DMS_WORKER_PROCESSES",
    help="Number of Celery workers. Default: DMS_WORKER_PROCESSES, else 1.",
)
def up(
    session: Session,
    port: int | None,
    bind: str,
    detach: bool,
    name: str | None,
    web: int | None,
    workers: int | None,
) -> None:
    """Start the site unless it runs, wait until it is ready, and show what the machine lacks."""
    from dmsweb.cli.launch.up import admin_lines, bring_up, lacks, lines, stay

    home = session.home
    before = control.status(home)
    _counts_set({"web": web, "worker": workers}, [entry["name"] for entry in before["processes"]])
    if before["ready"]:
        session.show(before, f"already running: {before['url']}")
        return
    if port is None:
        port = read_port_variable()
    if port is None:
        port = control.remembered_port(home) or DEFAULT_PORT
    if before["did"] is None:
        _name_set(name, ask=not session.json)
    started, found = bring_up(home, bind, port, detach=detach)
    notes = admin_lines(found["admin"]) if found else []
    missing = lacks(home)
    document = {**control.status(home), **found}

    def people(out: Output) -> None:
        for text in (f"ready: {document['url']}", *notes, *lines(missing)):
            out.line(text)

    if detach or session.json:
        session.show(document, people)
    if not detach:
        session.exit(stay(home, started, notes, missing, quiet=session.json))


def _counts_set(counts: Mapping[str, int | None], running: Sequence[str]) -> None:
    """Hand the numbers of processes to the supervisor. Refuse if the site runs with others."""
    for kind, count in counts.items():
        has = sum(kind_of(name) == kind for name in running)
        if count and has and count != has:
            raise Refusal(
                "already_running",
                f"the site runs already, and the number of its {kind} processes is {has}, not {count}",
                status=409,
                hint=f"{DMS} down, then start it again; its workloads continue meanwhile",
            )
        if count:
            os.environ[f"DMS_{kind.upper()}_PROCESSES"] = str(count)


def _name_set(name: str | None, *, ask: bool) -> None:
    """Hand the name of a new site to the process that creates it. Ask for it if somebody sits at a terminal."""
    if name is None and SITE_NAME not in os.environ and ask and sys.stdin.isatty() and sys.stderr.isatty():
        name = click.prompt("Name of this site, for people and other sites", default=gethostname(), err=True)
    if name is not None:
        os.environ[SITE_NAME] = name


def read_port_variable() -> int | None:
    """Return the port in DMS_PORT, if it is set."""
    text = os.environ.get("DMS_PORT", "")
    if text and not (text.isascii() and text.isdecimal() and int(text) <= 65535):
        raise Refusal("cannot_start", f"DMS_PORT is {text!r}", hint="set it to a number from 0 to 65535")
    return int(text) if text else None


@verb("down", help="Stop all processes of the site. Its workloads keep running.", here=True)
def down(session: Session) -> None:
    """Ask the processes to stop, and wait until they have ended."""
    goodbye = announce_shutdown(session)
    stopped = control.stop(session.home)
    said = f"the site in {session.home.root} {'is stopped' if stopped else 'was not running'}"
    session.show({"stopped": stopped}, "\n".join([said, *goodbye]))


@verb("status", help="Show the site's processes and identity, even while it is down.", here=True)
def status(session: Session) -> None:
    document = control.status(session.home)
    nodes = _nodes(session, document)
    document["draining"] = [item["name"] for item in nodes if item["draining_at"]]
    document["places"] = {item["name"]: {"place": item["place"], **item["located"]} for item in nodes}

    def people(out: Output) -> None:
        for name in document["draining"]:
            out.line(f"{name} is draining and takes no new work; {DMS} drain --off ends that")
        state = "ready" if document["ready"] else "starting" if document["running"] else "down"
        state = "incomplete" if document["missing"] else state
        release = f"  version {document['version']}" if document["version"] else ""
        out.line(f"{state}  {document['url'] or ''}  home {document['home']}{release}".replace("    ", "  "))
        out.line(f"{document['did'] or 'no identity yet'}  {document['peer_id'] or ''}")
        if document["leads"] is not None:
            out.line("this host leads the site" if document["leads"] else "another host leads the site")
        for name, found in document["places"].items():
            place = ", ".join(found["place"].values()) or "location unknown"
            out.line(f"{name}: {place} ({found['from']}: {found['detail']}) {found.get('hint', '')}".rstrip())
        for name, command in document["missing"].items():
            out.line(f"no {name} process runs; start one with: {command}")
        if document["late_s"] >= NUMBERS.late_shown_s:
            out.line(
                f"periodic work is {format_time_span(document['late_s'])} late, so the machine may be busy"
            )
        if document["network"]:
            out.line(f"no libp2p network: {document['network']}")
        rows = [
            [
                entry["name"],
                entry["state"],
                str(entry["restarts"]),
                str(entry["pid"] or ""),
                f"{entry['pss_bytes'] >> 20} MB",
            ]
            for entry in document["processes"]
        ]
        if rows:
            out.table(table(["process", "state", "restarts", "pid", "memory"], rows))

    session.show(document, people)


def _nodes(session: Session, document: dict[str, Any]) -> list[answers.Node]:
    if not document["ready"] or session.url:
        return []
    with if_answered(session.output, "the machines of the site are not known"):
        return session.get("/nodes/")["items"]
    return []


def _sandbox_of_site(session: Session) -> Check | None:
    """Return the running site's own check of the sandbox, or None.

    A system service and this shell may have different permissions, so a check made here can differ from it.
    """
    document = control.status(session.home)
    node = next((item for item in _nodes(session, document) if item["did"] == document["did"]), None)
    found = (node or {"executors": {}})["executors"].get("process")
    if not found:
        return None
    return judged(
        bool(found["available"]),
        f"the running site: {found['detail']}",
        found.get("hint", ""),
        polled=bool(found.get("unlimited")),
    )


def _firewall_of_site(session: Session) -> Check:
    """Return the last proof of this machine's node."""
    document = control.status(session.home)
    if not document["ready"] or session.url:
        return Check(firewall.NAME, True, "the node proves it while it runs")
    try:
        return firewall.proved(session.call("/dms/firewall/status", {"Node": document["did"]}))
    except Refusal as refusal:
        return Check(firewall.NAME, True, f"the site does not tell: {refusal.detail}")


def _read_gpu_states(session: Session) -> list[GpuState] | None:
    """Return the states of this machine's cards; None unless its running site tells them."""
    document = control.status(session.home)
    if not document["ready"] or session.url:
        return None
    try:
        reports = session.call("/dms/node/hardware/usage", {"Node": document["did"]}).get("GPUs") or ()
    except Refusal:
        return None
    cards = ((Gpu.parse(report["GPU"]), report) for report in reports)
    return [
        GpuState(gpu, GpuStatus(report["Status"]), report["Reason"], GpuUse(gpu)) for gpu, report in cards
    ]


def _backups_of_site(session: Session) -> Check:
    """Return how the backups of the running site stand."""
    if control.status(session.home)["ready"] and not session.url:
        with if_answered(session.output, "the state of the backups is not known"):
            return backups.standing(session.call("/dms/backup/status"))
    return backups.standing(None)


def _hosts_of_site(session: Session) -> list[Check]:
    """Return whether a site with several hosts would outlive each of them."""
    document = control.status(session.home)
    if document["ready"] and document["leads"] is not None and document["url"] and not session.url:
        with if_answered(session.output, "the state of the hosts is not known"):
            return hosts.survival(session.call("/dms/node/hosts/list"))
    return []


@verb("doctor", help="Check what this machine lacks, what effect that has, and how to fix it.", here=True)
@click.option("--gpu", "compute", is_flag=True, help="Also run a small computation on each free NVIDIA card.")
def doctor(session: Session, compute: bool) -> None:
    """Examine the machine. Exit with code 1 only if the site cannot start."""
    from dmsweb.launch.doctor import trial  # it loads the executor, which the other commands do not need

    overrides = {check.name: check for check in run_checks({"sandbox": lambda: _sandbox_of_site(session)})}
    checks = [overrides.get(check.name, check) for check in examine(session.home)]
    checks += run_checks(
        {
            "snap": setups.check_snap,
            "rootless": setups.check_rootless,
            "wsl": lambda: setups.check_wsl(session.home),
            "ufw": setups.check_ufw,
            trial.NAME: lambda: trial.check_container(session.home),
            "gpu_cards": lambda: trial.check_cards(session.home, _read_gpu_states(session), compute=compute),
            firewall.NAME: lambda: _firewall_of_site(session),
            backups.NAME: lambda: _backups_of_site(session),
            "hosts": lambda: _hosts_of_site(session),
        }
    )

    def people(out: Output) -> None:
        for check in checks:
            out.line(f"{'ok ' if check.ok else '-- '} {check.name:<16} {check.detail}")
            if not check.ok:
                out.line(f"{'':20} effect: {check.cost}")
                out.line(f"{'':20} fix:    {check.hint}")

    unfit = any(check.needed and not check.ok for check in checks)
    session.show({"ok": not unfit, "checks": [check.document() for check in checks]}, people)
    if unfit:
        session.exit(EXIT_FAILED)


@verb(
    "test",
    help="Run the quick test suite of a checkout. Arguments go to pytest; CONTRIBUTING.md has more options.",
    context_settings={"ignore_unknown_options": True},
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def test(session: Session, arguments: tuple[str, ...]) -> None:
    """Become the checkout's test launcher, so that it gets Ctrl-C and gives the exit code."""
    _checkout_only()
    os.chdir(ROOT)
    os.execv(sys.executable, [sys.executable, "-m", "tests.launcher", *arguments])  # noqa: S606


@verb("bench", help="Run all benchmarks, or those named, and compare the results with reference figures.")
@click.argument("names", nargs=-1)
@click.option("--seed", type=int, help="Seed of benchmarks with random events, such as chaos.")
@click.option("--release", help="Commit, tag or .tar.gz file with which the benchmark `release` compares.")
def bench(session: Session, names: tuple[str, ...], seed: int | None, release: str | None) -> None:
    """Run the package `bench` in a separate process and show its results."""
    from dmsweb.launch.environment import ensure

    _checkout_only()

    # Some benchmarks use helpers of the tests, which need the development packages.
    ensure(Path(sys.prefix), ROOT, "requirements/dev.txt")
    command = [sys.executable, "-m", "bench", *names, "--json"]
    if seed is not None:
        command += ["--seed", str(seed)]
    if release:
        command.append(f"--release={Path(release).absolute() if Path(release).is_file() else release}")
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    document: dict[str, Any] = json.loads(done.stdout or '{"results": []}')

    def people(out: Output) -> None:
        rows = [[_cell(item[name]) for name in BENCH_COLUMNS] for item in document["results"]]
        out.table(table(list(BENCH_COLUMNS.values()), rows))

    session.show(document, people)
    if done.returncode:
        session.exit(EXIT_FAILED)


def _checkout_only() -> None:
    if INSTALLED:
        raise Refusal(
            "no_checkout",
            "the package contains neither tests nor benchmarks",
            hint="clone the repository and run ./dms test there",
        )


def _cell(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, float):
        return f"{value:.4g}"
    return "" if value is None else str(value)
