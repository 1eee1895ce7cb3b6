"""`ps`: lists the services of a deployment. Other verbs find the copies of a service here."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.completion import deployment_names
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.project import meant_with_services
from dmsweb.cli.deployment.show import health_of, ports_of, round_of, where

Row = dict[str, Any]
UNENDED = frozenset({"pending", "running", "standby"})
deployment_and_services = click.argument(
    "words", nargs=-1, metavar="[DEPLOYMENT] [SERVICE]...", shell_complete=deployment_names
)


def full_name(row: Row) -> str:
    """Return `node.allocation`."""
    return f"{row['ensemble_node']}.{row['name']}"


def instances(session: Session, deployment_id: str, *, replaced: bool = False) -> list[Row]:
    """Return the instances that serve, in the order of `depends_on`; with `replaced` the others, too."""
    more: dict[str, Any] = {"replaced": True} if replaced else {}
    return session.pages("/allocations/", deployment=deployment_id, ordering="level,name", **more)


def is_called(row: Row, name: str) -> bool:
    """Return whether a name means an instance: its allocation, or the service of which that is a copy."""
    return name in (row["name"], full_name(row), row["id"], row.get("copy_of"))


def chosen(rows: Sequence[Row], names: Sequence[str]) -> list[Row]:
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
    rows: list[Row] = []
    with suppress(Refusal):  # a token may allow the behavior, and no list
        rows = instances(session, session.deployment(deployment)["id"]) if names else []
    rows.sort(key=lambda row: row["status"] != "running")
    found = ([full_name(row) for row in rows if is_called(row, name)] or [name] for name in names)
    return list(dict.fromkeys(name for listed in found for name in listed))


@verb("ps", help="List the services of a deployment; default: the compose project of this folder.")
@deployment_and_services
@click.option("--all", "-a", "everything", is_flag=True, help="Also list the instances that were replaced.")
def ps(session: Session, words: tuple[str, ...], everything: bool) -> None:
    """Print a line for each instance. With --json, the document is the deployment with its `allocations`."""
    deployment, names = meant_with_services(session, words)
    document = session.deployment(deployment)
    rows = chosen(instances(session, document["id"], replaced=True), names)
    rows = [row for row in rows if everything or row.get("current", True) or row["status"] in UNENDED]

    def people(out: Output) -> None:
        out.line(f"{document['name']}  {document['status']}  {document['reason']}".rstrip())
        if rows:
            head = ["service", "version", "status", "", "health", "since", "on", "ports"]
            out.table(table(head, [_cells(row) for row in rows]))
        else:
            out.line(f"nothing is placed; {DMS} show {document['id'][:8]} says why")

    session.show(document | {"allocations": rows}, people)


def _cells(row: Row) -> list[str]:
    ended = row["status"] not in UNENDED
    detail = f"exit code {row['exit_code']}" if row["exit_code"] is not None else row["reason"]
    return [
        row["name"] + round_of(row),
        str(row.get("version", "")),
        row.get("standing") or row["status"],
        detail if ended else row["progress"] or row.get("awaits", ""),
        "" if ended else health_of(row),
        moment(row["ended_at"] or row["started_at"] or ""),
        where(row),
        "" if ended else ports_of(row["ports"]),
    ]
