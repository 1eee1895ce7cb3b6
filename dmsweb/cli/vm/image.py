"""`vm image`: keeps disk images for virtual machines under names, lists them and deletes them."""

from __future__ import annotations

import time
from pathlib import Path

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.spec.ensemble.workload.files import is_http_url
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import says
from dmsweb.cli.deployment.image import size
from dmsweb.cli.deployment.waiting import rest
from dmsweb.cli.files.upload import upload

image = verbs("image", help="List, add and delete disk images, which ensembles name as `image: NAME`.")


@verb("list", help="List the disk images, with where they come from.", group=image)
@says("/dms/node/vm/image/list")
def listing(out: Output, answer: answers.VmImageListResponse) -> None:
    rows = [
        [
            item["Name"],
            size(item["SizeBytes"]) if item["State"] == "here" else item["State"],
            item["OwnerName"] or "unknown",
            item["URL"] or "uploaded",
        ]
        for item in answer["Images"]
    ]
    empty = f"no disk images; {DMS} vm image add NAME FILE keeps one"
    out.table(table(["image", "size", "added by", "from"], rows), empty)
    for item in answer["Images"]:
        if item["State"] == "failed":
            out.line(f"{item['Name']}: {item['Progress']}")


@verb("add", help="Keep a disk image under a name: a file, or a web address with its checksum.", group=image)
@click.argument("name")
@click.argument("source", metavar="FILE|URL")
@click.option(
    "--checksum", default="", metavar="SUM", help="Checksum of the file at URL: sha256:.. or sha512:.."
)
@click.option("--detach", is_flag=True, help="Do not wait for the download.")
def add(session: Session, name: str, source: str, checksum: str, detach: bool) -> None:
    """Upload a file if need be, and invoke /dms/node/vm/image/add."""
    payload = {"Name": name}
    if is_http_url(source):
        demand_checksum(checksum)
        payload |= {"URL": source, "Checksum": checksum}
    elif not Path(source).is_file():
        raise Refusal("file_unreadable", f"{source} is neither a file nor a web address")
    elif checksum:
        raise Refusal("invalid_request", "--checksum is for web addresses; an upload is checked in any case")
    else:
        payload["Bundle"] = upload(session, Path(source).resolve(), source).digest
    answer = session.call("/dms/node/vm/image/add", payload)
    if not detach:
        answer = _wait(session, name, answer)
    text = f"ensembles can use it as `image: {name}`"
    session.show(answer, text)


def demand_checksum(checksum: str) -> None:
    """Raise Refusal if an image from the web has no checksum."""
    if not checksum:
        raise Refusal(
            "checksum_missing",
            "an image from the web needs its checksum",
            hint="the publisher lists it beside the image: --checksum sha256:.. or sha512:..",
        )


def _wait(session: Session, name: str, item: answers.VmImageItem) -> answers.VmImageItem:
    """Print the progress of the download until it ends. Raise Refusal if it fails."""
    told, began = "", time.monotonic()
    while item["State"] == "fetching":
        if item["Progress"] not in ("", told):
            told = item["Progress"]
            session.output.log(told)
        rest(began)
        rows = session.call("/dms/node/vm/image/list")["Images"]
        found = next((row for row in rows if (row["Name"], row["Owner"]) == (name, item["Owner"])), None)
        if found is None:
            raise Refusal("not_found", f"somebody has deleted the image {name}")
        item = found
    if item["State"] == "failed":
        hint = f"{DMS} vm image delete {name} removes the name, so that you can add it again"
        raise Refusal("download_failed", item["Progress"], hint=hint)
    return item


@verb("delete", help="Delete a disk image. Virtual machines that use it stay.", group=image)
@click.argument("name")
@says("/dms/node/vm/image/delete", Name="name")
def delete(answer: answers.VmImageDeleteResponse) -> str:
    return f"{answer['Name']} is deleted"
