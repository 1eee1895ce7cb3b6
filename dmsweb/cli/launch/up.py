"""The parts of `up`: starts a site, and shows its processes until it ends."""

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
from dmsweb.launch import control, listen_settings
from dmsweb.launch.assets import update_static_assets
from dmsweb.launch.bytecode import ensure_bytecode
from dmsweb.launch.check_result import CheckResult
from dmsweb.launch.doctor import run_machine_checks
from dmsweb.launch.environment import SetupError

COLOURS = {"running": "green", "starting": "blue", "restarting": "yellow", "stopped": "dim"}


def render_startup_notes(failed_checks: Sequence[CheckResult], notes: Sequence[str]) -> RenderableType:
    """Render the messages that are printed once, above the live screen.

    They are not part of that screen, because a small window would cut it off, and the first password with it.
    """
    warnings = [
        Text(f"{check.name}: {check.detail}. {check.hint}", style="yellow") for check in failed_checks
    ]
    return Group(*[Text(note) for note in notes], *warnings)


def render_status_screen(status: dict[str, Any]) -> RenderableType:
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


def describe_failed_checks(failed_checks: Sequence[CheckResult]) -> list[str]:
    """Return one line for each thing that this machine lacks."""
    return [f"{check.name}: {check.detail}; {check.cost}. {check.hint}" for check in failed_checks]


REFRESH_S = 1.0


def print_progress(text: str) -> None:
    """Print a line of progress to stderr, separate from the result."""
    print(text, file=sys.stderr, flush=True)  # noqa: T201


def require_assets() -> None:
    """Install and collect the files of the pages. Raises Refusal."""
    try:
        update_static_assets(print_progress)
    except SetupError as error:
        raise Refusal("cannot_start", str(error)) from None


def start_site_and_wait(
    home: Home, options: listen_settings.ListenOptions, *, detach: bool
) -> tuple[control.StartingSupervisor, dict[str, Any]]:
    """Start a site with `options` and its remembered settings, and wait until it is ready.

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
    ensure_bytecode()  # before collectstatic, which imports most of the code
    require_assets()
    wanted = listen_settings.load_remembered_settings(home).apply(options)
    usable = listen_settings.choose_usable_settings(home, options)
    if usable.tls:
        os.environ["DMS_TLS"] = "self"
    started = control.start(home, usable.bind, usable.port, detach=detach)
    first_start: dict[str, Any] = {}
    try:
        wait_for_supervisor(home, started, first_start)
        listen_settings.remember_settings(home, wanted)
    except BaseException:
        abort_start(started)
        for line in describe_first_login(first_start["admin"]) if first_start else []:
            print_progress(line)  # the account exists now, and nothing shows its password a second time
        raise
    warn_about_lost_address(home)
    return started, first_start


def describe_listening(home: Home) -> list[str]:
    """Return the line with the address, port and TLS of the running site. A host that does not lead has none."""
    running = listen_settings.read_running_settings(home)
    return [f"listening on {running.describe()}"] if running else []


def warn_about_lost_address(home: Home) -> None:
    """Print a warning if the running site does not listen on its remembered address."""
    if warning := listen_settings.describe_lost_address(home):
        print_progress(f"warning: {warning}")


def wait_for_supervisor(home: Home, started: control.StartingSupervisor, first_start: dict[str, Any]) -> None:
    """Print the supervisor's reports until the site is ready, and note a new administrator in `first_start`.

    Raises Refusal if the supervisor reports a fault or ends.
    """
    for report in started.iter_reports(NUMBERS.ready_timeout_s):
        if "progress" in report:
            print_progress(report["progress"])
        if "admin" in report:
            first_start["admin"] = report["admin"]
        if "ready" in report:
            return
        if "fault" in report:
            raise Refusal("cannot_start", report["fault"], hint=report.get("hint", ""), status=500)
    raise Refusal(
        "cannot_start", "the supervisor ended", hint=f"see {home.path('log', 'supervisor.log')}", status=500
    )


def list_failed_checks(home: Home) -> list[CheckResult]:
    """Return the failed checks of this machine."""
    return [check for check in run_machine_checks(home) if not check.ok]


def describe_first_login(admin: dict[str, str]) -> list[str]:
    """Return lines with the administrator's first password, which is shown only once, and the next steps."""
    if is_logging_to_journal():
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


def is_logging_to_journal() -> bool:
    """Return whether stdout or stderr goes to systemd's journal.

    JOURNAL_STREAM holds the device and inode of the journal's socket.
    """
    journal = os.environ.get("JOURNAL_STREAM", "")
    streams = (os.fstat(number) for number in (1, 2)) if journal else ()
    return any(journal == f"{stream.st_dev}:{stream.st_ino}" for stream in streams)


def run_in_foreground(
    home: Home,
    started: control.StartingSupervisor,
    notes: Sequence[str],
    missing: Sequence[CheckResult],
    *,
    quiet: bool,
) -> int:
    """Wait until the site ends or somebody presses Ctrl-C, and return its exit code.

    Unless `quiet`, show the site's processes meanwhile.
    """

    def terminate(*_: Any) -> None:
        started.process.terminate()

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, terminate)
    console = Console()
    if quiet:
        return started.process.wait()
    if not console.is_terminal:
        for line in [
            f"ready: {control.read_site_status(home)['url']}",
            *notes,
            *describe_failed_checks(missing),
        ]:
            print(line, flush=True)  # noqa: T201
        return started.process.wait()
    shown: dict[str, Any] = {}
    console.print(render_startup_notes(missing, notes))
    with Live(console=console, auto_refresh=False, screen=False, vertical_overflow="visible") as live:
        while started.process.poll() is None:
            status = control.read_site_status(home)
            if status["processes"] and status != shown:
                shown = status
                live.update(render_status_screen(status), refresh=True)
            try:
                started.process.wait(REFRESH_S)
            except subprocess.TimeoutExpired:
                continue
    print_progress("stopped")
    return started.process.returncode


def abort_start(started: control.StartingSupervisor) -> None:
    """Stop a supervisor that is still starting."""
    started.process.terminate()
    try:
        started.process.wait(control.STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        started.process.kill()
