"""`worker`: makes this machine a worker node of a site on another machine, or lets it leave that site."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.impact import confirm_warnings
from dmsweb.cli.common.output import EXIT_DONE, EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.launch.up import assets_ensure, end_start, follow
from dmsweb.env import env_text
from dmsweb.home import Home
from dmsweb.launch import affected_work, control, shared
from dmsweb.launch.hosts import membership


@verb(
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
    help=f"Link that {DMS} invite --worker prints at the site's host node.",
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
        answer = _leave(session, home)
        session.show(answer, f"{answer['node']} has left the site; its key stays here")
        return
    if control.status(home)["running"]:
        raise Refusal(
            "already_running",
            f"a site or worker runs in {home.root} already",
            status=409,
            hint=f"{DMS} down stops it",
        )
    if link:
        from dmsweb.cli.launch.redeem import redeem

        home.create()
        if control.has_site(home):
            hint = "choose an empty DMS_HOME; the link is still good"
            raise Refusal("home_in_use", f"{home.root} has the data of a site", status=409, hint=hint)
        shared.keep(home, redeem(link, session.output.log, home))
    if membership.is_host(home):
        assets_ensure()  # it may come to serve the pages
    else:
        _require_invitation(home)
    started = control.supervise(home, "dmsweb.launch.worker", ("--node", node), detach=detach)
    try:
        follow(home, started, {})
    except BaseException:
        end_start(started)
        raise
    document = control.status(home)
    if detach or session.json:
        session.show(document, lambda out: _ready(out, document))
    if not detach:
        session.exit(_stay(session, started, document))


def _require_invitation(home: Home) -> None:
    """Refuse to start without the addresses of the site's database and broker."""
    known = shared.kept(home)
    missing = [] if known else [name for name in ("DATABASE_URL", "REDIS_URL") if not env_text(name)]
    if missing:
        raise Refusal(
            "not_invited",
            f"this machine does not know the site: {' and '.join(missing)} not set",
            hint=f"{DMS} invite --worker at the site's host node prints the command for this machine; or set both",
        )


def _ready(out: Output, document: dict[str, Any]) -> None:
    if document["leads"]:
        out.line(f"ready: this host leads the site at {document['url']}")
        return
    out.line(f"ready: node {document['node']} ({document['did']})")
    out.line(
        f"to offer a part of it, run {DMS} onboard --node {document['node']} .. at the site's host node, "
        "or use the node's page"
    )


def _stay(session: Session, started: control.Start, document: dict[str, Any]) -> int:
    def end(*_: Any) -> None:
        started.process.terminate()

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, end)
    if not session.json:
        _ready(session.output, document)
        session.output.line("Ctrl-C stops the worker; its workloads continue while the node is offline")
    sys.stdout.flush()
    code = started.process.wait()
    if not code:
        return EXIT_DONE
    log = session.home.path("log", "supervisor.log")
    # Only on stderr: with --json, the one document on stdout has said already that the worker was ready.
    session.output.problem(
        {"detail": _last(log) or f"the worker ended with exit code {code}", "hint": f"see {log}"}
    )
    return EXIT_FAILED


def _last(log: Any) -> str:
    from dmsweb.launch.processes.logs import last_line

    return last_line(log)


def _leave(session: Session, home: Home) -> dict[str, Any]:
    """Withdraw the node's offer from the site, stop the worker, and delete the site's addresses from this home."""
    known = shared.kept(home)
    if known is None and not membership.is_host(home):
        raise Refusal(
            "not_joined",
            f"{home.root} is not the home of a worker node",
            status=409,
            hint=f"{DMS} down stops a site",
        )
    import json

    preview = subprocess.run(
        [sys.executable, *affected_work.ARGUMENTS], capture_output=True, text=True, check=False
    )
    confirm_warnings(session, affected_work.read_warnings(preview))
    asked = subprocess.run(
        [sys.executable, "-P", "-m", "dmsweb.launch.leaving"],
        env={**os.environ, **(known.environment() if known else {})},
        capture_output=True,
        text=True,
        check=False,
    )
    try:
        answer: dict[str, Any] = json.loads(asked.stdout.strip().splitlines()[-1])
    except (ValueError, IndexError):
        raise Refusal("cannot_leave", asked.stderr.strip()[-500:] or "no answer", status=500) from None
    if "fault" in answer:
        raise Refusal(
            answer.get("code", "cannot_leave"), answer["fault"], hint=answer.get("hint", ""), status=409
        )
    control.stop(home)
    shared.forget(home)
    control.forget_port(home)
    return answer
