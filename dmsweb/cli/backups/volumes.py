"""Adds `backup`, `backups` and `restore` to the verbs of `volumes`."""

import time
from typing import Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import Output, build_table, format_timestamp
from dmsweb.cli.common.session import Session, build_node_request, cli_command
from dmsweb.cli.volumes.volume import volume, volume_selector_options, wait_for_volume_copy
from dmsweb.client import answers
from dmsweb.client.volumes.lookup import build_volume_selector
from dmsweb.client.waiting import sleep_before_next_poll
from node.machines.rules.quantities import format_mebibytes

__all__ = ["volume", "back_up_deployment_volumes"]
SAVE: Final = "/dms/node/volume/backup"
LIST: Final = "/dms/node/volume/list/backups"
RESTORE: Final = "/dms/node/volume/restore"
REASONS: Final = {"schedule": "with the site", "request": "on request", "change": "before a change"}
# The site's hints also serve its pages, so they name no options.
OPTION_HINTS: Final = {
    "volume_exists": "--replace puts the backup in its place, and --as NAME beside it",
    "volume_elsewhere": "--to MACHINE says which machine gets it, and --as NAME gives it another name",
    "node_gone": "--to MACHINE names another one",
}
MAX_LISTED: Final = 1_000


@cli_command("backup", help="Back a volume up now, or leave it out of the site's backups.", group=volume)
@volume_selector_options
@click.option("--wait", is_flag=True, help="Wait until it is saved. Ctrl-C ends only the waiting.")
@click.option(
    "--leave-out/--take-in",
    "left_out",
    default=None,
    help="Exclude the volume from the site's backups, or include it again. Saves nothing now.",
)
def backup(
    session: Session, name: str, node: str, owner: str, number: int | None, wait: bool, left_out: bool | None
) -> None:
    """Invoke /dms/node/volume/backup, or /dms/node/volume/backup/choose."""
    payload = build_node_request(node, build_volume_selector(name, number, Owner=owner))
    if left_out is not None:
        state = session.call("/dms/node/volume/backup/choose", {**payload, "LeftOut": left_out})
        by = state["LeftOutBy"]
        text = f"{by} leaves {name} out of the site's backups" if by else f"the site's backups have {name}"
    elif wait:
        state = _wait_for_backup(session, session.call(SAVE, payload))
        text = _describe_backup(state)
    else:
        state = session.call(SAVE, payload)
        text = f"{name} is being saved; {DMS} volumes backups {name} lists it then"
    session.show(state, text)


def _describe_backup(state: answers.VolumeBackupState) -> str:
    if reason := state.get("Incomplete"):
        return f"backup {state['Newest']} of the volume {state['Name']} is incomplete: {reason}"
    return f"the volume {state['Name']} is saved as backup {state['Newest']}"


def _wait_for_backup(session: Session, state: answers.VolumeBackupState) -> answers.VolumeBackupState:
    """Return the state of a volume once its backup has ended. Raise Refusal if that has failed."""
    started_at = time.monotonic()
    while state["Saving"]:
        sleep_before_next_poll(started_at)
        state = session.call("/dms/node/volume/info/backup", {"Name": state["Name"], "ID": state["ID"]})
    if state["Fault"]:
        raise Refusal("not_saved", f"the volume {state['Name']} is not saved: {state['Fault']}", status=409)
    return state


def back_up_deployment_volumes(session: Session, deployment_id: str) -> None:
    """Back up the volumes to which a deployment writes, and wait for that. Raise Refusal if one fails."""
    states = session.call("/dms/node/volume/backup/deployment", {"Deployment": deployment_id})["Volumes"]
    session.output.log(
        f"saving {', '.join(backup_state['Name'] for backup_state in states)}"
        if states
        else "it writes to no volume that gets backups"
    )
    for state in states:
        session.output.log(_describe_backup(_wait_for_backup(session, state)))


@cli_command(
    "backups", help="List the backups of volumes, also of deleted ones, or the files in one.", group=volume
)
@click.argument("name", default="")
@click.option("--files", type=click.IntRange(1), metavar="BACKUP", help="List a folder of this backup.")
@click.option(
    "--in", "path", default="/", metavar="FOLDER", help="With --files: the folder; default: the top."
)
def backups(session: Session, name: str, files: int | None, path: str) -> None:
    """Invoke /dms/node/volume/list/backups, or /dms/node/volume/restore/files."""
    response: answers.BackupFilesResponse | answers.VolumeBackupsResponse
    if files:
        response = session.call(
            "/dms/node/volume/restore/files", {"Backup": files, "Path": path, "Limit": MAX_LISTED}
        )
        head, nothing = ["path", "type", "bytes", "modified"], "the folder is empty"
        rows = [
            [file["Path"], file["Type"], str(file["SizeBytes"]), format_timestamp(file["ModifiedAt"])]
            for file in response["Files"]
        ]
    else:
        response = session.call(LIST, {"Name": name, "Limit": MAX_LISTED})
        head = ["backup", "volume", "node", "owner", "made", "size", "why"]
        nothing = f"no backups; make one: {DMS} volumes backup {name or 'NAME'}"
        rows = [
            [
                *(
                    str(saved_backup["ID"]),
                    saved_backup["Name"],
                    saved_backup["Node"] or "-",
                    saved_backup["OwnerName"] or "unknown",
                ),
                format_timestamp(saved_backup["CreatedAt"]),
                format_mebibytes(saved_backup["SizeBytes"]) if "SizeBytes" in saved_backup else "-",
                REASONS.get(saved_backup["Reason"], saved_backup["Reason"])
                + (", incomplete" if "Incomplete" in saved_backup else ""),
            ]
            for saved_backup in response["Backups"]
        ]

    def render(out: Output) -> None:
        if not rows:
            out.print_line(nothing)
            return
        out.print_table(build_table(head, rows))
        if more := response["Total"] - len(rows):
            out.print_line(f"and {more} more")

    session.show(response, render)


@cli_command(
    "restore", help="Restore a volume or one file from a backup, completely or not at all.", group=volume
)
@click.argument("name")
@click.option(
    "--backup", "number", type=click.IntRange(1), help="Its number in the list; default: the newest."
)
@click.option(
    "--as", "As", default="", metavar="NAME", help="The volume to restore into; default: the original volume."
)
@click.option(
    "--to", "To", default="", metavar="MACHINE", help="A node or another site; default: that of the volume."
)
@click.option(
    "--file", "File", default="", metavar="PATH", help="Only this file; the path begins at the volume."
)
@click.option("--file-as", "FileAs", default="", metavar="PATH", help="Restore the file under this path.")
@click.option(
    "--replace", is_flag=True, help="Replace the volume or the file; refused while something writes to it."
)
@click.option(
    "--wait",
    is_flag=True,
    help="Show the progress until the restore is complete. Ctrl-C ends only the waiting.",
)
def restore(session: Session, name: str, number: int | None, replace: bool, wait: bool, **where: str) -> None:
    """Invoke /dms/node/volume/restore, then read the progress with /dms/node/volume/copy/list."""
    chosen = _select_backup(session.call(LIST, {"Name": name, "Limit": MAX_LISTED})["Backups"], name, number)
    if reason := chosen.get("Incomplete"):
        session.output.log(f"warning: backup {chosen['ID']} is incomplete: {reason}")
    destination = {key: value for key, value in where.items() if value}
    # A number names one backup, as an id does. A name alone may have found the backups of somebody else.
    found_by = {"Name": name} if replace and number is None else {}
    try:
        volume_copy = session.call(
            RESTORE, {"Backup": chosen["ID"], "Replace": replace, **found_by, **destination}
        )
    except Refusal as refusal:
        refusal.hint = OPTION_HINTS.get(refusal.code, refusal.hint)
        raise
    if wait:
        volume_copy = wait_for_volume_copy(session, volume_copy)
    what = (
        f"{volume_copy['File']} in " if volume_copy["File"] else ""
    ) + f"{volume_copy['Name']} on {volume_copy['Node']}"
    text = (
        f"{what} is {'' if wait else 'being '}restored from backup "
        f"{chosen['ID']} of {format_timestamp(chosen['CreatedAt'])}"
    )
    more = "" if wait else f"; {DMS} volumes copies shows copy {volume_copy['ID']}"
    lacks = f"\nleft out: {volume_copy['LeftOut']}" if volume_copy["LeftOut"] else ""
    session.show(volume_copy, text + more + lacks)


def _select_backup(
    candidates: list[answers.VolumeBackupItem], name: str, number: int | None
) -> answers.VolumeBackupItem:
    """Return the backup with this number, or the newest one if all are of one volume."""
    hint = f"{DMS} volumes backups {name} lists them, and --backup NUMBER chooses one"
    matches = [candidate for candidate in candidates if number in (None, candidate["ID"])]
    if not matches:
        raise Refusal(
            "not_found", f"the volume {name} has no backup {number or 'yet'}", status=404, hint=hint
        )
    if len({(candidate["Node"], candidate["OwnerName"]) for candidate in matches}) > 1:
        raise Refusal("ambiguous", f"several volumes called {name} have backups", status=409, hint=hint)
    return matches[0]
