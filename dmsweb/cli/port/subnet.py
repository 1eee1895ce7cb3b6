"""`subnet`: prints the private network of a deployment."""

from __future__ import annotations

import click

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.session import Session, verb


@verb(
    "subnet",
    help="Show a deployment's private network: its names, its machines, the ways between them, and your computers.",
)
@click.argument("deployment", shell_complete=deployment_names)
def subnet(session: Session, deployment: str) -> None:
    """Print only the tables that have rows."""
    network = session.call("/dms/node/deployment/info/network", {"ID": deployment})
    try:
        clients = session.call("/dms/node/deployment/open/client/list", {"ID": deployment})
    except Refusal as refusal:
        if refusal.code != "not_authorized":
            raise
        clients = {"Clients": []}
    tables = (
        table(["network", "subnet"], [[one["Network"], one["Subnet"]] for one in network["Networks"]]),
        table(
            ["name", "network", "address", "on"],
            [[one["Name"], one["Network"], one["Address"], one["Machine"]] for one in network["Names"]],
        ),
        table(["machine", "router", "dialled at", ""], [_machine(one) for one in network["Machines"]]),
        table(["between", "and", "way", "round trip"], [_link(one) for one in network["Links"]]),
        table(
            ["computer", "name", "of", "address", "", "until"], [_client(one) for one in clients["Clients"]]
        ),
    )

    def people(out: Output) -> None:
        shown = [one for one in tables if one.rows]
        for one in shown:
            if one is not shown[0]:
                out.line()
            out.table(one)
        if not shown:
            out.line(f"nothing of {deployment} has an address now")

    session.show({**network, **clients}, people)


def _machine(one: answers.NetworkMachine) -> list[str]:
    note = one["Problem"] or ("the machine itself has joined" if one["Joined"] else "")
    return [one["Name"], ", ".join(one["Routers"]), one["Endpoint"], note]


def _link(one: answers.NetworkLink) -> list[str]:
    way = one["Way"] + (f" by {one['Relay']}" if one["Relay"] else "")
    way += f" since {moment(one['Since'])} UTC" if one["Since"] else ""
    return [one["Left"], one["Right"], way, f"{one['RoundTripMs']:.1f} ms" if "RoundTripMs" in one else ""]


def _client(one: answers.ClientEntry) -> list[str]:
    addresses = ", ".join(one["Tunnel"]["Addresses"]) if "Tunnel" in one else ""
    state = one["Problem"] or ("connected" if one["Connected"] else "not connected")
    return [one["ID"], one["Name"], one["CreatedBy"], addresses, state, moment(one["ExpiresAt"])]
