"""`backups`: sets up the site's regular backups, begins one, proves them, and shows how they stand."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import Any, Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.options import Command
from dmsweb.cli.common.output import EXIT_FAILED, Output, table
from dmsweb.cli.common.reading import TEXT_FILE, read_text
from dmsweb.cli.common.session import Session, verb, verbs

STATUS: Final = "/dms/backup/status"
LOOK_S: Final = 0.5
SET_TIMEOUT_S: Final = 120.0
KEEP: Final = click.IntRange(0, 1000)

backups = verbs("backups", help="Back up the site and its volumes on a schedule, and prove the backups.")
detach = click.option("--detach", "-d", is_flag=True, help="Do not wait for its end.")


def admission_options(command: Command) -> Command:
    """Give a verb the options that `admission` takes."""
    for option in (
        click.option(
            "--host-key", metavar="KEY", help="For SFTP: the server's public key, or a file with it."
        ),
        click.option("--ssh-key", type=TEXT_FILE, help="For SFTP: a private key without a passphrase."),
        click.option("--region", metavar="NAME", help="For S3, if the server needs one."),
        click.option(
            "--key-file", type=TEXT_FILE, help="File with the repository's key; - is standard input."
        ),
    ):
        command = option(command)
    return command


def admission(
    address: str, key_file: str | None, region: str | None, ssh_key: str | None, host_key: str | None
) -> dict[str, str]:
    """Return the members of a `Location`. No secret is an option: every user of the machine can read command lines."""
    if host_key and Path(host_key).is_file():
        host_key = read_text(host_key)
    key, private = (read_text(file).strip() if file else "" for file in (key_file, ssh_key))
    found = {"key": key, "region": region or "", "ssh_key": private, "host_key": host_key or ""}
    if address.startswith("s3:"):
        found["access_key"] = os.environ.get("AWS_ACCESS_KEY_ID") or asked("Access key of S3")
        found["secret_key"] = os.environ.get("AWS_SECRET_ACCESS_KEY") or asked("Secret key of S3")
    return found


def asked(what: str) -> str:
    """Ask for a secret at the terminal; empty without one."""
    return str(click.prompt(what, hide_input=True, err=True)).strip() if sys.stdin.isatty() else ""


@verb(
    "set",
    group=backups,
    help="Set up backups to ADDRESS, or change them: /a/folder, s3:https://HOST/BUCKET or sftp://USER@HOST/FOLDER. "
    "S3 takes AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from the environment.",
)
@click.argument("address", required=False, default="")
@admission_options
@click.option(
    "--schedule", metavar="WHEN", help='"0 3 * * *" at first, or "every 6h"; "" is only on request.'
)
@click.option("--time-zone", metavar="ZONE", help="The schedule's time zone; UTC at first.")
@click.option("--keep-daily", type=KEEP, metavar="N", help="Keep the last backup of N days; 7 at first.")
@click.option("--keep-weekly", type=KEEP, metavar="N", help="Keep the last backup of N weeks; 4 at first.")
@click.option("--keep-monthly", type=KEEP, metavar="N", help="Keep the last backup of N months; 6 at first.")
def set_(session: Session, address: str, **options: Any) -> None:
    given = admission(address, *(options.pop(name) for name in ("key_file", "region", "ssh_key", "host_key")))
    given |= {"address": address, "password": given.pop("key"), "private_key": given.pop("ssh_key")}
    wanted = {name: value for name, value in given.items() if value} | options
    payload = {name.title().replace("_", ""): value for name, value in wanted.items() if value is not None}
    answer = session.call("/dms/backup/set", payload, timeout_s=SET_TIMEOUT_S)

    def people(out: Output) -> None:
        _settings_lines(out, answer["Settings"])
        if lost := answer.get("LeftBehind"):
            out.line(lost)
        if answer["Password"]:
            out.line(f"\nthe key of the backups:  {answer['Password']}\n")
            out.line(
                "keep it on another machine, with the address and its credentials: no restore works without it"
            )
            out.line(f"if this machine is lost: {DMS} restore {answer['Settings']['Address']}")
        if not answer.get("SavedAt"):
            out.line(f"make the first backup: {DMS} backups now")

    session.show(answer, people)


@verb("status", group=backups, help="Show the settings, and the newest backups and proofs.")
def status(session: Session) -> None:
    """Invoke /dms/backup/status."""
    answer = session.call(STATUS)

    def people(out: Output) -> None:
        if "Settings" not in answer:
            out.line(f"{answer['Trouble']}: {DMS} backups set ADDRESS")
            return
        _settings_lines(out, answer["Settings"])
        if answer["Runs"]:
            rows = [
                [one["Kind"], one["State"], minute(one["CreatedAt"]), one["Summary"]]
                for one in answer["Runs"]
            ]
            out.table(table(["run", "state", "begun", "result"], rows))
        if answer["Trouble"]:
            out.line(answer["Trouble"])
        for run in filter(None, (answer.get("LastBackup"), answer.get("LastProof"))):
            for fault in run["Faults"]:
                out.line(f"  {run['Kind']}: {fault}")

    session.show(answer, people)


@verb("now", group=backups, help="Back up the site and its volumes now.")
@detach
def now(session: Session, detach: bool) -> None:
    _follow(session, session.call("/dms/backup/start"), detach)


@verb("prove", group=backups, help="Restore backups into a scratch place, and compare them.")
@detach
def prove(session: Session, detach: bool) -> None:
    _follow(session, session.call("/dms/backup/prove"), detach)


@verb("key", group=backups, help="Print the key of the backups; only on the site's own machine.", here=True)
def key(session: Session) -> None:
    """Read the key from the database. No behavior returns it."""
    from dmsweb.cli.launch.backup import site_open

    site_open(session)
    from node.backup.selectors import require_backup_repository, unseal_repository_location

    found = unseal_repository_location(require_backup_repository())
    session.show({"Address": found.address, "Password": found.key}, found.key)


@verb("remove", group=backups, help="End the backups. The site forgets the repository, whose files stay.")
@click.option(
    "--forget-key", is_flag=True, help="Accept that only your copy of the key opens them afterwards."
)
def remove(session: Session, forget_key: bool) -> None:
    if not forget_key:
        raise click.UsageError("the site would forget the key of the backups; keep it, and give --forget-key")
    answer = session.call("/dms/backup/remove")
    lines = filter(None, ("the site makes no more backups", answer.get("LeftBehind")))
    session.show(answer, "\n".join(lines))


def minute(moment: str) -> str:
    """Return a time of UTC in ISO form for people."""
    return f"{moment[:16].replace('T', ' ')} UTC"


def _settings_lines(out: Output, stored: answers.BackupSettings) -> None:
    following = f"; next: {minute(stored['NextBackup'])}" if "NextBackup" in stored else ""
    out.line(f"address:  {stored['Address']}")
    out.line(f"schedule: {stored['Words']}{following}")
    out.line(
        f"keeps:    {stored['KeepDaily']} daily, {stored['KeepWeekly']} weekly, {stored['KeepMonthly']} monthly"
    )


def _follow(session: Session, run: answers.BackupRunItem, detach: bool) -> None:
    """Print the steps of a run until it ends; exit with 1 if it fails."""
    said = ""
    while not detach and not run.get("EndedAt"):
        if run["Summary"] != said:
            session.output.log(said := run["Summary"])
        time.sleep(LOOK_S)
        found = [one for one in session.call(STATUS)["Runs"] if one["ID"] == run["ID"]]
        if not found:
            raise Refusal(
                "not_found", "somebody has changed the repository", hint=f"see {DMS} backups status"
            )
        run = found[0]

    def people(out: Output) -> None:
        out.line(
            run["Summary"]
            if run.get("EndedAt")
            else f"the {run['Kind']} begins; {DMS} backups status shows it"
        )
        for fault in run["Faults"]:
            out.line(f"  {fault}")

    session.show(run, people)
    if run["Faults"]:
        session.exit(EXIT_FAILED)
