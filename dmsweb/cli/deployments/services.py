"""`ps`: lists what runs, or the services of a deployment. Other verbs find the copies of a service here."""

import textwrap
from collections.abc import Sequence

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.completion import complete_deployment_names
from dmsweb.cli.common.output import WIDTH, Output, build_table, format_age
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.overview import PORT_COLUMNS, print_deployments, quiet_option
from dmsweb.cli.deployments.project import (
    deployment_exists,
    find_current_project,
    resolve_deployment_and_services,
)
from dmsweb.cli.deployments.show import format_allocation_health, format_port_mappings, format_round_suffix
from dmsweb.client import answers
from dmsweb.client.instances import (
    UNENDED,
    fetch_instances,
    filter_instances_by_name,
    format_deployment_state,
    format_full_name,
    format_machine_name,
    matches_instance_name,
)
from dmsweb.client.session import suppress_missing_or_forbidden
from node.pages.rules.states import get_state_label

deployment_services_argument = click.argument(
    "words", nargs=-1, metavar="[DEPLOYMENT] [SERVICE]...", shell_complete=complete_deployment_names
)


def resolve_replica_names(session: Session, deployment: str, names: Sequence[str]) -> list[str]:
    """Return the names with each service replaced by its copies, the running ones first.

    The site says what is wrong with another name.
    """
    rows: list[answers.Allocation] = []
    with suppress_missing_or_forbidden():  # a token may allow the behavior, and no list
        rows = fetch_instances(session, session.deployment(deployment)["id"]) if names else []
    rows.sort(key=lambda row: row["status"] != "running")
    groups = (
        [format_full_name(row) for row in rows if matches_instance_name(row, name)] or [name]
        for name in names
    )
    return list(dict.fromkeys(name for group in groups for name in group))


@cli_command(
    "ps",
    help="List the deployments that have not ended. With a deployment, or in the folder of a deployed compose "
    "project, list its services.",
)
@deployment_services_argument
@click.option("--all", "-a", "everything", is_flag=True, help="Also list what has ended or was replaced.")
@click.option("--services", "only_names", is_flag=True, help="Print only the names of the services.")
@quiet_option
def ps(session: Session, words: tuple[str, ...], everything: bool, only_names: bool, quiet: bool) -> None:
    """Print a line for each deployment or instance. With --json, a deployment has its `allocations`."""
    if not (words or only_names) and session.project is None:
        project = find_current_project(session)
        if project is None or not deployment_exists(session, project.name):
            print_deployments(session, PORT_COLUMNS, ended=everything, quiet=quiet)
            return
        words = (project.name,)
    deployment, names = resolve_deployment_and_services(session, words)
    document = session.deployment(deployment)
    placed = filter_instances_by_name(fetch_instances(session, document["id"], replaced=True), names)
    rows = [row for row in placed if everything or row["status"] in UNENDED]

    def render(out: Output) -> None:
        if quiet or only_names:
            for word in dict.fromkeys(
                row["id"] if quiet else row.get("copy_of") or row["name"] for row in rows
            ):
                out.print_line(word)
            return
        heading = (
            document["name"],
            format_deployment_state(document),
            f"of {document['owner_name']}",
            document["reason"],
        )
        out.print_line(textwrap.fill("  ".join(heading), WIDTH, subsequent_indent="  "))
        if rows:
            head = ["service", "version", "state", "machine", "ports", "since", "note"]
            out.print_listing(build_table(head, [_build_instance_row(row) for row in rows]))
        if not placed:
            out.print_line(f"nothing is placed; {DMS} show {document['id'][:8]} says why")
        elif ended := sum(row.get("current", True) for row in placed if row not in rows):
            out.print_line(f"{ended} ended; {DMS} ps --all {document['id'][:8]} lists all")

    session.show(document | {"allocations": rows}, render)


def _build_instance_row(row: answers.Allocation) -> list[str]:
    ended = row["status"] not in UNENDED
    detail = f"exit code {row['exit_code']}" if row["exit_code"] is not None else row["reason"]
    if (row["status"], row["reason"]) == ("terminated", "stopped"):
        detail = ""  # the exit code is only that of the site's own signal
    notes = [detail] if ended else [row["progress"] or row.get("awaits", ""), format_allocation_health(row)]
    return [
        row["name"] + format_round_suffix(row),
        str(row.get("version", "")),
        get_state_label(row.get("standing") or row["status"]),
        format_machine_name(row),
        "" if ended or not row["ports"] else format_port_mappings(row["ports"]),
        format_age(row["ended_at"] or row["started_at"]),
        "; ".join(filter(None, notes)),
    ]
