"""`volumes`: lists volumes with their sizes, shows, copies or deletes one, and says whose one is."""

import time
from collections.abc import Callable

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.behavior_commands import Cells, call_and_print, call_and_print_table
from dmsweb.cli.common.impact import confirm_data_loss
from dmsweb.cli.common.output import Output, build_table, format_timestamp
from dmsweb.cli.common.session import (
    Session,
    build_node_request,
    cli_command,
    create_command_group,
    make_yes_option,
)
from dmsweb.client import answers
from dmsweb.client.volumes.lookup import build_volume_selector
from dmsweb.client.waiting import sleep_before_next_poll
from node.actors.rules.headers import DELETES_DATA
from node.machines.rules.quantities import format_mebibytes
from node.pages.rules.formats import format_count

volume = create_command_group(
    "volumes",
    help="Fill, sync, copy, back up, publish or delete volumes. A volume stays until somebody deletes it.",
)


def _format_volume_size(item: answers.VolumeItem) -> str:
    if item.get("Missing"):
        return "files gone"
    return (
        "unknown" if item.get("Site") and not item.get("MeasuredAt") else format_mebibytes(item["UsedBytes"])
    )


def _format_owner(item: answers.VolumeItem) -> str:
    return (item["OwnerName"] or "unknown") + (" (and others)" if item.get("Disputed") else "")


def _describe_hidden_mounts(item: answers.VolumeItem) -> list[str]:
    count = item.get("Others", 0)
    return [f"{count} other{'s' if count > 1 else ''}"] if count else []


def _build_volume_row(item: answers.VolumeItem) -> list[str]:
    marks = (" (unnamed)" if item.get("Unnamed") else "") + (
        " (being copied)" if item.get("HalfMade") else ""
    )
    users = [
        *(name[:8] + name[64:] for name in item["MountedBy"]),
        *item.get("Later", ()),
        *(f"{name} (stopped)" for name in item.get("Stopped", {}).values()),
        *_describe_hidden_mounts(item),
    ]
    cells = [item["Name"] + marks, _format_volume_size(item), item["Node"], _format_owner(item), item["Team"]]
    return [*cells, ", ".join(users) or "-", str(item.get("ID", ""))]


@cli_command(
    "list",
    help="List volumes, the largest first, with their owners and the allocations that mount them.",
    group=volume,
)
@click.option("--node", default="", metavar="NAME", help="Only volumes on this machine.")
@call_and_print("/dms/node/volume/list", Node="node")
def listing(out: Output, answer: answers.VolumeListResponse) -> None:
    rows = [_build_volume_row(item) for item in answer["Volumes"]]
    if not rows:
        out.print_line(f"no volumes; one begins when a deployment mounts it: {DMS} run -v NAME:/data IMAGE")
        return
    out.print_table(build_table(["volume", "size", "node", "owner", "team", "mounted by", "id"], rows))
    count = answer["Total"]
    out.print_line(
        f"{count} volume{'s use' if count != 1 else ' uses'} {format_mebibytes(answer['UsedBytes'])}"
    )


_ID_OPTION = click.option(
    "--id",
    "number",
    type=click.IntRange(1),
    help="Number of the volume in the list, if its name is not enough.",
)


def volume_selector_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the argument and the options that choose one volume."""
    for option in (
        _ID_OPTION,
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


@cli_command("show", help="Show a volume: its size, last mount, quota, and what mounts it.", group=volume)
@volume_selector_options
def show(session: Session, name: str, node: str, owner: str, number: int | None) -> None:
    payload = build_volume_selector(name, number, Owner=owner)
    response = session.call("/dms/node/volume/info", build_node_request(node, payload))

    def render(out: Output) -> None:
        quota = response.get("QuotaBytes")
        limit = "no limit" if quota is None else f"of {format_mebibytes(quota)}"
        rows = [
            ("volume", response["Name"]),
            ("node", response["Node"]),
            ("owner", _format_owner(response)),
            ("team", response["Team"] or "-"),
            ("size", _format_volume_size(response)),
            ("last mounted", format_timestamp(response.get("MountedAt") or "-")),
            ("created", format_timestamp(response["CreatedAt"])),
            (
                "owner's disk quota",
                f"{format_mebibytes(response['QuotaUsedBytes'])}, {limit}".replace(", of", " of"),
            ),
        ]
        if unnamed := response.get("Unnamed"):
            rows.insert(
                1, ("unnamed", f"{unnamed['Path']} of {unnamed['Allocation']} in {unnamed['Deployment']}")
            )
        rows += [("mounted by", f"{text} that you may not see") for text in _describe_hidden_mounts(response)]
        rows += [("later mounted by", text) for text in response.get("Later", ())]
        rows += [("belongs to", f"{name} (stopped)") for name in response.get("Stopped", {}).values()]
        for title, text in rows:
            out.print_line(f"{title + ':':20} {text}")
        if not response["Mounts"]:
            if not (response.get("Others") or response.get("Stopped")):
                out.print_line("no unfinished deployment mounts it")
            return
        out.print_line()
        mounts = [
            [
                item["Allocation"][:8] + item["Allocation"][64:] + (" (waits)" if item.get("Waits") else ""),
                item["Destination"] + (" (read-only)" if item["ReadOnly"] else ""),
                format_mebibytes(item["WrittenBytes"]),
                format_mebibytes(item["LimitBytes"]) if item["LimitBytes"] else "the node's offer",
            ]
            for item in response["Mounts"]
        ]
        out.print_table(build_table(["mounted by", "at", "written here", "its disk limit"], mounts))

    session.show(response, render)


@cli_command(
    "delete",
    help="Delete a volume with all its files; refused while an allocation mounts it.",
    group=volume,
)
@volume_selector_options
@make_yes_option("Delete it although it belongs to a stopped deployment.")
def delete(session: Session, name: str, node: str, owner: str, number: int | None) -> None:
    request = build_node_request(node, build_volume_selector(name, number, Owner=owner))
    try:
        response = session.call("/dms/node/volume/delete", request)
    except Refusal as refusal:
        if refusal.code != DELETES_DATA:
            raise
        confirm_data_loss(session, refusal.detail)
        response = session.call("/dms/node/volume/delete", request | {"Force": True})
    text = (
        f"{name} on {response['Node']} is deleted; "
        f"{format_mebibytes(response['UsedBytes'])} will be free in a moment"
    )
    if response.get("KeepsResults"):
        text = f"the unused uploads in {name} on {response['Node']} are deleted; results stay with their jobs"
    session.show(response, text)


@cli_command(
    "prune", help="Delete your unnamed volumes that no running or stopped deployment uses.", group=volume
)
@make_yes_option("Delete them without asking.")
def prune(session: Session) -> None:
    owner = session.get("/me/")["did"]
    volumes: list[answers.VolumeItem] = session.whole("/dms/node/volume/list", "Volumes")["Volumes"]
    unused = [
        item for item in volumes if item["Owner"] == owner and item.get("Unnamed") and not _is_in_use(item)
    ]
    names = [item["Name"] for item in unused]
    if unused:
        confirm_data_loss(session, f"these volumes would be deleted with their files: {', '.join(names)}")
    for item in unused:
        session.call("/dms/node/volume/delete", {"Name": item["Name"], "ID": item["ID"]})
    freed = format_mebibytes(sum(item["UsedBytes"] for item in unused))
    session.show(
        {"Deleted": names}, f"deleted {format_count(len(names), 'volume')}; {freed} will be free in a moment"
    )


def _is_in_use(item: answers.VolumeItem) -> bool:
    return any(map(item.get, ("MountedBy", "Later", "Stopped", "Others", "HalfMade")))


@cli_command(
    "assign",
    help="Assign a volume on another site to a person, if several people used it or its owner is unknown.",
    group=volume,
)
@click.argument("name")
@click.option(
    "--to", required=True, metavar="PERSON", help="The new owner; the others start with an empty volume."
)
@click.option("--node", default="", metavar="NAME", help="Node of the volume.")
@click.option("--as", "new_name", default="", metavar="NAME", help="Its name from now on.")
@_ID_OPTION
def assign(session: Session, name: str, to: str, node: str, new_name: str, number: int | None) -> None:
    response = session.call(
        "/dms/node/volume/assign",
        build_node_request(node, build_volume_selector(name, number, To=to, As=new_name)),
    )
    text = f"{response['Name']} on {response['Node']} belongs to {response['OwnerName']}"
    session.show(response, text)


@cli_command(
    "copy",
    help="Copy a volume to a node of any site, or under another name. The copy finishes once nothing writes to it.",
    group=volume,
)
@volume_selector_options
@click.option(
    "--to", default="", metavar="MACHINE", help="A node or another site; default: the volume's node."
)
@click.option("--as", "new_name", default="", metavar="NAME", help="The name of the copy.")
@click.option("--replace", is_flag=True, help="The finished copy replaces a volume of its name there.")
@click.option(
    "--wait", is_flag=True, help="Show the progress until the copy is complete. Ctrl-C ends only the waiting."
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
    payload = build_volume_selector(name, number, Owner=owner, To=new["to"], As=new["new_name"]) | {
        "Replace": replace
    }
    item = session.call("/dms/node/volume/copy", build_node_request(node, payload))
    if wait:
        item = wait_for_volume_copy(session, item)

    def render(out: Output) -> None:
        what = (
            f"{item['Source']} on {item['SourceNode']} is {'' if wait else 'being '}copied to {item['Name']}"
        )
        more = (
            f"{format_mebibytes(item['SentBytes'])} sent"
            if wait
            else f"{DMS} volumes copies shows copy {item['ID']}"
        )
        out.print_line(f"{what} on {item['Node']}; {more}")
        if item["LeftOut"]:
            out.print_line(f"left out: {item['LeftOut']}")
        if item["Name"] == item["Source"]:
            out.print_line(
                f"deployments stay with the volume that they used last; the copy serves one that names "
                f"`peer: {item['Peer']}`, and all once the volume on {item['SourceNode']} is deleted"
            )

    session.show(item, render)


def _format_copy_progress(item: answers.CopyItem) -> str:
    return (
        f"{item['State'].replace('_', ' ')}, "
        f"{format_mebibytes(item['SentBytes'])} sent of {format_mebibytes(item['TotalBytes'])}"
    )


def wait_for_volume_copy(session: Session, volume_copy: answers.CopyItem) -> answers.CopyItem:
    """Print the progress of a copy until it is whole, and return it. Raise Refusal if it ends otherwise."""
    last_line, started_at = "", time.monotonic()
    while volume_copy["State"] != "done":
        if volume_copy["State"] in ("failed", "cancelled"):
            text = f"copy {volume_copy['ID']} " + (
                f"has failed: {volume_copy['Reason']}" if volume_copy["Reason"] else "was cancelled"
            )
            raise Refusal(f"copy_{volume_copy['State']}", text, status=409)
        if (
            line := _format_copy_progress(volume_copy)
            + (f": {volume_copy['Reason']}" if volume_copy["Reason"] else "")
        ) != last_line:
            session.output.log(last_line := line)
        sleep_before_next_poll(started_at)
        (volume_copy,) = session.call("/dms/node/volume/copy/list", {"ID": volume_copy["ID"]})["Copies"]
    return volume_copy


@cli_command(
    "copies",
    help="List the newest copies of volumes, also moves and restores, with their progress.",
    group=volume,
)
@call_and_print_table(
    "/dms/node/volume/copy/list",
    "Copies",
    empty=f"no copies; begin one: {DMS} volumes copy NAME --to MACHINE",
)
def copies(item: answers.CopyItem) -> Cells:
    gone = "(a backup)" if item.get("Restores") else "(deleted)"
    file = f"{item['File']} in " if item.get("File") else ""
    return {
        "id": str(item["ID"]),
        "volume": f"{item['Source']} on {item['SourceNode']}" if item["Source"] else gone,
        "copy": f"{file}{item['Name']} on {item['Node']}" + (" (move)" if item["Moves"] else ""),
        "state": _format_copy_progress(item),
        "note": item["Reason"] or (item["LeftOut"] and f"left out: {item['LeftOut']}"),
    }


@cli_command("cancel", help="End the copying of a volume, and delete what has arrived.", group=volume)
@click.argument("number", type=click.IntRange(1))
@call_and_print("/dms/node/volume/copy/cancel", ID="number")
def cancel(answer: answers.CopyItem, number: int) -> str:
    return f"copy {number} to {answer['Name']} on {answer['Node']}: {answer['State']}"
