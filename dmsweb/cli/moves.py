"""`move`: takes a deployment with its volumes to another machine."""

import time
from collections.abc import Iterator
from typing import Final

import click

from capabilities.rules.product import DMS
from deployments.rules.states import UPDATE_ENDED, UpdateState
from deployments.statements.groups import format_subject
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_TIMED_OUT
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.costs.price import accept_price_option, call_with_price_confirmation
from dmsweb.cli.deployments.project import deployment_argument, resolve_deployment_name
from dmsweb.cli.deployments.waiting import EventPrinter, fetch_event_count
from dmsweb.cli.updates.updates import confirm_discarding_files, print_failed_instance_log
from dmsweb.client import answers
from dmsweb.client.waiting import watch_site
from node.machines.rules.quantities import format_byte_size

MOVE: Final = "/dms/node/deployment/move"
STATE: Final = "/dms/node/deployment/info/move"
PROGRESS_S = 5.0


@cli_command("move", help="Move a running deployment with its volumes to another node or site.")
@deployment_argument
@click.option("--to", default="", metavar="MACHINE", help="A node or a site; default: any other machine.")
@click.option("--only", "nodes", multiple=True, metavar="NODE", help="Move only this node of the ensemble.")
@click.option(
    "--from-copy",
    is_flag=True,
    help="Do not wait for a job's offline machine: continue from the last copy of its results.",
)
@click.option("--dry-run", is_flag=True, help="Only say what would move.")
@click.option(
    "--deadline",
    "-t",
    type=Seconds(),
    help="Roll back after this many seconds without progress; default: 600.",
)
@click.option("--wait", is_flag=True, help="Wait until it is up there; exit code 1 if it is rolled back.")
@click.option(
    "--timeout", type=Seconds(0), default=86_400.0, help="With --wait: seconds to wait; then exit code 3."
)
@accept_price_option
def move(
    session: Session,
    deployment: str,
    to: str,
    nodes: tuple[str, ...],
    from_copy: bool,
    dry_run: bool,
    deadline: float | None,
    wait: bool,
    timeout: float,
    yes: bool,
) -> None:
    """Invoke /dms/node/deployment/move."""
    request: dict[str, object] = {
        "ID": resolve_deployment_name(session, deployment),
        "To": to,
        "Nodes": list(nodes),
        "DeadlineSeconds": deadline,
    }
    if from_copy:
        request["FromCopy"] = True
    route = session.call(MOVE, request | {"DryRun": True})
    key = route["ID"]
    if dry_run or not route["Nodes"]:
        session.show(route, "\n".join(_describe_move(route)))
        return
    session.output.log("\n".join(_describe_move(route)))
    confirm_discarding_files(session, route.get("DiscardsUnchanged", ()))
    event_offset = fetch_event_count(session, key)
    route = call_with_price_confirmation(session, MOVE, request | {"ID": key}, yes=yes)
    hint = f"{DMS} show {key[:8]} shows its progress, {DMS} deployments cancel {key[:8]} goes back"
    if not wait:
        session.show(route, f"{route['Name']} is being moved; {hint}")
        return
    state = _wait_for_move(session, key, timeout, event_offset)
    if state["State"] not in UPDATE_ENDED:
        outcome, code = f"is still being moved after {timeout:g} s; {hint}", EXIT_TIMED_OUT
    elif state["State"] == UpdateState.DONE:
        outcome, code = "has moved", 0
    else:
        outcome, code = f"has not moved: {state['Reason']}", EXIT_FAILED
    session.show({**route, **state}, f"{route['Name']} {outcome}")
    print_failed_instance_log(session, state["Failed"])
    session.exit(code)


def _describe_move(route: answers.MoveResponse) -> Iterator[str]:
    if not route["Nodes"]:
        yield f"{route['Name']} runs on {route['To']} already" if route["To"] else "nothing of it runs"
    for node in route["Nodes"]:
        name = format_subject(node["Name"], route["Name"])
        yield f"{name} moves from {node['From']} to {route['To'] or 'another machine'}"
        yield from (
            f"  with the volume {volume['Name']} ({format_byte_size(volume['Bytes'])})"
            for volume in node["Volumes"]
        )
    yield from route["Notes"]


def _wait_for_move(session: Session, key: str, timeout: float, event_offset: int) -> answers.MoveState:
    """Show the steps of a move until it has ended or the time is over; return it as last seen."""
    steps = EventPrinter(session, key, event_offset)
    reported_at = read_at = time.monotonic()
    reported_bytes = 0

    def is_due() -> bool:
        # The bytes of a copy grow without a change of the deployment.
        return steps.is_due() or time.monotonic() > read_at + PROGRESS_S

    for state in watch_site(
        session, f"deployment.{key}", lambda: session.call(STATE, {"ID": key}), timeout, wake_if=is_due
    ):
        read_at = time.monotonic()
        if state["State"] in UPDATE_ENDED:
            break
        steps.print_new_events()
        if state["SentBytes"] != reported_bytes and read_at > reported_at + PROGRESS_S:
            reported_at, reported_bytes = read_at, state["SentBytes"]
            session.output.log(
                f"copied {format_byte_size(reported_bytes)} of {format_byte_size(state['TotalBytes'])}"
            )
    steps.print_new_events(last=True)
    return state
