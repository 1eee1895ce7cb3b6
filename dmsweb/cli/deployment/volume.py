"""`volume`: lists volumes with their sizes, shows, copies or deletes one, and says whose one is."""

from __future__ import annotations

import time
from collections.abc import Callable

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.session import Session, about, verb, verbs
from dmsweb.cli.common.simple import Cells, lists, says
from dmsweb.cli.deployment.image import size
from dmsweb.cli.deployment.waiting import rest

volume = verbs(
    "volume",
    help="Fill, sync, copy, back up, publish or delete volumes. A named volume stays until somebody deletes it.",
)


def _content(item: answers.VolumeItem) -> str:
    if item.get("Missing"):
        return "files gone"
    return "unknown" if item.get("Site") and not item.get("MeasuredAt") else size(item["UsedBytes"])


def _owner(item: answers.VolumeItem) -> str:
    return (item["OwnerName"] or "unknown") + (" (and others)" if item.get("Disputed") else "")


def _others(item: answers.VolumeItem) -> list[str]:
    count = item.get("Others", 0)
    return [f"{count} other{'s' if count > 1 else ''}"] if count else []


def _row(item: answers.VolumeItem) -> list[str]:
    marks = (" (unnamed)" if item.get("Unnamed") else "") + (
        " (being copied)" if item.get("HalfMade") else ""
    )
    users = [*(name[:8] + name[64:] for name in item["MountedBy"]), *item.get("Later", ()), *_others(item)]
    cells = [item["Name"] + marks, _content(item), item["Node"], _owner(item), item["Team"]]
    return [*cells, ", ".join(users) or "-", str(item.get("ID", ""))]


@verb(
    "list",
    help="List volumes, the largest first, with their owners and the allocations that mount them.",
    group=volume,
)
@click.option("--node", default="", metavar="NAME", help="Only volumes on this node.")
@says("/dms/node/volume/list", Node="node")
def listing(out: Output, answer: answers.VolumeListResponse) -> None:
    rows = [_row(item) for item in answer["Volumes"]]
    if not rows:
        out.line(f"no volumes; one begins when a deployment mounts it: {DMS} run -v NAME:/data IMAGE")
        return
    out.table(table(["volume", "size", "node", "owner", "team", "mounted by", "id"], rows))
    count = answer["Total"]
    out.line(f"{count} volume{'s use' if count != 1 else ' uses'} {size(answer['UsedBytes'])}")


_NUMBER = click.option(
    "--id",
    "number",
    type=click.IntRange(1),
    help="Number of the volume in the list, if its name is not enough.",
)


def named(name: str, number: int | None, **more: str) -> dict[str, object]:
    """Return the members that choose a volume. Empty ones are left out, so that earlier releases accept the rest."""
    return {key: value for key, value in {"Name": name, "ID": number, **more}.items() if value}


def which(function: Callable[..., None]) -> Callable[..., None]:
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
@which
def show(session: Session, name: str, node: str, owner: str, number: int | None) -> None:
    payload = named(name, number, Owner=owner)
    answer = session.call("/dms/node/volume/info", about(node, payload))

    def people(out: Output) -> None:
        quota = answer.get("QuotaBytes")
        limit = "no limit" if quota is None else f"of {size(quota)}"
        rows = [
            ("volume", answer["Name"]),
            ("node", answer["Node"]),
            ("owner", _owner(answer)),
            ("team", answer["Team"] or "-"),
            ("size", _content(answer)),
            ("last use", moment(answer.get("MountedAt") or "-")),
            ("created", moment(answer["CreatedAt"])),
            ("owner's disk quota", f"{size(answer['QuotaUsedBytes'])}, {limit}".replace(", of", " of")),
        ]
        if unnamed := answer.get("Unnamed"):
            goes = f"goes with the last deployment called {unnamed['Deployment']}"
            rows.insert(1, ("unnamed", f"{unnamed['Path']} of {unnamed['Allocation']}; {goes}"))
        rows += [("mounted by", f"{text} that you may not see") for text in _others(answer)]
        rows += [("later mounted by", text) for text in answer.get("Later", ())]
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
                size(item["WrittenBytes"]),
                size(item["LimitBytes"]) if item["LimitBytes"] else "the node's offer",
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
@which
def delete(session: Session, name: str, node: str, owner: str, number: int | None) -> None:
    payload = named(name, number, Owner=owner)
    answer = session.call("/dms/node/volume/delete", about(node, payload))
    text = f"{name} on {answer['Node']} is deleted; {size(answer['UsedBytes'])} will be free in a moment"
    session.show(answer, text)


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
    answer = session.call("/dms/node/volume/assign", about(node, named(name, number, To=to, As=new_name)))
    text = f"{answer['Name']} on {answer['Node']} belongs to {answer['OwnerName']}"
    session.show(answer, text)


@verb(
    "copy",
    help="Copy a volume to a node of any site, or under another name. The copy finishes once nothing writes to it.",
    group=volume,
)
@which
@click.option(
    "--to", default="", metavar="MACHINE", help="A node or another site; default: the volume's node."
)
@click.option("--as", "new_name", default="", metavar="NAME", help="The name of the copy.")
@click.option("--replace", is_flag=True, help="The finished copy replaces a volume of its name there.")
@click.option(
    "--wait", is_flag=True, help="Show the progress until the copy is whole. Ctrl-C leaves it going."
)
def copy(
    session: Session,
    name: str,
    node: str,
    owner: str,
    number: int | None,
    wait: bool,
    replace: bool,
    **new: str,
) -> None:
    """Invoke /dms/node/volume/copy, then read the progress with /dms/node/volume/copy/list."""
    payload = named(name, number, Owner=owner, To=new["to"], As=new["new_name"]) | {"Replace": replace}
    item = session.call("/dms/node/volume/copy", about(node, payload))
    if wait:
        item = copied(session, item)

    def people(out: Output) -> None:
        what = (
            f"{item['Source']} on {item['SourceNode']} is {'' if wait else 'being '}copied to {item['Name']}"
        )
        more = f"{size(item['SentBytes'])} sent" if wait else f"{DMS} volume copies shows copy {item['ID']}"
        out.line(f"{what} on {item['Node']}; {more}")
        if item["LeftOut"]:
            out.line(f"left out: {item['LeftOut']}")
        if item["Name"] == item["Source"]:
            out.line(
                f"deployments stay with the volume that they used last; the copy serves one that names "
                f"`peer: {item['Peer']}`, and all once the volume on {item['SourceNode']} is deleted"
            )

    session.show(item, people)


def _progress(item: answers.CopyItem) -> str:
    return f"{item['State'].replace('_', ' ')}, {size(item['SentBytes'])} sent of {size(item['TotalBytes'])}"


def copied(session: Session, item: answers.CopyItem) -> answers.CopyItem:
    """Print the progress of a copy until it is whole, and return it. Raise Refusal if it ends otherwise."""
    told, began = "", time.monotonic()
    while item["State"] != "done":
        if item["State"] in ("failed", "cancelled"):
            text = f"copy {item['ID']} " + (
                f"has failed: {item['Reason']}" if item["Reason"] else "was cancelled"
            )
            raise Refusal(f"copy_{item['State']}", text, status=409)
        if (line := _progress(item) + (f": {item['Reason']}" if item["Reason"] else "")) != told:
            session.output.log(told := line)
        rest(began)
        (item,) = session.call("/dms/node/volume/copy/list", {"ID": item["ID"]})["Copies"]
    return item


@verb(
    "copies",
    help="List the newest copies of volumes, also moves and restores, with their progress.",
    group=volume,
)
@lists(
    "/dms/node/volume/copy/list", "Copies", empty=f"no copies; begin one: {DMS} volume copy NAME --to MACHINE"
)
def copies(item: answers.CopyItem) -> Cells:
    gone = "(a backup)" if item.get("Restores") else "(deleted)"
    file = f"{item['File']} in " if item.get("File") else ""
    return {
        "id": str(item["ID"]),
        "volume": f"{item['Source']} on {item['SourceNode']}" if item["Source"] else gone,
        "copy": f"{file}{item['Name']} on {item['Node']}" + (" (move)" if item["Moves"] else ""),
        "state": _progress(item),
        "note": item["Reason"] or (item["LeftOut"] and f"left out: {item['LeftOut']}"),
    }


@verb("cancel", help="End the copying of a volume, and delete what has arrived.", group=volume)
@click.argument("number", type=click.IntRange(1))
@says("/dms/node/volume/copy/cancel", ID="number")
def cancel(answer: answers.CopyItem, number: int) -> str:
    return f"copy {number} to {answer['Name']} on {answer['Node']}: {answer['State']}"
