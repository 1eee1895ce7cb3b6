"""`firewall`: shows whether a node's firewall holds, and sets how far workloads reach."""

from __future__ import annotations

from collections.abc import Mapping

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, about, on_node, verb, verbs
from node.firewall.rules.egress import Reach
from node.firewall.rules.openings import EXAMPLES
from node.firewall.rules.policy import GUESTS
from node.firewall.rules.standing import ACCEPT, COVER, State

firewall = verbs("firewall", help="Show and set what the workloads on a node can reach.")
for_whom = click.option(
    "--for",
    "whom",
    default=GUESTS,
    metavar="WHO",
    help="guests (all other sites), the name or DID of one site, or own (the people of this site). Default: guests.",
)


@verb("status", group=firewall, help="Show whether the firewall holds, and its rules.")
@on_node
def status(session: Session, node: str) -> None:
    """Invoke /dms/firewall/status."""
    _call(session, "status", node)


@verb("allow", group=firewall, help=f"Let workloads reach further addresses, such as {EXAMPLES}.")
@click.argument("addresses", nargs=-1, required=True, metavar="ADDRESS...")
@for_whom
@on_node
def allow(session: Session, addresses: tuple[str, ...], whom: str, node: str) -> None:
    """Invoke /dms/firewall/set."""
    _call(session, "set", node, {"For": whom, "Allow": list(addresses)})


@verb("withdraw", group=firewall, help="Close addresses that were allowed, also for workloads that run.")
@click.argument("addresses", nargs=-1, required=True, metavar="ADDRESS...")
@for_whom
@on_node
def withdraw(session: Session, addresses: tuple[str, ...], whom: str, node: str) -> None:
    """Invoke /dms/firewall/set."""
    _call(session, "set", node, {"For": whom, "Withdraw": list(addresses)})


@verb(
    "reach",
    group=firewall,
    help="Set how far workloads reach besides the allowed addresses. The usual reach is the internet for guests, and "
    "everything for the people of this site.",
)
@click.argument("far", type=click.Choice([*(one.value for one in Reach), "usual"]))
@for_whom
@on_node
def reach(session: Session, far: str, whom: str, node: str) -> None:
    """Invoke /dms/firewall/set."""
    _call(session, "set", node, {"For": whom, "Reach": far})


@verb("accept", group=firewall, help="Take the work of guests also while the firewall does not hold.")
@click.option(
    "--guests-reach-everything",
    "accepted",
    is_flag=True,
    help="Accept that guests then reach this machine and its network.",
)
@click.option("--withdraw", "withdrawn", is_flag=True, help="Decline their work again.")
@on_node
def accept(session: Session, accepted: bool, withdrawn: bool, node: str) -> None:
    """Invoke /dms/firewall/accept."""
    if accepted == withdrawn:
        raise click.UsageError(
            "without the firewall, guests reach this machine and its network; "
            "give either --guests-reach-everything or --withdraw"
        )
    _call(session, "accept", node, {"GuestsReachEverything": accepted})


def _call(session: Session, name: str, node: str, payload: Mapping[str, object] | None = None) -> None:
    answer: answers.FirewallResponse = session.call(f"/dms/firewall/{name}", about(node, payload))

    def people(out: Output) -> None:
        out.line(f"{answer['Node']}: {answer['Detail']}")
        if answer["Effect"]:
            out.line(f"  effect: {answer['Effect']}")
        if answer["Hint"]:
            out.line(f"  fix:    {answer['Hint']}")
        if answer["AcceptedBy"]:
            out.line(
                f"{answer['AcceptedBy']} accepts that guests reach everything while the firewall does not hold"
            )
        elif answer["State"] == State.FAILS:
            out.line(f"to take their work all the same: {ACCEPT}" + (f" --node {node}" if node else ""))
        if answer["Uncovered"]:
            out.line(f"it does not cover {', '.join(key[:8] for key in answer['Uncovered'])}: {COVER}")
            out.line(f"{DMS} lending shows whose work that is")
        rows = [
            [one["Name"], one["Reach"], ", ".join(one["Inherited"] + one["Allowed"])]
            for one in answer["Rules"]
        ]
        out.table(table(["work of", "reaches", "and also"], rows))

    session.show(answer, people)
