"""`image`: lists container images with their sizes, pulls one in advance, and deletes one."""

import time

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.behavior_commands import call_and_print
from dmsweb.cli.common.output import Output, build_table, format_timestamp
from dmsweb.cli.common.session import Session, build_node_request, cli_command, create_command_group
from dmsweb.client import answers
from dmsweb.client.waiting import sleep_before_next_poll
from node.machines.rules.quantities import format_mebibytes

image = create_command_group(
    "image", help="List container images, pull one in advance, or delete one that nothing uses."
)


def _format_image_users(item: answers.ImageItem) -> str:
    names = [name[:8] + name[64:] for name in item["Allocations"]] + item["Containers"]
    names += item.get("Later", ())
    if item["Others"]:
        names.append(f"{item['Others']} other{'s' if item['Others'] > 1 else ''}")
    return ", ".join(names) or "-"


@cli_command(
    "list",
    help="List images, the largest first, with who brought them and what uses them.",
    group=image,
)
@click.option("--node", default="", metavar="NAME", help="Only images on this machine.")
@click.option("--search", default="", metavar="TEXT", help="Only images with this text in their name.")
def listing(session: Session, node: str, search: str) -> None:
    response = session.call(
        "/dms/node/image/list", build_node_request(node, {"Search": search} if search else {})
    )

    def render(out: Output) -> None:
        rows = [
            [
                item["Name"],
                format_mebibytes(item["SizeBytes"]) if item["State"] == "here" else item["State"],
                item["Node"],
                (item["OwnerName"] or "unknown") if item["Brought"] or not item["ID"] else "by hand",
                format_timestamp(item["UsedAt"]) if item["Brought"] else "-",
                _format_image_users(item),
            ]
            for item in response["Images"]
        ]
        if not rows:
            out.print_line(
                f"no images; the site pulls them for deployments, or in advance: {DMS} machines image pull NAME"
            )
            return
        out.print_listing(
            build_table(["image", "size", "machine", "brought by", "last used", "used by"], rows)
        )
        out.print_line(
            f"those that the site brought hold {format_mebibytes(response['CountedBytes'])}; shared layers count once"
        )

    session.show(response, render)


@cli_command("pull", help="Pull an image on a node in advance, and wait until it is there.", group=image)
@click.argument("name")
@click.option("--node", default="", metavar="NAME", help="The node that needs it; default: the host node.")
@click.option("--detach", is_flag=True, help="Do not wait.")
def pull(session: Session, name: str, node: str, detach: bool) -> None:
    """Invoke /dms/node/image/pull, then read the progress with /dms/node/image/list."""
    response = session.call("/dms/node/image/pull", build_node_request(node, {"Name": name}))
    text = f"{response['Name']} is being pulled on {response['Node']}; {DMS} machines image list shows the progress"
    if not detach:
        _wait_for_pull(session, response)
        text = f"{response['Name']} is on {response['Node']}"
    session.show(response, text)


def _wait_for_pull(session: Session, response: answers.ImagePullResponse) -> None:
    """Print the progress of a pull until it ends. Raise Refusal if it fails."""
    last_progress, started_at = "", time.monotonic()
    while True:
        request = {"Node": response["Node"], "Search": response["Name"]}
        rows = session.call("/dms/node/image/list", request)["Images"]
        row = next((item for item in rows if not item["ID"] and item["Name"] == response["Name"]), None)
        if row is None:
            return
        if row["State"] == "failed":
            raise Refusal(
                "pull_failed", row["Progress"], status=502, hint="correct the name, or try again later"
            )
        if row["Progress"] not in ("", last_progress):
            last_progress = row["Progress"]
            session.output.log(last_progress)
        sleep_before_next_poll(started_at)


@cli_command(
    "delete",
    help="Delete an image that the site has pulled or built; refused while it is in use.",
    group=image,
)
@click.argument("name")
@click.option("--node", default="", metavar="NAME", help="Node of the image, if several nodes have it.")
@call_and_print("/dms/node/image/delete", Name="name", Node="node")
def delete(answer: answers.ImageDeleteResponse) -> str:
    return f"{answer['Name']} on {answer['Node']} is deleted; its space will be free in a moment"
