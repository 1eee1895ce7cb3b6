"""`ps`: lists what runs, or the services of a deployment. Other verbs find the copies of a service here."""

from __future__ import annotations

import textwrap
from collections.abc import Sequence

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.lacking import unless_lacking
from dmsweb.cli.common.listing import WIDTH, age
from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.overview import PORTS, only_ids, print_deployments
from dmsweb.cli.deployment.project import exists, meant_with_services, project_here
from dmsweb.cli.deployment.show import health_of, ports_of, round_of, state_word, where
from dmsweb.pages.wording.rules.terms import in_page_words
from node.pages.rules.states import get_state_label

UNENDED = frozenset({"pending", "running", "standby"})
deployment_and_services = click.argument(
    "words", nargs=-1, metavar="[DEPLOYMENT] [SERVICE]...", shell_complete=deployment_names
)


def full_name(row: answers.Allocation) -> str:
    """Return `node.allocation`."""
    return f"{row['ensemble_node']}.{row['name']}"


def instances(session: Session, deployment_id: str, *, replaced: bool = False) -> list[answers.Allocation]:
    """Return the instances that serve, in the order of `depends_on`; with `replaced` the others, too."""
    more = {"replaced": True} if replaced else {}
    return session.pages("/allocations/", deployment=deployment_id, ordering="level,name", **more)


def is_called(row: answers.Allocation, name: str) -> bool:
    """Return whether a name means an instance: its allocation, or the service of which that is a copy."""
    return name in (row["name"], full_name(row), row["id"], row.get("copy_of"))


def chosen(rows: Sequence[answers.Allocation], names: Sequence[str]) -> list[answers.Allocation]:
    """Return the instances that the names mean, all without any. Raises Refusal for a name that means none."""
    for name in names:
        if not any(is_called(row, name) for row in rows):
            known = ", ".join(dict.fromkeys(map(full_name, rows))) or "none: the deployment was not placed"
            raise Refusal("not_found", f"allocation {name} not found", status=404, hint=f"one of: {known}")
    return [row for row in rows if not names or any(is_called(row, name) for name in names)]


def copies_of(session: Session, deployment: str, names: Sequence[str]) -> list[str]:
    """Return the names with each service replaced by its copies, the running ones first.

    The site says what is wrong with another name.
    """
    rows: list[answers.Allocation] = []
    with unless_lacking():  # a token may allow the behavior, and no list
        rows = instances(session, session.deployment(deployment)["id"]) if names else []
    rows.sort(key=lambda row: row["status"] != "running")
    found = ([full_name(row) for row in rows if is_called(row, name)] or [name] for name in names)
    return list(dict.fromkeys(name for listed in found for name in listed))


@verb(
    "ps",
    help="List the deployments that have not ended. With a deployment, or in the folder of a deployed compose "
    "project, list its services.",
)
@deployment_and_services
@click.option("--all", "-a", "everything", is_flag=True, help="Also list what has ended or was replaced.")
@click.option("--services", "only_names", is_flag=True, help="Print only the names of the services.")
@only_ids
def ps(session: Session, words: tuple[str, ...], everything: bool, only_names: bool, quiet: bool) -> None:
    """Print a line for each deployment or instance. With --json, a deployment has its `allocations`."""
    if not (words or only_names) and session.project is None:
        project = project_here(session)
        if project is None or not exists(session, project.name):
            print_deployments(session, PORTS, ended=everything, quiet=quiet)
            return
        words = (project.name,)
    deployment, names = meant_with_services(session, words)
    document = session.deployment(deployment)
    placed = chosen(instances(session, document["id"], replaced=True), names)
    rows = [row for row in placed if everything or row["status"] in UNENDED]

    def people(out: Output) -> None:
        if quiet or only_names:
            for word in dict.fromkeys(
                row["id"] if quiet else row.get("copy_of") or row["name"] for row in rows
            ):
                out.line(word)
            return
        said = (
            document["name"],
            state_word(document),
            f"of {document['owner_name']}",
            in_page_words(document["reason"]),
        )
        out.line(textwrap.fill("  ".join(said), WIDTH, subsequent_indent="  "))
        if rows:
            head = ["service", "version", "state", "machine", "ports", "since", "note"]
            out.listing(table(head, [_cells(row) for row in rows]))
        if not placed:
            out.line(f"nothing is placed; {DMS} show {document['id'][:8]} says why")
        elif ended := sum(row.get("current", True) for row in placed if row not in rows):
            out.line(f"{ended} ended; {DMS} ps --all {document['id'][:8]} lists all")

    session.show(document | {"allocations": rows}, people)


def _cells(row: answers.Allocation) -> list[str]:
    ended = row["status"] not in UNENDED
    detail = f"exit code {row['exit_code']}" if row["exit_code"] is not None else row["reason"]
    notes = [detail] if ended else [row["progress"] or row.get("awaits", ""), health_of(row)]
    return [
        row["name"] + round_of(row),
        str(row.get("version", "")),
        get_state_label(row.get("standing") or row["status"]),
        where(row),
        "" if ended or not row["ports"] else ports_of(row["ports"]),
        age(row["ended_at"] or row["started_at"]),
        "; ".join(filter(None, notes)),
    ]
