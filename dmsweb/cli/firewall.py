"""`firewall`: shows whether a node's firewall holds, and sets how far workloads reach."""

from collections.abc import Mapping

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import (
    Session,
    build_node_request,
    cli_command,
    create_command_group,
    target_node_option,
)
from dmsweb.client import answers
from node.firewall.rules.policy import EXAMPLES, GUESTS, Reach
from node.firewall.rules.standing import ACCEPT, COVER, State

firewall = create_command_group("firewall", help="Show and set what the workloads on a node can reach.")
subject_option = click.option(
    "--for",
    "whom",
    default=GUESTS,
    metavar="WHO",
    help="guests (all of them), the name or DID of one guest, or own (the people of this site). Default: guests.",
)


@cli_command("status", group=firewall, help="Show whether the firewall works, and its rules.")
@target_node_option
def status(session: Session, node: str) -> None:
    """Invoke /dms/firewall/status."""
    _call_and_print_status(session, "status", node)


@cli_command("allow", group=firewall, help=f"Let workloads reach further addresses, such as {EXAMPLES}.")
@click.argument("addresses", nargs=-1, required=True, metavar="ADDRESS...")
@subject_option
@target_node_option
def allow(session: Session, addresses: tuple[str, ...], whom: str, node: str) -> None:
    """Invoke /dms/firewall/set."""
    _call_and_print_status(session, "set", node, {"For": whom, "Allow": list(addresses)})


@cli_command(
    "withdraw", group=firewall, help="Close addresses that were allowed, also for workloads that run."
)
@click.argument("addresses", nargs=-1, required=True, metavar="ADDRESS...")
@subject_option
@target_node_option
def withdraw(session: Session, addresses: tuple[str, ...], whom: str, node: str) -> None:
    """Invoke /dms/firewall/set."""
    _call_and_print_status(session, "set", node, {"For": whom, "Withdraw": list(addresses)})


@cli_command(
    "reach",
    group=firewall,
    help="Set how far workloads reach besides the allowed addresses. The usual reach is the internet for guests, and "
    "everything for the people of this site.",
)
@click.argument("far", type=click.Choice([*(level.value for level in Reach), "usual"]))
@subject_option
@target_node_option
def reach(session: Session, far: str, whom: str, node: str) -> None:
    """Invoke /dms/firewall/set."""
    _call_and_print_status(session, "set", node, {"For": whom, "Reach": far})


@cli_command(
    "accept", group=firewall, help="Accept the work of guests even while the firewall does not work."
)
@click.option(
    "--guests-reach-everything",
    "accepted",
    is_flag=True,
    help="Accept that guests then reach this machine and its network.",
)
@click.option("--withdraw", "withdrawn", is_flag=True, help="Decline their work again.")
@target_node_option
def accept(session: Session, accepted: bool, withdrawn: bool, node: str) -> None:
    """Invoke /dms/firewall/accept."""
    if accepted == withdrawn:
        raise click.UsageError(
            "without the firewall, guests reach this machine and its network; "
            "give either --guests-reach-everything or --withdraw"
        )
    _call_and_print_status(session, "accept", node, {"GuestsReachEverything": accepted})


def _call_and_print_status(
    session: Session, name: str, node: str, payload: Mapping[str, object] | None = None
) -> None:
    response: answers.FirewallResponse = session.call(
        f"/dms/firewall/{name}", build_node_request(node, payload)
    )

    def render(out: Output) -> None:
        out.print_line(f"{response['Node']}: {response['Detail']}")
        if response["Effect"]:
            out.print_line(f"  effect: {response['Effect']}")
        if response["Hint"]:
            out.print_line(f"  fix:    {response['Hint']}")
        if response["AcceptedBy"]:
            out.print_line(
                f"{response['AcceptedBy']} accepts that guests reach everything while the firewall does not hold"
            )
        elif response["State"] == State.FAILS:
            out.print_line(f"to take their work all the same: {ACCEPT}" + (f" --node {node}" if node else ""))
        if response["Uncovered"]:
            out.print_line(
                f"it does not cover {', '.join(key[:8] for key in response['Uncovered'])}: {COVER}"
            )
            out.print_line(f"{DMS} lending shows whose work that is")
        rows = [
            [rule["Name"], rule["Reach"], ", ".join(rule["Inherited"] + rule["Allowed"])]
            for rule in response["Rules"]
        ]
        out.print_table(build_table(["work of", "reaches", "and also"], rows))

    session.show(response, render)
