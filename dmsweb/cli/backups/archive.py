"""`backup` and `restore`: save a whole site as one file, and restore it. `backup` works while the site runs."""

import os
import tempfile
from datetime import UTC
from pathlib import Path
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.backup.contents import BackupOmission
from dmsweb.cli.backups.repository import (
    backup_credential_options,
    format_utc_minute,
    prompt_for_secret,
    read_backup_credentials,
    set_up_django_for_site,
)
from dmsweb.cli.common.output import EXIT_FAILED, Output, build_table
from dmsweb.cli.common.session import Session, cli_command
from node.backups.rules import RepositoryLocation
from node.machines.rules.quantities import format_mebibytes
lazy from dmsweb.backup.writer import BackupOptions, save_site_backup
lazy from workers.backups.restic import Restic

STREAM = "-"
ACCESS_HEADINGS = {
    "ended": "this access was removed or changed after the backup, and stays removed:",
    "to_review": "this access is valid again, even if it was revoked after the backup; revoke what you no longer want:",
}
PATHS_SHOWN = 10


@cli_command(
    "backup", help="Save the site as FILE (- for standard output), even while it runs.", local_only=True
)
@click.argument("file", metavar="FILE")
@click.option("--logs", is_flag=True, help="Include the stored logs of allocations.")
@click.option("--results", is_flag=True, help="Also include the results that were downloaded.")
@click.option("--no-data", is_flag=True, help="Leave out all results, checkpoints, datasets and uploads.")
@click.option("--overwrite", is_flag=True, help="Replace FILE if it exists.")
def backup(session: Session, file: str, logs: bool, results: bool, no_data: bool, overwrite: bool) -> None:
    """Write the home to one private file, verify it by reading it back, and list what it leaves out."""
    target = None if file == STREAM else Path(file).absolute()
    if target is not None and target.exists() and not target.is_file():
        raise Refusal(
            "invalid_request",
            f"{target} is not a file",
            hint="give the name of a file, or - for standard output",
        )
    if target is not None and target.exists() and not overwrite:
        raise Refusal(
            "exists", f"{target} exists", status=409, hint="--overwrite replaces it, or give another name"
        )
    if target is None and session.json:
        raise click.UsageError("with --json the backup cannot go to standard output; give a FILE")
    if results and no_data:
        raise click.UsageError("--no-data leaves out the results that --results adds; give only one of them")
    set_up_django_for_site(session)
    options = BackupOptions(with_data=not no_data, with_downloaded_results=results, with_logs=logs)
    manifest = save_site_backup(session.home, target, options, session.output.log)
    if target is None:
        for line in _describe_exclusions(manifest["left_out"]):
            session.output.log(line)
        return
    size = target.stat().st_size
    document = {"file": str(target), "size_bytes": size, **manifest}

    def render(out: Output) -> None:
        out.print_line(
            f"{target}: {format_mebibytes(size)}, {len(manifest['files'])} files of the site {manifest['did']}"
        )
        for line in _describe_exclusions(manifest["left_out"]):
            out.print_line(line)
        out.print_line("the file contains the keys of this site: keep it where only you can read it")

    session.show(document, render)


@cli_command(
    "restore",
    help="Restore a site into an empty home: from FILE (- for standard input), or with its volumes from the "
    "ADDRESS of its backups. S3 takes AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from the environment.",
    local_only=True,
)
@click.argument("file", metavar="FILE|ADDRESS")
@click.option(
    "--force", is_flag=True, help="Restore even if the home has a site, which is moved to a subfolder."
)
@backup_credential_options
@click.option("--list", "listing", is_flag=True, help="Only list the backups at ADDRESS.")
@click.option(
    "--snapshot", default="", metavar="ID", help="One of the backups at ADDRESS; default: the newest."
)
@click.option("--no-volumes", is_flag=True, help="Restore the site at ADDRESS without its volumes.")
def restore(
    session: Session, file: str, force: bool, listing: bool, snapshot: str, no_volumes: bool, **options: Any
) -> None:
    """Check the backup, prepare the site, move it into place, and print the next steps."""
    from dmsweb.backup import restore, sources

    source: sources.BackupSource
    if file.startswith(("s3:", "sftp:")) or Path(file).is_dir():
        address = str(Path(file).absolute()) if Path(file).is_dir() else file
        credentials = read_backup_credentials(address, **options)
        credentials["key"] = (
            credentials["key"] or os.environ.get("RESTIC_PASSWORD") or prompt_for_secret("Key of the backups")
        )
        location = RepositoryLocation(address, **credentials)
        if listing:
            _print_snapshots(session, location)
            return
        source = sources.RepositoryBackupSource(location, snapshot, with_volumes=not no_volumes)
    elif listing or snapshot or no_volumes or any(options.values()):
        raise click.UsageError(
            f"{file} is no folder, and does not begin with s3: or sftp:; a FILE takes only --force"
        )
    else:
        source = sources.FileBackupSource(None if file == STREAM else Path(file).absolute())
    report = restore.restore_site_backup(session.home, source, force=force, progress=session.output.log)
    volumes = report.get("volumes", [])

    def render(out: Output) -> None:
        out.print_line(f"restored {report['did']} as of {report['created_at']} into {session.home.root}")
        if report["set_aside"]:
            out.print_line(f"the previous site is in {report['set_aside']}")
        for volume in volumes:
            out.print_line(
                f"volume {volume['name']} of {volume['owner']}: {volume['state'].replace('_', ' ')}; {volume['detail']}"
            )
        for line in _describe_exclusions(report["left_out"]):
            out.print_line(line)
        out.print_line(
            "whatever people did after that time is undone: new accounts, deployments and secrets are gone"
        )
        for key, heading in ACCESS_HEADINGS.items():
            if report["access"][key]:
                out.print_line(heading)
            for kind, names in report["access"][key].items():
                out.print_line(f"  {kind}: {'; '.join(names)}")
        out.print_line(
            f"the site refuses messages of other nodes that expire before {report['messages_from']}"
        )
        out.print_line(f"start it with {DMS} up; it then removes workloads that the backup does not know")
        out.print_line(
            "a backup does not say where the site listened: if other machines opened it directly, start it with "
            f"DMS_TLS=self {DMS} up --bind ADDRESS --port PORT"
        )

    session.show(report, render)
    if any(volume["state"] == "failed" for volume in volumes):
        session.exit(EXIT_FAILED)


def _print_snapshots(session: Session, location: RepositoryLocation) -> None:
    with tempfile.TemporaryDirectory() as folder:
        restic = Restic(location, Path(folder), locks=False)
        restic.identity()
        snapshots = [snapshot for snapshot in reversed(restic.list_snapshots()) if snapshot.is_site()]
    items = [
        {"id": snapshot.id, "at": snapshot.at.astimezone(UTC).isoformat(), "did": snapshot.tags.site}
        for snapshot in snapshots
    ]
    rows = [[snapshot["id"][:8], format_utc_minute(snapshot["at"]), snapshot["did"]] for snapshot in items]
    session.show({"items": items}, lambda out: out.print_table(build_table(["id", "made", "site"], rows)))


def _describe_exclusions(left_out: list[BackupOmission]) -> list[str]:
    lines = ["not in the backup:"] if left_out else []
    for exclusion in left_out:
        paths, more = ", ".join(exclusion["paths"][:PATHS_SHOWN]), len(exclusion["paths"]) - PATHS_SHOWN
        rest = f" and {more} more, which --json lists" if more > 0 else ""
        lines.append(f"  {exclusion['what']}" + (f" ({paths}{rest})" if paths else ""))
    return lines
