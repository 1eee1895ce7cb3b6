"""`move`: takes a deployment with its volumes to another machine."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

import click

from capabilities.rules.product import DMS
from deployments.rules.states import UPDATE_ENDED, UpdateState
from dmsweb.cli.accounts.price import agreed, call_agreed
from dmsweb.cli.change.following import tell_failed
from dmsweb.cli.common import answers
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import deployment_argument, meant
from dmsweb.cli.deployment.waiting import Steps, events_so_far, rest
from node.machine.rules.quantities import format_byte_size

MOVE: Final = "/dms/node/deployment/move"
STATE: Final = "/dms/node/deployment/info/move"
PROGRESS_S = 5.0


@verb("move", help="Move a running deployment with its volumes to another node or site.")
@deployment_argument
@click.option("--to", default="", metavar="MACHINE", help="A node or a site; default: any other machine.")
@click.option("--only", "nodes", multiple=True, metavar="NODE", help="Move only this node of the ensemble.")
@click.option("--dry-run", is_flag=True, help="Only say what would move.")
@click.option(
    "--deadline",
    "-t",
    type=Seconds(),
    help="It goes back after so many seconds without progress; default: 600.",
)
@click.option("--wait", is_flag=True, help="Wait until it is up there; exit code 1 if it goes back.")
@click.option(
    "--timeout", type=Seconds(0), default=86_400.0, help="With --wait: seconds to wait; then exit code 3."
)
@agreed
def move(
    session: Session,
    deployment: str,
    to: str,
    nodes: tuple[str, ...],
    dry_run: bool,
    deadline: float | None,
    wait: bool,
    timeout: float,
    yes: bool,
) -> None:
    """Invoke /dms/node/deployment/move."""
    asked = {"ID": meant(session, deployment), "To": to, "Nodes": list(nodes), "DeadlineSeconds": deadline}
    route = session.call(MOVE, asked | {"DryRun": True})
    key = route["ID"]
    if dry_run or not route["Nodes"]:
        session.show(route, "\n".join(_lines(route)))
        return
    session.output.log("\n".join(_lines(route)))
    told = events_so_far(session, key)
    route = call_agreed(session, MOVE, asked | {"ID": key}, yes=yes)
    hint = f"{DMS} show {key[:8]} shows its progress, {DMS} cancel {key[:8]} goes back"
    if not wait:
        session.show(route, f"{route['Name']} is being moved; {hint}")
        return
    state = _wait(session, key, timeout, told)
    if state["State"] not in UPDATE_ENDED:
        words, code = f"is still being moved after {timeout:g} s; {hint}", EXIT_TIMED_OUT
    elif state["State"] == UpdateState.DONE:
        words, code = "has moved", 0
    else:
        words, code = f"has not moved: {state['Reason']}", EXIT_FAILED
    session.show({**route, **state}, f"{route['Name']} {words}")
    tell_failed(session, state["Failed"])
    session.exit(code)


def _lines(route: answers.MoveResponse) -> Iterator[str]:
    if not route["Nodes"]:
        yield f"{route['Name']} runs on {route['To']} already" if route["To"] else "nothing of it runs"
    for node in route["Nodes"]:
        yield f"{node['Name']} moves from {node['From']} to {route['To'] or 'another machine'}"
        yield from (
            f"  with the volume {one['Name']} ({format_byte_size(one['Bytes'])})" for one in node["Volumes"]
        )
    yield from route["Notes"]


def _wait(session: Session, key: str, timeout: float, told: int) -> answers.MoveState:
    """Show the steps of a move until it has ended or the time is over; return it as last seen."""
    steps, began = Steps(session, key, told), time.monotonic()
    said_at, said = began, 0
    while True:
        state = session.call(STATE, {"ID": key})
        now = time.monotonic()
        over = state["State"] in UPDATE_ENDED or now > began + timeout
        steps.tell(last=over)
        if over:
            return state
        if state["SentBytes"] != said and now > said_at + PROGRESS_S:
            said_at, said = now, state["SentBytes"]
            session.output.log(f"copied {format_byte_size(said)} of {format_byte_size(state['TotalBytes'])}")
        rest(began)
