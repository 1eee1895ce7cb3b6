"""`subnet`: prints the private network of a deployment."""

import click

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.output import Output, build_table, format_timestamp
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.client import answers


@cli_command(
    "subnet",
    help="Show a deployment's private network: its names, its machines, the routes between them, and your computers.",
)
@click.argument("deployment", shell_complete=complete_deployment_names)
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
        build_table(
            ["network", "subnet"],
            [[segment["Network"], segment["Subnet"]] for segment in network["Networks"]],
        ),
        build_table(
            ["name", "network", "address", "on"],
            [[host["Name"], host["Network"], host["Address"], host["Machine"]] for host in network["Names"]],
        ),
        build_table(
            ["machine", "router", "dialled at", ""],
            [_build_machine_row(machine) for machine in network["Machines"]],
        ),
        build_table(
            ["between", "and", "way", "round trip"], [_build_link_row(link) for link in network["Links"]]
        ),
        build_table(
            ["computer", "name", "of", "address", "", "until"],
            [_build_client_row(client) for client in clients["Clients"]],
        ),
    )

    def render(out: Output) -> None:
        sections = [section for section in tables if section.rows]
        for section in sections:
            if section is not sections[0]:
                out.print_line()
            out.print_table(section)
        if not sections:
            out.print_line(f"nothing of {deployment} has an address now")

    session.show({**network, **clients}, render)


def _build_machine_row(machine: answers.NetworkMachine) -> list[str]:
    note = machine["Problem"] or ("the machine itself has joined" if machine["Joined"] else "")
    return [machine["Name"], ", ".join(machine["Routers"]), machine["Endpoint"], note]


def _build_link_row(link: answers.NetworkLink) -> list[str]:
    route = link["Way"] + (f" by {link['Relay']}" if link["Relay"] else "")
    route += f" since {format_timestamp(link['Since'])} UTC" if link["Since"] else ""
    return [
        link["Left"],
        link["Right"],
        route,
        f"{link['RoundTripMs']:.1f} ms" if "RoundTripMs" in link else "",
    ]


def _build_client_row(client: answers.ClientEntry) -> list[str]:
    addresses = ", ".join(client["Tunnel"]["Addresses"]) if "Tunnel" in client else ""
    state = client["Problem"] or ("connected" if client["Connected"] else "not connected")
    return [
        client["ID"],
        client["Name"],
        client["CreatedBy"],
        addresses,
        state,
        format_timestamp(client["ExpiresAt"]),
    ]
