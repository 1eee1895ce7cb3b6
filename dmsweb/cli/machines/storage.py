"""`storage`: shows where the site keeps its files, and moves them."""

import os
import time
from typing import Final

import click

from capabilities.rules.product import DMS
from dmsweb.cli.backups.repository import POLL_S, SET_TIMEOUT_S, detach_option, prompt_for_secret
from dmsweb.cli.common.output import EXIT_FAILED, Output
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.client import answers
from node.machines.rules.quantities import format_byte_size

STATUS: Final = "/dms/storage/status"


@cli_command(
    "storage",
    help="Show where the site keeps uploads, datasets, results, logs and templates, or move them to ADDRESS: home, "
    "/a/folder or s3:https://HOST/BUCKET. S3 takes AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from the environment.",
)
@click.argument("address", required=False, default="")
@click.option("--region", default="", metavar="NAME", help="For S3, if the server needs one.")
@click.option(
    "--abandon", is_flag=True, help="Forget earlier storages, and lose the files that only they have."
)
@detach_option
def storage(session: Session, address: str, region: str, abandon: bool, detach: bool) -> None:
    if not address and (region or abandon):
        raise click.UsageError("--region and --abandon need an ADDRESS")
    if not address:
        state = session.call(STATUS)
        session.show(state, lambda out: _print_storage_state(out, state))
        return
    payload: dict[str, object] = {"Address": address, "Region": region, "Abandon": abandon}
    if address.startswith("s3:"):
        payload["AccessKey"] = os.environ.get("AWS_ACCESS_KEY_ID") or prompt_for_secret("Access key of S3")
        payload["SecretKey"] = os.environ.get("AWS_SECRET_ACCESS_KEY") or prompt_for_secret(
            "Secret key of S3"
        )
    state, last_progress = session.call("/dms/storage/move", payload, timeout_s=SET_TIMEOUT_S), ""
    while not detach and state["Moving"] and not state["Fault"]:
        if state["Progress"] != last_progress:
            session.output.log(last_progress := state["Progress"])
        time.sleep(POLL_S)
        state = session.call(STATUS)
    session.show(state, lambda out: _print_storage_state(out, state))
    if state["Fault"]:
        session.exit(EXIT_FAILED)


def _print_storage_state(out: Output, state: answers.StorageResponse) -> None:
    held = (
        "" if state["Kind"] == "home" else f", {state['Files']:,} files, {format_byte_size(state['Bytes'])}"
    )
    out.print_line(f"storage: {state['Address']}{held}")
    if state["Moving"]:
        out.print_line(f"the move is unfinished, and goes on by itself: {state['Progress'] or 'it begins'}")
    if state["Fault"]:
        out.print_line(state["Fault"])
        for former in state["Leaving"]:
            out.print_line(f"if {former} is gone for good: {DMS} site storage {state['Address']} --abandon")
