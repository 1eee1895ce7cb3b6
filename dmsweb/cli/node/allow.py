"""`allow`: the special permissions of workloads on a node, and who may use them."""

from __future__ import annotations

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, about, on_node, verb
from node.allowance.rules import parse_allowance_arguments


@verb(
    "allow",
    help="Allow workloads special permissions, such as privileged, host_paths with paths (/srv/media, or "
    "/srv/media:ro for reading), or devices with devices (/dev/dri). Further names may follow. "
    "Without NAME, list what is allowed and what can be allowed.",
)
@click.argument("name", required=False)
@click.argument("path", nargs=-1, metavar="[PATH|NAME]...")
@click.option(
    "--for",
    "whom",
    multiple=True,
    metavar="WHO",
    help="A person, ORGANISATION/TEAM, or everybody (includes other sites). May be repeated. Default: you.",
)
@click.option("--withdraw", is_flag=True, help="Withdraw the permission. Running workloads continue.")
@on_node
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
                f"NAME is missing: {DMS} allow NAME --for WHO; {DMS} allow alone lists the names"
            )
        behavior, payload = "list", {}
    else:
        behavior = "withdraw" if withdraw else "give"
        first, *others = parse_allowance_arguments([name, *path])
        payload = {"Allowance": first[0], "Path": first[1], "For": list(whom)}
        if others:  # sites before release 0.3 refuse the member
            payload["More"] = [" ".join(one).strip() for one in others]
    answer: answers.AllowancesResponse = session.call(f"/dms/allowance/{behavior}", about(node, payload))

    def people(out: Output) -> None:
        rows = [
            [" ".join(filter(None, (item["Allowance"], item["Path"]))), item["For"], item["GivenBy"]]
            for item in answer["Allowances"]
        ]
        headers = [f"allowed on {answer['Node']}", "for", "given by"]
        out.table(table(headers, rows), f"{answer['Node']} allows no special permissions")
        if name is None:
            out.table(table(["permission", "lets a workload"], list(answer["Known"].items())))

    session.show(answer, people)
