"""`top`: shows who uses and holds which resources, at the moment or over a time."""

from collections.abc import Mapping
from typing import Any

import click

from deployments.usage.rules import By, Period, describe_sleep_savings, format_usage_figure
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, cli_command

COLUMNS = {
    "Cores": ("cores", "cores"),
    "CoresHeld": ("cores_held", "reserved"),
    "MemoryGiB": ("memory", "memory"),
    "MemoryHeldGiB": ("memory_held", "reserved"),
    "DiskGiB": ("disk", "disk"),
    "GPUsHeld": ("gpus_held", "gpus"),
}


@cli_command(
    "top",
    help="Show who uses and holds which resources, those with most processor time first. "
    "With --last, each figure is multiplied by the hours.",
)
@click.option(
    "--by",
    type=click.Choice([choice.value for choice in By]),
    default=By.PERSON.value,
    show_default=True,
    help="Group the lines by this.",
)
@click.option(
    "--last",
    type=click.Choice([choice.value for choice in Period if choice is not Period.NOW]),
    help="Show what was used in this time; without it, what is used at the moment.",
)
@click.option("--node", default="", metavar="NAME", help="Only workloads on this machine.")
def top(session: Session, by: str, last: str | None, node: str) -> None:
    response = session.whole(
        "/dms/node/usage/list", "Lines", By=by, Period=last or Period.NOW.value, Node=node
    )

    def render(out: Output) -> None:
        def format_cells(line: Mapping[str, Any]) -> list[str]:
            return [
                format_usage_figure(name, line[key], now=last is None) for key, (name, _) in COLUMNS.items()
            ]

        freed: Mapping[str, Any] = response.get("Freed", {})
        if freed_summary := describe_sleep_savings(
            {name: freed.get(key, 0) for key, (name, _) in COLUMNS.items()}, now=last is None
        ):
            out.log(freed_summary)
        if not response["Lines"]:
            out.print_line("nothing runs" if last is None else "nothing ran in this time")
            return
        rows = [[line["Name"], *format_cells(line)] for line in response["Lines"]]
        out.print_table(
            build_table(
                [by, *(title for _, title in COLUMNS.values())],
                [*rows, ["all", *format_cells(response["Sum"])]],
            )
        )

    session.show(response, render)
