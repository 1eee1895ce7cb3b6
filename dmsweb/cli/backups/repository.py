"""`backups`: sets up the site's regular backups, begins one, proves them, and shows how they stand."""

import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click
lazy import django

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import EXIT_FAILED, Output, build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.cli.common.text_files import TEXT_FILE, read_text
from dmsweb.client import answers
from node.backups.rules import format_run_kind
lazy from node.backups.selectors import require_backup_repository, unseal_repository_location

STATUS: Final = "/dms/backup/status"
POLL_S: Final = 0.5
SET_TIMEOUT_S: Final = 120.0
KEEP: Final = click.IntRange(0, 1000)

backups = create_command_group(
    "backups",
    help="Back up the site and its volumes on a schedule, and test that the backups can be restored.",
)
detach_option = click.option("--detach", "-d", is_flag=True, help="Do not wait for its end.")


def backup_credential_options[Command: Callable[..., Any]](command: Command) -> Command:
    """Give a verb the options that `read_backup_credentials` takes."""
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


def read_backup_credentials(
    address: str, key_file: str | None, region: str | None, ssh_key: str | None, host_key: str | None
) -> dict[str, str]:
    """Return the members of a `Location`. No secret is an option: every user of the machine can read command lines."""
    if host_key and Path(host_key).is_file():
        host_key = read_text(host_key)
    key, private = (read_text(file).strip() if file else "" for file in (key_file, ssh_key))
    credentials = {"key": key, "region": region or "", "ssh_key": private, "host_key": host_key or ""}
    if address.startswith("s3:"):
        credentials["access_key"] = os.environ.get("AWS_ACCESS_KEY_ID") or prompt_for_secret(
            "Access key of S3"
        )
        credentials["secret_key"] = os.environ.get("AWS_SECRET_ACCESS_KEY") or prompt_for_secret(
            "Secret key of S3"
        )
    return credentials


def prompt_for_secret(label: str) -> str:
    """Ask for a secret at the terminal; empty without one."""
    return str(click.prompt(label, hide_input=True, err=True)).strip() if sys.stdin.isatty() else ""


@cli_command(
    "set",
    group=backups,
    help="Set up backups to ADDRESS, or change them: /a/folder, s3:https://HOST/BUCKET or sftp://USER@HOST/FOLDER. "
    "S3 takes AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from the environment.",
)
@click.argument("address", required=False, default="")
@backup_credential_options
@click.option(
    "--schedule", metavar="WHEN", help='"0 3 * * *" at first, or "every 6h"; "" is only on request.'
)
@click.option("--time-zone", metavar="ZONE", help="The schedule's time zone; initially UTC.")
@click.option("--keep-daily", type=KEEP, metavar="N", help="Keep the last backup of N days; 7 at first.")
@click.option("--keep-weekly", type=KEEP, metavar="N", help="Keep the last backup of N weeks; 4 at first.")
@click.option("--keep-monthly", type=KEEP, metavar="N", help="Keep the last backup of N months; 6 at first.")
def set_(session: Session, address: str, **options: Any) -> None:
    location = read_backup_credentials(
        address, *(options.pop(name) for name in ("key_file", "region", "ssh_key", "host_key"))
    )
    location |= {"address": address, "password": location.pop("key"), "private_key": location.pop("ssh_key")}
    wanted = {name: value for name, value in location.items() if value} | options
    payload = {name.title().replace("_", ""): value for name, value in wanted.items() if value is not None}
    response = session.call("/dms/backup/set", payload, timeout_s=SET_TIMEOUT_S)

    def render(out: Output) -> None:
        _print_settings(out, response["Settings"])
        if lost := response.get("LeftBehind"):
            out.print_line(lost)
        if response["Password"]:
            out.print_line(f"\nthe key of the backups:  {response['Password']}\n")
            out.print_line(
                "keep it on another machine, with the address and its credentials: no restore works without it"
            )
            out.print_line(f"if this machine is lost: {DMS} site restore {response['Settings']['Address']}")
        if not response.get("SavedAt"):
            out.print_line(f"make the first backup: {DMS} site backups now")

    session.show(response, render)


@cli_command("status", group=backups, help="Show the settings, and the newest backups and restore tests.")
def status(session: Session) -> None:
    """Invoke /dms/backup/status."""
    response = session.call(STATUS)

    def render(out: Output) -> None:
        if "Settings" not in response:
            out.print_line(f"{response['Trouble']}: {DMS} site backups set ADDRESS")
            return
        _print_settings(out, response["Settings"])
        if response["Runs"]:
            rows = [
                [
                    format_run_kind(backup_run["Kind"]),
                    backup_run["State"],
                    format_utc_minute(backup_run["CreatedAt"]),
                    backup_run["Summary"],
                ]
                for backup_run in response["Runs"]
            ]
            out.print_table(build_table(["run", "state", "begun", "result"], rows))
        if response["Trouble"]:
            out.print_line(response["Trouble"])
        for run in filter(None, (response.get("LastBackup"), response.get("LastProof"))):
            for error in run["Faults"]:
                out.print_line(f"  {format_run_kind(run['Kind'])}: {error}")

    session.show(response, render)


@cli_command("now", group=backups, help="Back up the site and its volumes now.")
@detach_option
def now(session: Session, detach: bool) -> None:
    _follow_backup_run(session, session.call("/dms/backup/start"), detach)


@cli_command(
    "prove",
    group=backups,
    help="Run a restore test of the backups. It restores them into a temporary folder, and compares them.",
)
@detach_option
def prove(session: Session, detach: bool) -> None:
    _follow_backup_run(session, session.call("/dms/backup/prove"), detach)


@cli_command(
    "key",
    group=backups,
    help="Print the key of the backups; only on the site's own machine.",
    local_only=True,
)
def key(session: Session) -> None:
    """Read the key from the database. No behavior returns it."""
    set_up_django_for_site(session)
    location = unseal_repository_location(require_backup_repository())
    session.show({"Address": location.address, "Password": location.key}, location.key)


@cli_command(
    "remove", group=backups, help="End the backups. The site forgets the repository, whose files stay."
)
@click.option(
    "--forget-key", is_flag=True, help="Accept that only your copy of the key opens them afterwards."
)
def remove(session: Session, forget_key: bool) -> None:
    if not forget_key:
        raise click.UsageError("the site would forget the key of the backups; keep it, and give --forget-key")
    response = session.call("/dms/backup/remove")
    lines = filter(None, ("the site makes no more backups", response.get("LeftBehind")))
    session.show(response, "\n".join(lines))


def format_utc_minute(moment: str) -> str:
    """Return a time of UTC in ISO form for people."""
    return f"{moment[:16].replace('T', ' ')} UTC"


def _print_settings(out: Output, stored: answers.BackupSettings) -> None:
    following = f"; next: {format_utc_minute(stored['NextBackup'])}" if "NextBackup" in stored else ""
    out.print_line(f"address:  {stored['Address']}")
    out.print_line(f"schedule: {stored['Words']}{following}")
    out.print_line(
        f"keeps:    {stored['KeepDaily']} daily, {stored['KeepWeekly']} weekly, {stored['KeepMonthly']} monthly"
    )


def _follow_backup_run(session: Session, run: answers.BackupRunItem, detach: bool) -> None:
    """Print the steps of a run until it ends; exit with 1 if it fails."""
    last_summary = ""
    while not detach and not run.get("EndedAt"):
        if run["Summary"] != last_summary:
            session.output.log(last_summary := run["Summary"])
        time.sleep(POLL_S)
        matches = [backup_run for backup_run in session.call(STATUS)["Runs"] if backup_run["ID"] == run["ID"]]
        if not matches:
            raise Refusal(
                "not_found", "somebody has changed the repository", hint=f"see {DMS} site backups status"
            )
        run = matches[0]

    def render(out: Output) -> None:
        out.print_line(
            run["Summary"]
            if run.get("EndedAt")
            else f"the {format_run_kind(run['Kind'])} begins; {DMS} site backups status shows it"
        )
        for error in run["Faults"]:
            out.print_line(f"  {error}")

    session.show(run, render)
    if run["Faults"]:
        session.exit(EXIT_FAILED)


def set_up_django_for_site(session: Session) -> None:
    """Set up Django for the home. Refuse a home without a site, in which Django would create secrets."""
    if not session.home.path("secrets").is_dir():
        raise Refusal(
            "not_found", f"there is no site in {session.home.root}", status=404, hint="name it with --home"
        )
    os.environ["DMS_HOME"] = str(session.home.root)
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    django.setup()
