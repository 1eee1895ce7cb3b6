"""Adds `backup`, `backups` and `restore` to the verbs of `volume`."""

from __future__ import annotations

import time
from typing import Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.session import Session, about, verb
from dmsweb.cli.deployment.image import size
from dmsweb.cli.deployment.volume import copied, named, volume, which
from dmsweb.cli.deployment.waiting import rest

__all__ = ["volume", "volumes_save"]
SAVE: Final = "/dms/node/volume/backup"
LIST: Final = "/dms/node/volume/list/backups"
RESTORE: Final = "/dms/node/volume/restore"
REASONS: Final = {"schedule": "with the site", "request": "on request", "change": "before a change"}
# The site's hints also serve its pages, so they name no options.
OPTIONS: Final = {
    "volume_exists": "--replace puts the backup in its place, and --as NAME beside it",
    "volume_elsewhere": "--to MACHINE says which machine gets it, and --as NAME gives it another name",
    "node_gone": "--to MACHINE names another one",
}
MOST: Final = 1_000


@verb("backup", help="Back a volume up now, or leave it out of the site's backups.", group=volume)
@which
@click.option("--wait", is_flag=True, help="Wait until it is saved. Ctrl-C leaves it going.")
@click.option(
    "--leave-out/--take-in",
    "left_out",
    default=None,
    help="Save nothing now; only say whether the site's backups have this volume.",
)
def backup(
    session: Session, name: str, node: str, owner: str, number: int | None, wait: bool, left_out: bool | None
) -> None:
    """Invoke /dms/node/volume/backup, or /dms/node/volume/backup/choose."""
    payload = about(node, named(name, number, Owner=owner))
    if left_out is not None:
        state = session.call("/dms/node/volume/backup/choose", {**payload, "LeftOut": left_out})
        by = state["LeftOutBy"]
        text = f"{by} leaves {name} out of the site's backups" if by else f"the site's backups have {name}"
    elif wait:
        state = _saved(session, session.call(SAVE, payload))
        text = _words(state)
    else:
        state = session.call(SAVE, payload)
        text = f"{name} is being saved; {DMS} volume backups {name} lists it then"
    session.show(state, text)


def _words(state: answers.VolumeBackupState) -> str:
    if why := state.get("Incomplete"):
        return f"backup {state['Newest']} of the volume {state['Name']} is incomplete: {why}"
    return f"the volume {state['Name']} is saved as backup {state['Newest']}"


def _saved(session: Session, state: answers.VolumeBackupState) -> answers.VolumeBackupState:
    """Return the state of a volume once its backup has ended. Raise Refusal if that has failed."""
    began = time.monotonic()
    while state["Saving"]:
        rest(began)
        state = session.call("/dms/node/volume/info/backup", {"Name": state["Name"], "ID": state["ID"]})
    if state["Fault"]:
        raise Refusal("not_saved", f"the volume {state['Name']} is not saved: {state['Fault']}", status=409)
    return state


def volumes_save(session: Session, deployment_id: str) -> None:
    """Back up the volumes to which a deployment writes, and wait for that. Raise Refusal if one fails."""
    states = session.call("/dms/node/volume/backup/deployment", {"Deployment": deployment_id})["Volumes"]
    session.output.log(
        f"saving {', '.join(one['Name'] for one in states)}"
        if states
        else "it writes to no volume that gets backups"
    )
    for state in states:
        session.output.log(_words(_saved(session, state)))


@verb("backups", help="List the backups of volumes, also of deleted ones, or the files in one.", group=volume)
@click.argument("name", default="")
@click.option("--files", type=click.IntRange(1), metavar="BACKUP", help="List a folder of this backup.")
@click.option(
    "--in", "path", default="/", metavar="FOLDER", help="With --files: the folder; default: the top."
)
def backups(session: Session, name: str, files: int | None, path: str) -> None:
    """Invoke /dms/node/volume/list/backups, or /dms/node/volume/restore/files."""
    answer: answers.BackupFilesResponse | answers.VolumeBackupsResponse
    if files:
        answer = session.call(
            "/dms/node/volume/restore/files", {"Backup": files, "Path": path, "Limit": MOST}
        )
        head, nothing = ["path", "type", "bytes", "modified"], "the folder is empty"
        rows = [
            [one["Path"], one["Type"], str(one["SizeBytes"]), moment(one["ModifiedAt"])]
            for one in answer["Files"]
        ]
    else:
        answer = session.call(LIST, {"Name": name, "Limit": MOST})
        head = ["backup", "volume", "node", "owner", "made", "size", "why"]
        nothing = f"no backups; make one: {DMS} volume backup {name or 'NAME'}"
        rows = [
            [
                *(str(one["ID"]), one["Name"], one["Node"] or "-", one["OwnerName"] or "unknown"),
                moment(one["CreatedAt"]),
                size(one["SizeBytes"]) if "SizeBytes" in one else "-",
                REASONS.get(one["Reason"], one["Reason"]) + (", incomplete" if "Incomplete" in one else ""),
            ]
            for one in answer["Backups"]
        ]

    def people(out: Output) -> None:
        if not rows:
            out.line(nothing)
            return
        out.table(table(head, rows))
        if more := answer["Total"] - len(rows):
            out.line(f"and {more} more")

    session.show(answer, people)


@verb("restore", help="Restore a volume or one file from a backup, whole or not at all.", group=volume)
@click.argument("name")
@click.option(
    "--backup", "number", type=click.IntRange(1), help="Its number in the list; default: the newest."
)
@click.option("--as", "As", default="", metavar="NAME", help="The volume that gets it; default: its own.")
@click.option(
    "--to", "To", default="", metavar="MACHINE", help="A node or another site; default: that of the volume."
)
@click.option(
    "--file", "File", default="", metavar="PATH", help="Only this file; the path begins at the volume."
)
@click.option("--file-as", "FileAs", default="", metavar="PATH", help="The path that this file gets.")
@click.option(
    "--replace", is_flag=True, help="Replace the volume or the file; refused while something writes to it."
)
@click.option("--wait", is_flag=True, help="Show the progress until it is whole. Ctrl-C leaves it going.")
def restore(session: Session, name: str, number: int | None, replace: bool, wait: bool, **where: str) -> None:
    """Invoke /dms/node/volume/restore, then read the progress with /dms/node/volume/copy/list."""
    chosen = _chosen(session.call(LIST, {"Name": name, "Limit": MOST})["Backups"], name, number)
    if why := chosen.get("Incomplete"):
        session.output.log(f"warning: backup {chosen['ID']} is incomplete: {why}")
    given = {key: value for key, value in where.items() if value}
    try:
        item = session.call(RESTORE, {"Backup": chosen["ID"], "Replace": replace, **given})
    except Refusal as refusal:
        refusal.hint = OPTIONS.get(refusal.code, refusal.hint)
        raise
    if wait:
        item = copied(session, item)
    what = (f"{item['File']} in " if item["File"] else "") + f"{item['Name']} on {item['Node']}"
    text = f"{what} is {'' if wait else 'being '}restored from backup {chosen['ID']} of {moment(chosen['CreatedAt'])}"
    more = "" if wait else f"; {DMS} volume copies shows copy {item['ID']}"
    lacks = f"\nleft out: {item['LeftOut']}" if item["LeftOut"] else ""
    session.show(item, text + more + lacks)


def _chosen(
    listed: list[answers.VolumeBackupItem], name: str, number: int | None
) -> answers.VolumeBackupItem:
    """Return the backup with this number, or the newest one if all are of one volume."""
    hint = f"{DMS} volume backups {name} lists them, and --backup NUMBER chooses one"
    found = [one for one in listed if number in (None, one["ID"])]
    if not found:
        raise Refusal(
            "not_found", f"the volume {name} has no backup {number or 'yet'}", status=404, hint=hint
        )
    if len({(one["Node"], one["OwnerName"]) for one in found}) > 1:
        raise Refusal("ambiguous", f"several volumes called {name} have backups", status=409, hint=hint)
    return found[0]
