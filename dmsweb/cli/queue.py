"""`queue`: shows who waits in which order and why, and sets weights."""

import click

from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, cli_command


@cli_command(
    "queue",
    help="Show who waits in the queue, in which order and why. With NAME and WEIGHT, set how much a team or person may "
    "use compared with others.",
)
@click.argument("name", default="")
@click.argument("weight", type=float, required=False)
def queue(session: Session, name: str, weight: float | None) -> None:
    """Invoke /dms/node/queue/list or /dms/node/queue/share."""
    if bool(name) != (weight is not None):
        raise click.UsageError("to set a weight, give a name and a number: queue lab/vision 2")
    if name:
        share = session.call("/dms/node/queue/share", {"Name": name, "Share": weight})
        session.show(share, f"the weight of {share['Name']} is {share['Share']:g}")
        return
    response = session.call("/dms/node/queue/list", {})

    def render(out: Output) -> None:
        rows = [
            [
                str(waiter["Place"]),
                waiter["Name"] or "another deployment",
                waiter["Team"] or waiter["Owner"],
                waiter["Why"],
                waiter.get("Needs", waiter["Reason"]),
            ]
            for waiter in response["Waiting"]
        ]
        out.print_table(
            build_table(["place", "deployment", "of", "because", "waits for"], rows), "nobody waits"
        )
        groups = [
            [group["Name"], f"{group['Share']:g}", f"{group['UsedOfShare']:.0%}"]
            for group in response["Groups"]
        ]
        if groups:
            out.print_table(build_table(["team or person", "weight", "entitlement used"], groups))

    session.show(response, render)
