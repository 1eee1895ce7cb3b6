"""`get`: lists deployments, allocations, nodes, bids and events."""

import sys
import textwrap
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import click

from capabilities.rules.times import parse_time_or_span
from deployments.rules.outcomes import Outcome
from dmsweb.cli.common.machine_names import fetch_machine_did
from dmsweb.cli.common.output import Output, build_table, format_age, format_timestamp
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployments.overview import SIZE_COLUMNS, build_deployment_cells
from dmsweb.cli.deployments.show import format_bid_fields, format_round_suffix
from dmsweb.client import answers
from dmsweb.client.instances import format_machine_name
from node.machines.rules.quantities import format_byte_size
from node.pages.rules.states import get_state_label

# The time and the kind of an event leave so many of 100 columns. Its text goes on in the next line.
EVENT_TEXT_WIDTH = 60


def print_events(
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
        "actor": fetch_machine_did(session, actor),
        "at__gte": since and parse_time_or_span("--since", since, now).isoformat(),
        "at__lte": until and parse_time_or_span("--until", until, now).isoformat(),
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
    page: answers.PaginatedEventList = session.get(path, limit=limit, offset=offset, **params)

    def render(out: Output) -> None:
        rows = []
        for item in page["items"]:
            text = item["text"]
            first, *more = [text] if out.wide else textwrap.wrap(text, EVENT_TEXT_WIDTH) or [""]
            rows += [[format_timestamp(item["at"]), item["kind"], first], *(["", "", line] for line in more)]
        out.print_listing(build_table(COLUMNS["events"], rows))
        out.print_line(f"{len(page['items'])} of {page['total']}")

    session.show(page, render)


# The lists that can be limited to one deployment.
PER_DEPLOYMENT_LISTS = frozenset({"allocations", "bids", "events"})
COLUMNS = {
    "deployments": SIZE_COLUMNS,
    "allocations": ("name", "deployment", "id", "state", "owner", "machine", "executor", "kept", "note"),
    "nodes": ("name", "state", "last seen", "did"),
    "bids": ("for", "machine", "site", "verdict", "cost"),
    "events": ("at", "kind", "text"),
}
# The names that kubectl has for these lists.
LIST_ALIASES = {
    **dict.fromkeys(("deployment", "deploy", "all"), "deployments"),
    **dict.fromkeys(("pods", "pod", "po", "services", "svc", "containers"), "allocations"),
    **dict.fromkeys(("node", "machines"), "nodes"),
}


class ListNameChoice(click.Choice[str]):
    """The name of a list, ours or that of another tool."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return our name."""
        return super().convert(LIST_ALIASES.get(value, value), param, ctx)


@cli_command(
    "get",
    help="List deployments, allocations, nodes, bids or events. With DEPLOYMENT, list the "
    "allocations, bids or events of that deployment.",
)
@click.argument("what", type=ListNameChoice(sorted(COLUMNS)))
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
@click.option(
    "--actor",
    default="",
    metavar="NAME|DID",
    help="Events: only those that this machine, site or DID caused.",
)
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
    **event_filters: Any,
) -> None:
    """Print one page of a list. Allocations, bids and events can be limited to one DEPLOYMENT."""
    if of and what not in PER_DEPLOYMENT_LISTS:
        raise click.UsageError(f"`get {what}` takes no DEPLOYMENT")
    if replaced and what != "allocations":
        raise click.UsageError("--replaced works only with `get allocations`")
    if what == "events":
        event_filters["deployment"] = event_filters["deployment"] or of
        print_events(session, search=search, sort=sort, limit=limit, offset=offset, **event_filters)
        return
    if used_filters := [name for name, value in event_filters.items() if value]:
        raise click.UsageError(f"--{used_filters[0]} works only with `get events`")
    params = {"search": search, "ordering": sort, "limit": limit, "offset": offset, "replaced": replaced}
    ended = what == "deployments" and status in list(Outcome)
    params["verdict" if what == "bids" else "outcome" if ended else "status"] = status
    if of:
        deployment_id = session.deployment(of)["id"]
        params["request__deployment" if what == "bids" else "deployment"] = deployment_id
        if what == "bids":
            params["ordering"] = sort or "-request__round,ensemble_node,cost"
    page = session.get(f"/{what}/", **{key: value for key, value in params.items() if value})

    def render(out: Output) -> None:
        cells: dict[str, Callable[[Any], dict[str, str]]] = {
            "deployments": build_deployment_cells,
            "allocations": _build_allocation_cells,
            "nodes": _build_node_cells,
            "bids": _build_bid_cells,
        }
        items = [cells[what](item) for item in page["items"]]
        rows = [[item[name] for name in COLUMNS[what]] for item in items]
        below = [item.get("below", "").splitlines() for item in items]
        out.print_listing(build_table(COLUMNS[what], rows), below)
        out.print_line(f"{len(page['items'])} of {page['total']}")

    session.show(page, render)


def _build_allocation_cells(item: answers.Allocation) -> dict[str, str]:
    """Return the cells of an allocation."""
    size = item.get("kept_bytes")
    return {
        "name": item["name"] + format_round_suffix(item),
        "deployment": item.get("deployment_name", ""),
        "id": item["deployment_id"][:8],
        "state": get_state_label(item.get("standing") or item["status"]),
        "owner": item.get("owner_name", ""),
        "machine": format_machine_name(item),
        "executor": item["executor"],
        "kept": format_byte_size(size) if size else "",
        "note": "; ".join(filter(None, (item["health"], item["reason"]))),
    }


def _build_node_cells(item: answers.Node) -> dict[str, str]:
    return {
        "name": item["name"],
        "state": get_state_label(item.get("state") or ""),
        "last seen": format_age(item.get("last_seen_at")),
        "did": item["did"],
    }


def _build_bid_cells(item: answers.Bid) -> dict[str, str]:
    bid = format_bid_fields(item)
    return {
        "for": item["ensemble_node"],
        "machine": item["node"] or "",
        "site": item["site_name"] or "this site",
        "verdict": get_state_label(item["verdict"]),
        "cost": bid["cost"],
        "below": f"{bid['why']}\n{bid['terms']}",
    }
