"""`backup` and `restore`: save a whole site as one file, and restore it. `backup` works while the site runs."""

from __future__ import annotations

import os
import tempfile
from datetime import UTC
from pathlib import Path
from typing import Any

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.backup.contents import LeftOut
from dmsweb.cli.common.output import EXIT_FAILED, Output, table
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.launch.backups import admission, admission_options, asked, minute
from node.backup.rules.location import RepositoryLocation

STREAM = "-"
PATHS_SHOWN = 10


@verb("backup", help="Save the site as FILE (- for standard output), even while it runs.", here=True)
@click.argument("file", metavar="FILE")
@click.option("--logs", is_flag=True, help="Include the stored logs of allocations.")
@click.option("--results", is_flag=True, help="Include the results that allocations have left.")
@click.option("--overwrite", is_flag=True, help="Replace FILE if it exists.")
def backup(session: Session, file: str, logs: bool, results: bool, overwrite: bool) -> None:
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
    site_open(session)
    from dmsweb.backup.saving import save

    manifest = save(session.home, target, logs=logs, results=results, progress=session.output.log)
    if target is None:
        for line in _left_out_lines(manifest["left_out"]):
            session.output.log(line)
        return
    size = target.stat().st_size
    answer = {"file": str(target), "size_bytes": size, **manifest}

    def people(out: Output) -> None:
        out.line(
            f"{target}: {size / (1 << 20):.1f} MiB, {len(manifest['files'])} files of the site {manifest['did']}"
        )
        for line in _left_out_lines(manifest["left_out"]):
            out.line(line)
        out.line("the file contains the keys of this site: keep it where only you can read it")

    session.show(answer, people)


@verb(
    "restore",
    help="Put a site into an empty home: from FILE (- for standard input), or with its volumes from the ADDRESS of its "
    "backups. S3 takes AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY from the environment.",
    here=True,
)
@click.argument("file", metavar="FILE|ADDRESS")
@click.option(
    "--force", is_flag=True, help="Restore even if the home has a site, which is moved to a folder beside it."
)
@admission_options
@click.option("--list", "listing", is_flag=True, help="Only list the backups at ADDRESS.")
@click.option(
    "--snapshot", default="", metavar="ID", help="One of the backups at ADDRESS; default: the newest."
)
@click.option("--no-volumes", is_flag=True, help="Restore the site at ADDRESS without its volumes.")
def restore(
    session: Session, file: str, force: bool, listing: bool, snapshot: str, no_volumes: bool, **options: Any
) -> None:
    """Check the backup, prepare the site, move it into place, and print the next steps."""
    from dmsweb.backup import restoring, sources

    source: sources.Source
    if file.startswith(("s3:", "sftp:")) or Path(file).is_dir():
        address = str(Path(file).absolute()) if Path(file).is_dir() else file
        given = admission(address, **options)
        given["key"] = given["key"] or os.environ.get("RESTIC_PASSWORD") or asked("Key of the backups")
        location = RepositoryLocation(address, **given)
        if listing:
            _list(session, location)
            return
        source = sources.Repository(location, snapshot, with_volumes=not no_volumes)
    elif listing or snapshot or no_volumes or any(options.values()):
        raise click.UsageError(
            f"{file} is no folder, and does not begin with s3: or sftp:; a FILE takes only --force"
        )
    else:
        source = sources.File(None if file == STREAM else Path(file).absolute())
    answer = restoring.restore(session.home, source, force=force, progress=session.output.log)
    volumes = answer.get("volumes", [])

    def people(out: Output) -> None:
        out.line(f"restored {answer['did']} as of {answer['created_at']} into {session.home.root}")
        if answer["set_aside"]:
            out.line(f"the previous site is in {answer['set_aside']}")
        for one in volumes:
            out.line(
                f"volume {one['name']} of {one['owner']}: {one['state'].replace('_', ' ')}; {one['detail']}"
            )
        for line in _left_out_lines(answer["left_out"]):
            out.line(line)
        out.line(
            "whatever people did after that time is undone: new accounts, deployments and secrets are gone, and "
            "closed accounts, revoked tokens, ended shares and ended sites count again; end those once more"
        )
        out.line(f"the site refuses messages of other nodes that expire before {answer['messages_from']}")
        out.line(f"start it with {DMS} up; it then removes workloads that the backup does not know")

    session.show(answer, people)
    if any(one["state"] == "failed" for one in volumes):
        session.exit(EXIT_FAILED)


def _list(session: Session, location: RepositoryLocation) -> None:
    from workers.storage.backup.restic import Restic

    with tempfile.TemporaryDirectory() as folder:
        restic = Restic(location, Path(folder), locks=False)
        restic.identity()
        found = [one for one in reversed(restic.list_snapshots()) if one.is_site()]
    items = [{"id": one.id, "at": one.at.astimezone(UTC).isoformat(), "did": one.tags.site} for one in found]
    rows = [[one["id"][:8], minute(one["at"]), one["did"]] for one in items]
    session.show({"items": items}, lambda out: out.table(table(["id", "made", "site"], rows)))


def _left_out_lines(left_out: list[LeftOut]) -> list[str]:
    lines = ["not in the backup:"] if left_out else []
    for one in left_out:
        paths, more = ", ".join(one["paths"][:PATHS_SHOWN]), len(one["paths"]) - PATHS_SHOWN
        rest = f" and {more} more, which --json lists" if more > 0 else ""
        lines.append(f"  {one['what']}" + (f" ({paths}{rest})" if paths else ""))
    return lines


def site_open(session: Session) -> None:
    """Set up Django for the home. Refuse a home without a site, in which Django would create secrets."""
    if not session.home.path("secrets").is_dir():
        raise Refusal(
            "not_found", f"there is no site in {session.home.root}", status=404, hint="name it with --home"
        )
    os.environ["DMS_HOME"] = str(session.home.root)
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    import django

    django.setup()
