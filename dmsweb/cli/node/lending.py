"""`lending`: shows what runs here for other sites, and pauses that."""

from __future__ import annotations

from datetime import datetime, time, timedelta
from functools import partial

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.options import Seconds
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.client import answers
from node.machine.rules.quantities import format_byte_size
from node.pages.rules.formats import format_core_number, format_gib
from node.pages.rules.states import get_state_label


@cli_command(
    "lending",
    help="Show what runs on this site's machines for other sites. With pause, take no new work from them until "
    "resume. With --now, their running work is evicted, too. The people of this site are not affected.",
)
@click.argument("action", type=click.Choice(["pause", "resume"]), required=False)
@click.option(
    "--now", "evict", is_flag=True, help="Take the machine back: guests get SIGTERM, and time to stop."
)
@click.option("--for", "duration_s", type=Seconds(1), help="Resume after this time, such as 3h.")
@click.option("--until", type=click.DateTime(["%H:%M"]), metavar="HH:MM", help="Resume at this time of day.")
@click.option("--node", default="", metavar="NAME", help="Only this machine; default: all of the site.")
def lending(
    session: Session,
    action: str | None,
    evict: bool,
    duration_s: float | None,
    until: datetime | None,
    node: str,
) -> None:
    """Invoke /dms/node/onboarding/lending/status or /dms/node/onboarding/lending/pause."""
    if action != "pause" and (evict or duration_s or until):
        raise click.UsageError("--now, --for and --until go with `lending pause`")
    if node and not action:
        raise click.UsageError("--node goes with `lending pause` or `lending resume`")
    if duration_s and until:
        raise click.UsageError("give either --for or --until")
    if until:
        duration_s = count_seconds_until(until.time(), datetime.now())
    # Sites of earlier releases refuse fields that they do not know.
    options = {
        name: value for name, value in {"Now": evict, "ForSeconds": duration_s, "Node": node}.items() if value
    }
    path, request = ("pause", {"Pause": action == "pause", **options}) if action else ("status", {})
    response: answers.LendingResponse = session.call(f"/dms/node/onboarding/lending/{path}", request)
    session.show(response, partial(_print_lending, response))


def count_seconds_until(time_of_day: time, now: datetime) -> float:
    """Return the seconds until the clock next shows a time, also across a change to summer time."""
    day = now.date() + timedelta(days=time_of_day <= now.time())
    return datetime.combine(day, time_of_day, now.tzinfo).timestamp() - now.timestamp()


def _print_lending(response: answers.LendingResponse, out: Output) -> None:
    machines = response["Machines"]
    if response["Paused"]:
        out.print_line(f"{response['PausedBy']} has paused lending; {DMS} lending resume ends the pause")
    elif not machines or not all(machine["Draining"] for machine in machines):
        out.print_line(f"this site lends to {', '.join(response['Sites']) or 'no other site yet'}")
    for machine in machines:
        out.print_line(_describe_machine(machine))
    rows = [
        [
            work["ID"][:8],
            work["Name"],
            work["Site"],
            work["Machine"],
            get_state_label(work["Status"]),
            _format_amount(work["Size"]),
        ]
        for work in response["Work"]
    ]
    for guest in response.get("Sleeping", ()):
        disk = f"{format_byte_size(guest['DiskBytes'])} of disk"
        rows.append(
            [
                guest["ID"][:8],
                guest["Name"],
                guest["Site"],
                guest["Machine"],
                get_state_label("sleeping"),
                disk,
            ]
        )
    if rows:
        out.print_table(build_table(["id", "name", "for", "machine", "state", "size"], rows))


def _describe_machine(machine: answers.LentMachine) -> str:
    name, lent = machine["Name"], _format_amount(machine["Lent"])
    if closed := "it is drained" if machine["Draining"] else machine.get("Pause"):
        return f"{name}: {closed}" + (f"; guests still hold {lent}" if machine["Lent"]["Centicores"] else "")
    return f"{name} lends {lent} of {_format_amount(machine['Offered'])}"


def _format_amount(amount: answers.Amount) -> str:
    unit = "core" if amount["Centicores"] == 100 else "cores"
    return f"{format_core_number(amount['Centicores'])} {unit} and {format_gib(amount['MemoryBytes'])} GiB"
