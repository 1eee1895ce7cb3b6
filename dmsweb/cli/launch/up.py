"""The parts of `up`: starts a site, and shows its processes until it ends."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.home import Home
from dmsweb.launch import control
from dmsweb.launch.assets import assets
from dmsweb.launch.bytecode import bytecode_ensure
from dmsweb.launch.doctor import examine
from dmsweb.launch.doctor.check import Check
from dmsweb.launch.environment import SetUpFault

COLOURS = {"running": "green", "starting": "blue", "restarting": "yellow", "stopped": "dim"}


def remarks(lacks: Sequence[Check], notes: Sequence[str]) -> RenderableType:
    """Render the messages that are printed once, above the live screen.

    They are not part of that screen, because a small window would cut it off, and the first password with it.
    """
    lacking = [Text(f"{lack.name}: {lack.detail}. {lack.hint}", style="yellow") for lack in lacks]
    return Group(*[Text(note) for note in notes], *lacking)


def screen(status: dict[str, Any]) -> RenderableType:
    """Render the live screen: the site's address and its processes."""
    processes = Table(box=None, padding=(0, 2, 0, 0), header_style="dim")
    for title in ("process", "state", "restarts", "pid", "memory"):
        right = title in ("restarts", "pid", "memory")
        processes.add_column(title, justify="right" if right else "left", no_wrap=title == "process")
    for entry in status["processes"]:
        processes.add_row(
            entry["name"],
            Text(entry["state"], style=COLOURS.get(entry["state"], "")),
            str(entry["restarts"] or ""),
            str(entry["pid"] or ""),
            f"{entry['pss_bytes'] >> 20} MB" if entry["pss_bytes"] else "",
        )
    head = Text.assemble(("dmsweb ", "bold"), (status["url"] or "", "bold cyan"), f"   home {status['home']}")
    if not status["ready"]:
        head.append("   not ready", style="yellow")
    return Group(
        head,
        Text(status["did"] or "", style="dim"),
        Text(),
        processes,
        Text(),
        Text("Ctrl-C stops the site", "dim"),
    )


def lines(lacks: Sequence[Check]) -> list[str]:
    """Return one line for each thing that this machine lacks."""
    return [f"{lack.name}: {lack.detail}; {lack.cost}. {lack.hint}" for lack in lacks]


REFRESH_S = 1.0


def say(text: str) -> None:
    """Print a line of progress to stderr, separate from the result."""
    print(text, file=sys.stderr, flush=True)  # noqa: T201


def assets_ensure() -> None:
    """Install and collect the files of the pages. Raises Refusal."""
    try:
        assets(say)
    except SetUpFault as fault:
        raise Refusal("cannot_start", str(fault)) from None


def bring_up(home: Home, bind: str, port: int, *, detach: bool) -> tuple[control.Start, dict[str, Any]]:
    """Start a site and wait until it is ready.

    Returns the start, and a dict that has `admin` (name, password) after the very first start. Raises Refusal with the
    supervisor's reason if the site cannot start; then no process keeps running.
    """
    try:
        home.create()
    except OSError as error:
        raise Refusal(
            "cannot_start",
            f"the home {home.root} cannot be written ({error.filename}: {error.strerror or error})",
            hint="choose another with DMS_HOME",
            status=500,
        ) from None
    os.environ["DMS_HOME"] = str(home.root)  # child processes need it, too, if --home chose the home
    bytecode_ensure()  # before collectstatic, which imports most of the code
    assets_ensure()
    started = control.start(home, bind, port, detach=detach)
    found: dict[str, Any] = {}
    try:
        follow(home, started, found)
    except BaseException:
        end_start(started)
        for line in admin_lines(found["admin"]) if found else []:
            say(line)  # the account exists now, and nothing shows its password a second time
        raise
    return started, found


def follow(home: Home, started: control.Start, found: dict[str, Any]) -> None:
    """Print the supervisor's reports until the site is ready, and note a new administrator in `found`.

    Raises Refusal if the supervisor reports a fault or ends.
    """
    for report in started.reports(NUMBERS.ready_timeout_s):
        if "progress" in report:
            say(report["progress"])
        if "admin" in report:
            found["admin"] = report["admin"]
        if "ready" in report:
            return
        if "fault" in report:
            raise Refusal("cannot_start", report["fault"], hint=report.get("hint", ""), status=500)
    raise Refusal(
        "cannot_start", "the supervisor ended", hint=f"see {home.path('log', 'supervisor.log')}", status=500
    )


def lacks(home: Home) -> list[Check]:
    """Return the failed checks of this machine."""
    return [check for check in examine(home) if not check.ok]


def admin_lines(admin: dict[str, str]) -> list[str]:
    """Return lines with the administrator's first password, which is shown only once, and the next steps."""
    if in_journal():
        # Everybody who can read the journal would see the password, for as long as the journal is kept.
        first = [
            f"to log in, run {DMS} people login-link as the user of this service; the password is written to no log"
        ]
    else:
        first = [
            f"admin name: {admin['name']}   password: {admin['password']}",
            f"  (shown only this once; {DMS} people login-link creates a link that needs no password)",
        ]
    return [
        *first,
        "next: log in and choose Set up this site",
        f"  or: {DMS} machines onboard offers half of this machine,",
        f"  then {DMS} deploy -f examples/hello.yaml --wait runs something on it",
    ]


def in_journal() -> bool:
    """Return whether stdout or stderr goes to systemd's journal.

    JOURNAL_STREAM holds the device and inode of the journal's socket.
    """
    journal = os.environ.get("JOURNAL_STREAM", "")
    streams = (os.fstat(number) for number in (1, 2)) if journal else ()
    return any(journal == f"{stream.st_dev}:{stream.st_ino}" for stream in streams)


def stay(
    home: Home, started: control.Start, notes: Sequence[str], missing: Sequence[Check], *, quiet: bool
) -> int:
    """Wait until the site ends or somebody presses Ctrl-C, and return its exit code.

    Unless `quiet`, show the site's processes meanwhile.
    """

    def end(*_: Any) -> None:
        started.process.terminate()

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, end)
    console = Console()
    if quiet:
        return started.process.wait()
    if not console.is_terminal:
        for line in [f"ready: {control.status(home)['url']}", *notes, *lines(missing)]:
            print(line, flush=True)  # noqa: T201
        return started.process.wait()
    shown: dict[str, Any] = {}
    console.print(remarks(missing, notes))
    with Live(console=console, auto_refresh=False, screen=False, vertical_overflow="visible") as live:
        while started.process.poll() is None:
            status = control.status(home)
            if status["processes"] and status != shown:
                shown = status
                live.update(screen(status), refresh=True)
            try:
                started.process.wait(REFRESH_S)
            except subprocess.TimeoutExpired:
                continue
    say("stopped")
    return started.process.returncode


def end_start(started: control.Start) -> None:
    """Stop a supervisor that is still starting."""
    started.process.terminate()
    try:
        started.process.wait(control.STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        started.process.kill()
