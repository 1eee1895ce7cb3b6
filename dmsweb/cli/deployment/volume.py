"""`volume`: lists volumes with their sizes, shows one with what mounts it, and deletes one."""

from __future__ import annotations

from collections.abc import Callable

import click

from capabilities.rules.product import DMS
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.session import Session, about, verb, verbs

volume = verbs("volume", help="List, show or delete volumes. A volume stays until somebody deletes it.")


def _size(bytes_: int) -> str:
    return f"{bytes_ / (1 << 20):,.1f} MiB"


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
                item["Name"],
                _size(item["UsedBytes"]),
                item["Node"],
                item["OwnerName"] or "unknown",
                item["Team"],
                ", ".join(name[:8] + name[64:] for name in item["MountedBy"]) or "-",
            ]
            for item in answer["Volumes"]
        ]
        if not rows:
            out.line(f"no volumes; one begins when a deployment mounts it: {DMS} run -v NAME:/data IMAGE")
            return
        out.table(table(["volume", "size", "node", "owner", "team", "mounted by"], rows))
        count = answer["Total"]
        out.line(f"{count} volume{'s use' if count != 1 else ' uses'} {_size(answer['UsedBytes'])}")

    session.show(answer, people)


def _which(function: Callable[..., None]) -> Callable[..., None]:
    """Add the argument and the options that choose one volume."""
    for option in (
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
def show(session: Session, name: str, node: str, owner: str) -> None:
    """Invoke /dms/node/volume/info."""
    payload = {"Name": name} | ({"Owner": owner} if owner else {})
    answer = session.call("/dms/node/volume/info", about(node, payload))

    def people(out: Output) -> None:
        quota = answer.get("QuotaBytes")
        limit = "no limit" if quota is None else f"of {_size(quota)}"
        rows = [
            ("volume", answer["Name"]),
            ("node", answer["Node"]),
            ("owner", answer["OwnerName"] or "unknown"),
            ("team", answer["Team"] or "-"),
            ("size", _size(answer["UsedBytes"])),
            ("last use", moment(answer.get("MountedAt") or "-")),
            ("created", moment(answer["CreatedAt"])),
            ("owner's disk quota", f"{_size(answer['QuotaUsedBytes'])}, {limit}".replace(", of", " of")),
        ]
        for title, text in rows:
            out.line(f"{title + ':':20} {text}")
        if not answer["Mounts"]:
            out.line("no unfinished deployment mounts it")
            return
        out.line()
        mounts = [
            [
                item["Allocation"][:8] + item["Allocation"][64:] + (" (waits)" if item.get("Waits") else ""),
                item["Destination"] + (" (read-only)" if item["ReadOnly"] else ""),
                _size(item["WrittenBytes"]),
                _size(item["LimitBytes"]),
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
def delete(session: Session, name: str, node: str, owner: str) -> None:
    """Invoke /dms/node/volume/delete."""
    payload = {"Name": name} | ({"Owner": owner} if owner else {})
    answer = session.call("/dms/node/volume/delete", about(node, payload))
    text = f"{name} on {answer['Node']} is deleted; {_size(answer['UsedBytes'])} will be free in a moment"
    session.show(answer, lambda out: out.line(text))
