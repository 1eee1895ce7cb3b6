"""`backup` and `restore`: save a whole site as one file, and restore it. `backup` works while the site runs."""

from __future__ import annotations

import os
from pathlib import Path

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.backup.contents import LeftOut
from dmsweb.cli.common.output import Output
from dmsweb.cli.common.session import Session, verb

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
    os.environ["DMS_HOME"] = str(session.home.root)
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
    _require_site(session)
    import django

    django.setup()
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


@verb("restore", help="Put a site from FILE (- for standard input) into an empty home.", here=True)
@click.argument("file", metavar="FILE")
@click.option(
    "--force", is_flag=True, help="Restore even if the home has a site, which is moved to a folder beside it."
)
def restore(session: Session, file: str, force: bool) -> None:
    """Check the file, prepare the site, move it into place, and print the next steps."""
    from dmsweb.backup import restoring

    source = None if file == STREAM else Path(file).absolute()
    answer = restoring.restore(session.home, source, force=force, progress=session.output.log)

    def people(out: Output) -> None:
        out.line(f"restored {answer['did']} as of {answer['created_at']} into {session.home.root}")
        if answer["set_aside"]:
            out.line(f"the previous site is in {answer['set_aside']}")
        for line in _left_out_lines(answer["left_out"]):
            out.line(line)
        out.line(f"the site refuses messages of other nodes that expire before {answer['messages_from']}")
        out.line(f"start it with {DMS} up; it then removes workloads that the backup does not know")

    session.show(answer, people)


def _left_out_lines(left_out: list[LeftOut]) -> list[str]:
    lines = ["not in the backup:"] if left_out else []
    for one in left_out:
        paths, more = ", ".join(one["paths"][:PATHS_SHOWN]), len(one["paths"]) - PATHS_SHOWN
        rest = f" and {more} more, which --json lists" if more > 0 else ""
        lines.append(f"  {one['what']}" + (f" ({paths}{rest})" if paths else ""))
    return lines


def _require_site(session: Session) -> None:
    """Refuse a home without a site. Django would otherwise create secrets in it."""
    if not session.home.path("secrets").is_dir():
        raise Refusal(
            "not_found", f"there is no site in {session.home.root}", status=404, hint="name it with --home"
        )
