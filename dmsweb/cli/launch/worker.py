"""`worker`: makes this machine a worker node of a site on another machine, or lets it leave that site."""

import os
import signal
import subprocess
import sys
from typing import Any
lazy import json

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.impact import confirm_warnings
from dmsweb.cli.common.output import EXIT_DONE, EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.launch.up import abort_start, require_assets, wait_for_supervisor
from dmsweb.env import env_text
from dmsweb.home import Home
from dmsweb.launch import affected_work, control, site_addresses
from dmsweb.launch.hosts import membership
lazy from dmsweb.cli.launch.redeem import redeem_worker_invitation
lazy from dmsweb.launch.hosts.kit import delete_host_kit
lazy from dmsweb.launch.processes.logs import read_last_log_line


@cli_command(
    "worker",
    help="Make this machine a worker node of a site on another machine. `leave`, run here, ends that; "
    "`end`, run at the site's host node, gives up a machine that does not come back.",
)
@click.argument("action", type=click.Choice(["run", "leave", "end"]), default="run")
@click.option(
    "--node", default="", metavar="NAME", help="Name of the worker node; default: this machine's name."
)
@click.option(
    "--join",
    "link",
    default="",
    metavar="LINK",
    help=f"Link that {DMS} machines invite --worker prints at the site's host node.",
)
@click.option("--detach", "-d", is_flag=True, help="Return when the worker is ready; it keeps running.")
@click.option(
    "--force",
    is_flag=True,
    help="With `end`: even if the node has work, which then moves or fails. Switch its machine off first.",
)
def worker(session: Session, action: str, node: str, link: str, detach: bool, force: bool) -> None:
    """Start the worker and wait until it ends, or with --detach until it is ready; or carry out `leave` or `end`."""
    home = session.home
    if action == "end":
        if not node:
            raise click.UsageError("`worker end` needs --node NAME, the node that does not come back")
        ended = session.call("/dms/node/workers/end", {"Node": node, "Force": force})
        text = f"{ended['Node']} is no longer a node of this site; {ended['Allocations']} of its allocations were ended"
        session.show(ended, text)
        return
    os.environ["DMS_HOME"] = str(home.root)
    if action == "leave":
        was_host = membership.is_host(home)
        name = _leave_site(session, home)
        keys = (
            "its copy of the site's key is deleted, except in backups" if was_host else "its key stays here"
        )
        session.show({"node": name}, f"{name} has left the site; {keys}")
        return
    if control.read_site_status(home)["running"]:
        raise Refusal(
            "already_running",
            f"a site or worker runs in {home.root} already",
            status=409,
            hint=f"{DMS} site down stops it",
        )
    if link:
        home.create()
        if control.has_hosted_site(home):
            hint = "choose an empty DMS_HOME; the link is still good"
            raise Refusal("home_in_use", f"{home.root} has the data of a site", status=409, hint=hint)
        site_addresses.save_addresses(home, redeem_worker_invitation(link, session.output.log, home))
    if membership.is_host(home):
        require_assets()  # it may come to serve the pages
    else:
        _require_invitation(home)
    started = control.spawn_supervisor(home, "dmsweb.launch.worker", ("--node", node), detach=detach)
    try:
        wait_for_supervisor(home, started, {})
    except BaseException:
        abort_start(started)
        raise
    document = control.read_site_status(home)
    if detach or session.json:
        session.show(document, lambda out: _print_ready(out, document))
    if not detach:
        session.exit(_run_in_foreground(session, started, document))


def _require_invitation(home: Home) -> None:
    """Refuse to start without the addresses of the site's database and broker."""
    addresses = site_addresses.load_addresses(home)
    missing = [] if addresses else [name for name in ("DATABASE_URL", "REDIS_URL") if not env_text(name)]
    if missing:
        raise Refusal(
            "not_invited",
            f"this machine does not know the site: {' and '.join(missing)} not set",
            hint=f"{DMS} machines invite --worker at the site's host node prints the command for this machine; "
            "or set both",
        )


def _print_ready(out: Output, document: dict[str, Any]) -> None:
    if document["leads"]:
        out.print_line(f"ready: this host leads the site at {document['url']}")
        return
    out.print_line(f"ready: node {document['node']} ({document['did']})")
    out.print_line(
        f"to offer a part of it, run {DMS} machines onboard --node {document['node']} .. "
        "at the site's host node, or use the node's page"
    )


def _run_in_foreground(
    session: Session, started: control.StartingSupervisor, document: dict[str, Any]
) -> int:
    def terminate(*_: Any) -> None:
        started.process.terminate()

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, terminate)
    if not session.json:
        _print_ready(session.output, document)
        session.output.print_line("Ctrl-C stops the worker; its workloads continue while the node is offline")
    sys.stdout.flush()
    code = started.process.wait()
    if not code:
        return EXIT_DONE
    log = session.home.path("log", "supervisor.log")
    # Only on stderr: with --json, the one document on stdout has said already that the worker was ready.
    session.output.print_problem(
        {
            "detail": _read_last_log_line(log) or f"the worker ended with exit code {code}",
            "hint": f"see {log}",
        }
    )
    return EXIT_FAILED


def _read_last_log_line(log: Any) -> str:
    return read_last_log_line(log)


def _preview_leaving(*options: str) -> list[str]:
    command = [sys.executable, *affected_work.ARGUMENTS, *options]
    return affected_work.read_warnings(subprocess.run(command, capture_output=True, text=True, check=False))


def _leave_site(session: Session, home: Home) -> str:
    """Withdraw the node's offer, stop the worker, and delete the site's secrets here; return the node's name."""
    addresses = site_addresses.load_addresses(home)
    if addresses is None and not membership.is_host(home):
        raise Refusal(
            "not_joined",
            f"{home.root} is not the home of a worker node",
            status=409,
            hint=f"{DMS} site down stops a site",
        )
    if warnings := _preview_leaving():
        confirm_warnings(session, warnings, deletes=bool(_preview_leaving(affected_work.DATA_ONLY)))
    process = subprocess.run(
        [sys.executable, "-P", "-m", "dmsweb.launch.leaving"],
        env={**os.environ, **(addresses.to_environment() if addresses else {})},
        capture_output=True,
        text=True,
        check=False,
    )
    try:
        response: dict[str, Any] = json.loads(process.stdout.strip().splitlines()[-1])
    except ValueError, IndexError:
        raise Refusal("cannot_leave", process.stderr.strip()[-500:] or "no answer", status=500) from None
    if "fault" in response:
        raise Refusal(
            response.get("code", "cannot_leave"), response["fault"], hint=response.get("hint", ""), status=409
        )
    control.stop(home)
    if membership.is_host(home):
        delete_host_kit(home, response["site"])
    site_addresses.delete_addresses(home)
    control.forget_port(home)
    return str(response["node"])
