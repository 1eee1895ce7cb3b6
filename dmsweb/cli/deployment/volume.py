"""`volume`: lists volumes with their sizes, shows one with what mounts it, deletes one, and says whose one is."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.session import Session, about, verb, verbs

volume = verbs("volume", help="List, show or delete volumes. A named volume stays until somebody deletes it.")


def _size(bytes_: int) -> str:
    return f"{bytes_ / (1 << 20):,.1f} MiB"


def _content(item: Mapping[str, Any]) -> str:
    if item.get("Missing"):
        return "files gone"
    return "unknown" if item.get("Site") and not item.get("MeasuredAt") else _size(item["UsedBytes"])


def _owner(item: Mapping[str, Any]) -> str:
    return str(item["OwnerName"] or "unknown") + (" (and others)" if item.get("Disputed") else "")


def _others(item: Mapping[str, Any]) -> list[str]:
    count = item.get("Others", 0)
    return [f"{count} other{'s' if count > 1 else ''}"] if count else []


@verb(
    "list",
    help="List volumes, the largest first, with their owners and the allocations that mount them.",
    group=volume,
)
@click.option("--node", default="", metavar="NAME", help="Only volumes on this node.")
def listing(session: Session, node: str) -> None:
    """Invoke /dms/node/volume/list."""
    answer = session.call("/dms/node/volume/list", about(node))

    def people(out: Output) -> None:
        rows = [
            [
                item["Name"] + (" (unnamed)" if item.get("Unnamed") else ""),
                _content(item),
                item["Node"],
                _owner(item),
                item["Team"],
                ", ".join([*(name[:8] + name[64:] for name in item["MountedBy"]), *_others(item)]) or "-",
                str(item.get("ID", "")),
            ]
            for item in answer["Volumes"]
        ]
        if not rows:
            out.line(f"no volumes; one begins when a deployment mounts it: {DMS} run -v NAME:/data IMAGE")
            return
        out.table(table(["volume", "size", "node", "owner", "team", "mounted by", "id"], rows))
        count = answer["Total"]
        out.line(f"{count} volume{'s use' if count != 1 else ' uses'} {_size(answer['UsedBytes'])}")

    session.show(answer, people)


_NUMBER = click.option(
    "--id",
    "number",
    type=click.IntRange(1),
    help="Number of the volume in the list, if its name is not enough.",
)


def _named(name: str, number: int | None, **more: str) -> dict[str, object]:
    """Return the members that choose a volume. Empty ones are left out, so that earlier releases accept the rest."""
    return {key: value for key, value in {"Name": name, "ID": number, **more}.items() if value}


def _which(function: Callable[..., None]) -> Callable[..., None]:
    """Add the argument and the options that choose one volume."""
    for option in (
        _NUMBER,
        click.option(
            "--owner",
            default="",
            metavar="NAME",
            help="Owner of the volume, if several people have one of that name.",
        ),
        click.option(
            "--node",
            default="",
            metavar="NAME",
            help="Node of the volume, if several nodes have one of that name.",
        ),
        click.argument("name"),
    ):
        function = option(function)
    return function


@verb("show", help="Show a volume: its size, last use, quota, and what mounts it.", group=volume)
@_which
def show(session: Session, name: str, node: str, owner: str, number: int | None) -> None:
    """Invoke /dms/node/volume/info."""
    payload = _named(name, number, Owner=owner)
    answer = session.call("/dms/node/volume/info", about(node, payload))

    def people(out: Output) -> None:
        quota = answer.get("QuotaBytes")
        limit = "no limit" if quota is None else f"of {_size(quota)}"
        rows = [
            ("volume", answer["Name"]),
            ("node", answer["Node"]),
            ("owner", _owner(answer)),
            ("team", answer["Team"] or "-"),
            ("size", _content(answer)),
            ("last use", moment(answer.get("MountedAt") or "-")),
            ("created", moment(answer["CreatedAt"])),
            ("owner's disk quota", f"{_size(answer['QuotaUsedBytes'])}, {limit}".replace(", of", " of")),
        ]
        if unnamed := answer.get("Unnamed"):
            goes = f"goes with the last deployment called {unnamed['Deployment']}"
            rows.insert(1, ("unnamed", f"{unnamed['Path']} of {unnamed['Allocation']}; {goes}"))
        rows += [("mounted by", f"{text} that you may not see") for text in _others(answer)]
        for title, text in rows:
            out.line(f"{title + ':':20} {text}")
        if not answer["Mounts"]:
            if not answer.get("Others"):
                out.line("no unfinished deployment mounts it")
            return
        out.line()
        mounts = [
            [
                item["Allocation"][:8] + item["Allocation"][64:] + (" (waits)" if item.get("Waits") else ""),
                item["Destination"] + (" (read-only)" if item["ReadOnly"] else ""),
                _size(item["WrittenBytes"]),
                _size(item["LimitBytes"]) if item["LimitBytes"] else "the node's offer",
            ]
            for item in answer["Mounts"]
        ]
        out.table(table(["mounted by", "at", "written here", "its disk limit"], mounts))

    session.show(answer, people)


@verb(
    "delete",
    help="Delete a volume with all its files; refused while an allocation mounts it.",
    group=volume,
)
@_which
def delete(session: Session, name: str, node: str, owner: str, number: int | None) -> None:
    """Invoke /dms/node/volume/delete."""
    payload = _named(name, number, Owner=owner)
    answer = session.call("/dms/node/volume/delete", about(node, payload))
    text = f"{name} on {answer['Node']} is deleted; {_size(answer['UsedBytes'])} will be free in a moment"
    session.show(answer, lambda out: out.line(text))


@verb(
    "assign",
    help="Say whose volume on another site this is, if several people used it or its owner is unknown.",
    group=volume,
)
@click.argument("name")
@click.option("--to", required=True, metavar="PERSON", help="This person gets it; the others begin anew.")
@click.option("--node", default="", metavar="NAME", help="Node of the volume.")
@click.option("--as", "new_name", default="", metavar="NAME", help="Its name from now on.")
@_NUMBER
def assign(session: Session, name: str, to: str, node: str, new_name: str, number: int | None) -> None:
    """Invoke /dms/node/volume/assign."""
    answer = session.call("/dms/node/volume/assign", about(node, _named(name, number, To=to, As=new_name)))
    text = f"{answer['Name']} on {answer['Node']} belongs to {answer['OwnerName']}"
    session.show(answer, lambda out: out.line(text))
