"""`queue`: shows who waits in which order and why, and sets weights."""

from __future__ import annotations

import click

from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, verb


@verb(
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
    answer = session.call("/dms/node/queue/list", {})

    def people(out: Output) -> None:
        rows = [
            [
                str(one["Place"]),
                one["Name"] or "another deployment",
                one["Team"] or one["Owner"],
                one["Why"],
                one["Reason"].removeprefix("queued: "),
            ]
            for one in answer["Waiting"]
        ]
        out.table(table(["place", "deployment", "of", "because", "waits for"], rows), "nobody waits")
        groups = [[one["Name"], f"{one['Share']:g}", f"{one['UsedOfShare']:.0%}"] for one in answer["Groups"]]
        if groups:
            out.table(table(["team or person", "weight", "entitlement used"], groups))

    session.show(answer, people)
