"""`vm image`: keeps disk images for virtual machines under names, lists them and deletes them."""

import time
from pathlib import Path

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.workload.files import is_http_url
from dmsweb.cli.common.behavior_commands import call_and_print
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.client import answers
from dmsweb.client.uploads.upload import upload_path
from dmsweb.client.waiting import sleep_before_next_poll
from node.machines.rules.quantities import format_mebibytes

image = create_command_group(
    "image", help="List, add and delete disk images, which ensembles name as `image: NAME`."
)


@cli_command("list", help="List the disk images, with where they come from.", group=image)
@call_and_print("/dms/node/vm/image/list")
def listing(out: Output, answer: answers.VmImageListResponse) -> None:
    rows = [
        [
            item["Name"],
            format_mebibytes(item["SizeBytes"]) if item["State"] == "here" else item["State"],
            item["OwnerName"] or "unknown",
            item["URL"] or "uploaded",
        ]
        for item in answer["Images"]
    ]
    empty = f"no disk images; {DMS} deployments vm image add NAME FILE keeps one"
    out.print_table(build_table(["image", "size", "added by", "from"], rows), empty)
    for item in answer["Images"]:
        if item["State"] == "failed":
            out.print_line(f"{item['Name']}: {item['Progress']}")


@cli_command(
    "add", help="Keep a disk image under a name: a file, or a web address with its checksum.", group=image
)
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
        require_image_checksum(checksum)
        payload |= {"URL": source, "Checksum": checksum}
    elif not Path(source).is_file():
        raise Refusal("file_unreadable", f"{source} is neither a file nor a web address")
    elif checksum:
        raise Refusal("invalid_request", "--checksum is for web addresses; an upload is checked in any case")
    else:
        payload["Bundle"] = upload_path(session, Path(source).resolve(), source).digest
    response = session.call("/dms/node/vm/image/add", payload)
    if not detach:
        response = _wait_for_download(session, name, response)
    text = f"ensembles can use it as `image: {name}`"
    session.show(response, text)


def require_image_checksum(checksum: str) -> None:
    """Raise Refusal if an image from the web has no checksum."""
    if not checksum:
        raise Refusal(
            "checksum_missing",
            "an image from the web needs its checksum",
            hint="the publisher lists it beside the image: --checksum sha256:.. or sha512:..",
        )


def _wait_for_download(session: Session, name: str, item: answers.VmImageItem) -> answers.VmImageItem:
    """Print the progress of the download until it ends. Raise Refusal if it fails."""
    last_progress, started_at = "", time.monotonic()
    while item["State"] == "fetching":
        if item["Progress"] not in ("", last_progress):
            last_progress = item["Progress"]
            session.output.log(last_progress)
        sleep_before_next_poll(started_at)
        rows = session.call("/dms/node/vm/image/list")["Images"]
        latest = next((row for row in rows if (row["Name"], row["Owner"]) == (name, item["Owner"])), None)
        if latest is None:
            raise Refusal("not_found", f"somebody has deleted the image {name}")
        item = latest
    if item["State"] == "failed":
        hint = f"{DMS} deployments vm image delete {name} removes the name, so that you can add it again"
        raise Refusal("download_failed", item["Progress"], hint=hint)
    return item


@cli_command("delete", help="Delete a disk image. Virtual machines that use it stay.", group=image)
@click.argument("name")
@call_and_print("/dms/node/vm/image/delete", Name="name")
def delete(answer: answers.VmImageDeleteResponse) -> str:
    return f"{answer['Name']} is deleted"
