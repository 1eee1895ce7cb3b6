"""`image`: lists container images with their sizes, pulls one in advance, and deletes one."""

from __future__ import annotations

import time

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.session import Session, about, verb, verbs
from dmsweb.cli.common.simple import says
from dmsweb.cli.deployment.waiting import rest

image = verbs("image", help="List container images, pull one in advance, or delete one that nothing uses.")


def size(bytes_: int) -> str:
    """Return a size for people."""
    return f"{bytes_ / (1 << 20):,.1f} MiB"


def _users(item: answers.ImageItem) -> str:
    names = [name[:8] + name[64:] for name in item["Allocations"]] + item["Containers"]
    names += item.get("Later", ())
    if item["Others"]:
        names.append(f"{item['Others']} other{'s' if item['Others'] > 1 else ''}")
    return ", ".join(names) or "-"


@verb(
    "list",
    help="List images, the largest first, with who brought them and what uses them.",
    group=image,
)
@click.option("--node", default="", metavar="NAME", help="Only images on this node.")
@click.option("--search", default="", metavar="TEXT", help="Only images with this text in their name.")
def listing(session: Session, node: str, search: str) -> None:
    answer = session.call("/dms/node/image/list", about(node, {"Search": search} if search else {}))

    def people(out: Output) -> None:
        rows = [
            [
                item["Name"],
                size(item["SizeBytes"]) if item["State"] == "here" else item["State"],
                item["Node"],
                (item["OwnerName"] or "unknown") if item["Brought"] or not item["ID"] else "by hand",
                moment(item["UsedAt"]) if item["Brought"] else "-",
                _users(item),
            ]
            for item in answer["Images"]
        ]
        if not rows:
            out.line(f"no images; the site pulls them for deployments, or in advance: {DMS} image pull NAME")
            return
        out.listing(table(["image", "size", "machine", "brought by", "last used", "used by"], rows))
        out.line(f"those that the site brought hold {size(answer['CountedBytes'])}; shared layers count once")

    session.show(answer, people)


@verb("pull", help="Pull an image on a node in advance, and wait until it is there.", group=image)
@click.argument("name")
@click.option("--node", default="", metavar="NAME", help="The node that needs it; default: the host node.")
@click.option("--detach", is_flag=True, help="Do not wait.")
def pull(session: Session, name: str, node: str, detach: bool) -> None:
    """Invoke /dms/node/image/pull, then read the progress with /dms/node/image/list."""
    answer = session.call("/dms/node/image/pull", about(node, {"Name": name}))
    text = f"{answer['Name']} is being pulled on {answer['Node']}; {DMS} image list shows the progress"
    if not detach:
        _wait(session, answer)
        text = f"{answer['Name']} is on {answer['Node']}"
    session.show(answer, text)


def _wait(session: Session, answer: answers.ImagePullResponse) -> None:
    """Print the progress of a pull until it ends. Raise Refusal if it fails."""
    told, began = "", time.monotonic()
    while True:
        asked = {"Node": answer["Node"], "Search": answer["Name"]}
        rows = session.call("/dms/node/image/list", asked)["Images"]
        row = next((item for item in rows if not item["ID"] and item["Name"] == answer["Name"]), None)
        if row is None:
            return
        if row["State"] == "failed":
            raise Refusal(
                "pull_failed", row["Progress"], status=502, hint="correct the name, or try again later"
            )
        if row["Progress"] not in ("", told):
            told = row["Progress"]
            session.output.log(told)
        rest(began)


@verb(
    "delete", help="Delete an image that the site has pulled; refused while something uses it.", group=image
)
@click.argument("name")
@click.option("--node", default="", metavar="NAME", help="Node of the image, if several nodes have it.")
@says("/dms/node/image/delete", Name="name", Node="node")
def delete(answer: answers.ImageDeleteResponse) -> str:
    return f"{answer['Name']} on {answer['Node']} is deleted; its room will be free in a moment"
