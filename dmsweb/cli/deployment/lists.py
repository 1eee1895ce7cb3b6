"""`get`: lists deployments, allocations, nodes, bids and events."""

from __future__ import annotations

import sys
from datetime import UTC, datetime
from typing import Any

import click

from capabilities.rules.times import point
from deployments.rules.outcomes import Outcome
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.deployment.show import bid_row, round_of
from node.machine.rules.quantities import show_bytes


def events(
    session: Session,
    *,
    deployment: str,
    allocation: str,
    node: str,
    kind: str,
    actor: str,
    since: str,
    until: str,
    export: str | None,
    search: str,
    sort: str,
    limit: int,
    offset: int,
) -> None:
    """Print one page of events, newest first, or with `export` all of them as JSON Lines or CSV."""
    now = datetime.now(UTC)
    params: dict[str, Any] = {
        "deployment": deployment and session.deployment(deployment)["id"],
        "allocation": allocation,
        "node__name": node,
        "kind__in": kind,
        "actor": actor,
        "at__gte": since and point("--since", since, now).isoformat(),
        "at__lte": until and point("--until", until, now).isoformat(),
        "search": search,
        "ordering": sort,
    }
    params = {name: value for name, value in params.items() if value}
    path = "/node-events/" if node else "/events/"
    if export:
        for chunk in session.stream(f"{path}export/", **params, **{"as": export}):
            sys.stdout.buffer.write(chunk)
        sys.stdout.buffer.flush()
        return
    page = session.get(path, limit=limit, offset=offset, **params)

    def people(out: Output) -> None:
        rows = [[moment(item["at"]), item["kind"], item["text"]] for item in page["items"]]
        out.table(table(["at", "kind", "text"], rows))
        out.line(f"{len(page['items'])} of {page['total']}")

    session.show(page, people)


# The lists that can be limited to one deployment.
OF_ONE = frozenset({"allocations", "bids", "events"})
COLUMNS = {
    "deployments": (
        "id",
        "name",
        "status",
        "outcome",
        "public",
        "job_of",
        "queue_place",
        "owner_name",
        "cores",
        "memory",
        "reason",
        "created_at",
    ),
    "allocations": (
        "name",
        "status",
        "health",
        "reason",
        "executor",
        "node",
        "site_name",
        "kept",
        "deployment_id",
    ),
    "nodes": ("name", "state", "did", "draining_at", "last_seen_at"),
    "bids": ("ensemble_node", "node", "site_name", "verdict", "cost", "terms", "why"),
    "events": ("at", "kind", "text"),
}


@verb(
    "get",
    help="List deployments, allocations, nodes, bids or events. With DEPLOYMENT, list the "
    "allocations, bids or events of that deployment.",
)
@click.argument("what", type=click.Choice(sorted(COLUMNS)))
@click.argument("of", metavar="[DEPLOYMENT]", default="")
@click.option(
    "--status", default="", help="Only this status; for deployments also an outcome, such as stopped."
)
@click.option("--search", default="", help="Only entries that contain this text.")
@click.option("--sort", default="", help="Sort by this field; with - before it, in descending order.")
@click.option(
    "--limit", type=click.IntRange(1, 1000), default=50, show_default=True, help="Number of entries to show."
)
@click.option("--offset", type=click.IntRange(0), default=0, help="Number of entries to skip.")
@click.option("--replaced", is_flag=True, help="Allocations: also the instances that were replaced.")
@click.option("--deployment", default="", help="Events: only of this deployment.")
@click.option("--allocation", default="", help="Events: only of the allocation with this id.")
@click.option("--node", default="", help="Events: only of the node with this name.")
@click.option("--kind", default="", help="Events: only of these kinds, separated by commas.")
@click.option("--actor", default="", metavar="DID", help="Events: only those that this actor caused.")
@click.option("--since", default="", metavar="WHEN", help="Events: since this time (10m, 7d, or a time).")
@click.option("--until", default="", metavar="WHEN", help="Events: until this time.")
@click.option(
    "--export",
    type=click.Choice(["jsonl", "csv"]),
    default=None,
    help="Events: print all in this file format.",
)
def get(
    session: Session,
    what: str,
    of: str,
    status: str,
    search: str,
    sort: str,
    limit: int,
    offset: int,
    replaced: bool,
    **asked: Any,
) -> None:
    """Print one page of a list. Allocations, bids and events can be limited to one DEPLOYMENT."""
    if of and what not in OF_ONE:
        raise click.UsageError(f"`get {what}` takes no DEPLOYMENT")
    if replaced and what != "allocations":
        raise click.UsageError("--replaced works only with `get allocations`")
    if what == "events":
        asked["deployment"] = asked["deployment"] or of
        events(session, search=search, sort=sort, limit=limit, offset=offset, **asked)
        return
    if given := [name for name, value in asked.items() if value]:
        raise click.UsageError(f"--{given[0]} works only with `get events`")
    params = {"search": search, "ordering": sort, "limit": limit, "offset": offset, "replaced": replaced}
    ended = what == "deployments" and status in list(Outcome)
    params["verdict" if what == "bids" else "outcome" if ended else "status"] = status
    if of:
        found = session.deployment(of)["id"]
        params["request__deployment" if what == "bids" else "deployment"] = found
        if what == "bids":
            params["ordering"] = sort or "-request__round,ensemble_node,cost"
    page = session.get(f"/{what}/", **{key: value for key, value in params.items() if value})

    def people(out: Output) -> None:
        names = COLUMNS[what]
        shape = {"bids": bid_row, "deployments": _deployment_row, "allocations": _allocation_row}.get(
            what, dict
        )
        items = [shape(item) for item in page["items"]]
        rows = [[_short(name, str(item.get(name) or "")) for name in names] for item in items]
        out.table(table([name.replace("_", " ") for name in names], rows))
        out.line(f"{len(page['items'])} of {page['total']}")

    session.show(page, people)


def _deployment_row(item: dict[str, Any]) -> dict[str, Any]:
    """Add who may open it without a login, and the amounts that it needs. Earlier releases do not send them."""
    item = item | {"public": ", ".join(sorted({one["access"] for one in item.get("public", ())}))}
    needed = item.get("needed") or {}
    if not needed:
        return item
    return item | {"cores": f"{needed['cpu_cores']:g}", "memory": show_bytes(needed["ram_bytes"])}


def _allocation_row(item: dict[str, Any]) -> dict[str, Any]:
    """Add the size of its kept container, and mark one that stands by. Earlier releases send neither."""
    size = item.get("kept_bytes")
    status = "standby" if item.get("standing") == "standby" else item["status"]
    return item | {"name": item["name"] + round_of(item), "status": status, "kept": size and show_bytes(size)}


def _short(name: str, text: str) -> str:
    if name.endswith("at"):
        return moment(text)
    return text[:8] if len(text) == 64 and text.isalnum() else text
