"""`lending`: shows what runs here for other sites, and pauses that."""

from __future__ import annotations

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, verb
from node.pages.rules.formats import cores, gib
from node.pages.rules.states import word_of


@verb(
    "lending",
    help="Show what runs on this site's machines for other sites. With pause, take no new work from them until "
    "resume. What runs keeps running, and the people of this site are not affected.",
)
@click.argument("action", type=click.Choice(["pause", "resume"]), required=False)
def lending(session: Session, action: str | None) -> None:
    """Invoke /dms/node/onboarding/lending/status or /dms/node/onboarding/lending/pause."""
    path, asked = ("pause", {"Pause": action == "pause"}) if action else ("status", {})
    answer: answers.LendingResponse = session.call(f"/dms/node/onboarding/lending/{path}", asked)

    def people(out: Output) -> None:
        if answer["Paused"]:
            out.line(f"{answer['PausedBy']} has paused lending; {DMS} lending resume ends the pause")
        else:
            out.line(f"this site lends to {', '.join(answer['Sites']) or 'no other site yet'}")
        for one in answer["Machines"]:
            out.line(f"{one['Name']} lends {_size(one['Lent'])} of {_size(one['Offered'])}")
        rows = [
            [
                one["ID"][:8],
                one["Name"],
                one["Site"],
                one["Machine"],
                word_of(one["Status"]),
                _size(one["Size"]),
            ]
            for one in answer["Work"]
        ]
        if rows:
            out.table(table(["id", "name", "for", "machine", "state", "size"], rows))

    session.show(answer, people)


def _size(amount: answers.Amount) -> str:
    unit = "core" if amount["Centicores"] == 100 else "cores"
    return f"{cores(amount['Centicores'])} {unit} and {gib(amount['MemoryBytes'])} GiB"
