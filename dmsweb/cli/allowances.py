"""`allow`: the special permissions of workloads on a node, and who may use them."""

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, build_node_request, cli_command, target_node_option
from dmsweb.client import answers
from node.allowances.rules import parse_allowance_arguments


@cli_command(
    "allow",
    help="Allow workloads special permissions, such as privileged, host_paths with paths (/srv/media, or "
    "/srv/media:ro for reading), or devices with devices (/dev/dri). Guests need public_ports, and images with "
    "names (thesis:1). Further names may follow. "
    "Without NAME, list what is allowed and what can be allowed.",
)
@click.argument("name", required=False)
@click.argument("path", nargs=-1, metavar="[PATH|NAME]...")
@click.option(
    "--for",
    "whom",
    multiple=True,
    metavar="WHO",
    help="A person, ORGANISATION/TEAM, or everybody (includes guests). May be repeated. Default: you, or "
    "everybody for public_ports and images.",
)
@click.option("--withdraw", is_flag=True, help="Withdraw the permission. Running workloads continue.")
@target_node_option
def allow(
    session: Session,
    name: str | None,
    path: tuple[str, ...],
    whom: tuple[str, ...],
    withdraw: bool,
    node: str,
) -> None:
    """Invoke /dms/allowance/give, withdraw or list."""
    if name is None:
        if whom or withdraw:
            raise click.UsageError(
                f"NAME is missing: {DMS} machines allow NAME --for WHO; {DMS} machines allow alone lists the names"
            )
        behavior, payload = "list", {}
    else:
        behavior = "withdraw" if withdraw else "give"
        first, *others = parse_allowance_arguments([name, *path])
        payload = {"Allowance": first[0], "Path": first[1], "For": list(whom)}
        if others:
            payload["More"] = [" ".join(allowance).strip() for allowance in others]
    response: answers.AllowancesResponse = session.call(
        f"/dms/allowance/{behavior}", build_node_request(node, payload)
    )

    def render(out: Output) -> None:
        rows = [
            [" ".join(filter(None, (item["Allowance"], item["Path"]))), item["For"], item["GivenBy"]]
            for item in response["Allowances"]
        ]
        headers = [f"allowed on {response['Node']}", "for", "given by"]
        out.print_table(build_table(headers, rows), f"{response['Node']} allows no special permissions")
        if name is None:
            out.print_table(build_table(["permission", "lets a workload"], list(response["Known"].items())))

    session.show(response, render)
