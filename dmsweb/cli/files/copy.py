"""`cp`: copies files from or to an allocation, as `docker cp` does with a container."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import cast

import click

from capabilities.rules.refusal import Refusal
from deployments.spec.formats.archives import InvalidArchiveError, coalesce_chunks, sanitize_archive
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.files.ignore import warn_of_private
from dmsweb.cli.files.results import FROM_WORKLOAD, machine
from workers.storage.browse.packer import get_archive_name, pack_tree_path
from workers.storage.browse.tree import CHUNK_BYTES, FileOperationError
from workers.storage.browse.unpacker import unpack_into_tree

STREAM = "-"
MESSAGE_BYTES = 1 << 19


@verb(
    "cp",
    help="Copy files from or to an allocation: [OWNER/]NAME[/ALLOCATION]:/path on one side, a path of this "
    "machine on the other. `-` is a tar archive on stdin or stdout. DIR/. copies what is in DIR.",
)
@click.argument("source")
@click.argument("target")
def copy(session: Session, source: str, target: str) -> None:
    """Choose the direction, and run the copy. Exit with 1 if something was left out."""
    there, here = _remote(source), _remote(target)
    if (there is None) == (here is None):
        detail = "one side must be NAME:/path, and the other a path of this machine"
        raise Refusal(
            "invalid_request", detail, hint="a path of this machine with a colon begins with ./ or /"
        )
    try:
        code = _download(session, *there, target) if there else _upload(session, source, *cast(Side, here))
    except (FileOperationError, InvalidArchiveError, OSError) as fault:
        code_of = fault.code if isinstance(fault, FileOperationError) else "copy_failed"
        raise Refusal(code_of, str(fault)) from None
    session.exit(code)


Side = tuple[str, str]


def _remote(text: str) -> Side | None:
    """Return the two parts of NAME:/path; None for a path of this machine. The site reads the slashes in NAME."""
    name, colon, path = text.partition(":")
    if not colon or not name or text.startswith((".", "/")):
        return None
    return name, path or "/"


def _download(session: Session, deployment: str, path: str, target: str) -> int:
    from dmsweb.cli.files.work import Work

    if target == STREAM and sys.stdout.isatty():
        raise Refusal("invalid_request", "an archive does not belong on a terminal", hint="add `| tar t`")
    left_out: list[str] = []
    with Work.in_allocation(session, deployment, "pack", path) as work:
        work.end_input()
        facts = work.facts()
        try:
            with _progress(session, facts["size"] if facts["type"] == "file" else None) as seen:
                if target == STREAM:
                    for chunk in sanitize_archive(iter(work.read, b"")):
                        seen(len(chunk))
                        sys.stdout.buffer.write(chunk)
                    sys.stdout.buffer.flush()
                    return work.finish()
                only = "" if get_archive_name(path) == "." else get_archive_name(path)
                told = unpack_into_tree(
                    machine(),
                    _absolute(target),
                    work.file(),
                    FROM_WORKLOAD,
                    left_out.append,
                    only=only,
                    on_progress=seen,
                )
        except (FileOperationError, InvalidArchiveError):
            if work.ended:  # the other side says why the archive ends early
                work.finish()
            raise
        code = work.finish()
    return _tell(session, told, target, left_out) or code


def _upload(session: Session, source: str, deployment: str, path: str) -> int:
    from dmsweb.cli.files.work import Work

    left_out: list[str] = []
    size = None
    if source == STREAM:
        chunks = iter(lambda: sys.stdin.buffer.read(CHUNK_BYTES), b"")
    else:
        facts, chunks = pack_tree_path(machine(), _absolute(source), left_out.append)
        size = facts["size"] if facts["type"] == "file" else None
        warn_of_private(session.output, Path(source), f"the folder {source}", None)
    with Work.in_allocation(session, deployment, "unpack", path) as work:
        with _progress(session, size) as seen:
            try:
                for chunk in coalesce_chunks(chunks, MESSAGE_BYTES):
                    work.write(chunk)
                    seen(len(chunk))
            except FileOperationError:
                # The other side removes its half of the file.
                work.end_input()
                work.finish()
                raise
            work.end_input()
            told = work.facts()
        code = work.finish()
    return _tell(session, told, f"{deployment}:{path}", left_out) or code


def _absolute(path: str) -> str:
    """Return an absolute path that keeps its end, because `/` and `/.` have a meaning there."""
    return path if path.startswith("/") else f"{Path.cwd()}/{path}"


@contextmanager
def _progress(session: Session, size: int | None) -> Iterator[Callable[[int], None]]:
    """Show on a terminal how much has been copied. `size` is None if it is unknown."""
    if session.json or not sys.stderr.isatty():
        yield lambda count: None
        return
    from rich.console import Console
    from rich.progress import DownloadColumn, Progress, TimeElapsedColumn, TransferSpeedColumn

    columns = (DownloadColumn(binary_units=True), TransferSpeedColumn(), TimeElapsedColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as shown:
        task = shown.add_task("", total=size)
        yield lambda count: shown.update(task, advance=count)


def _tell(session: Session, told: dict[str, int], target: str, left_out: list[str]) -> int:
    """Say what was copied, and return 1 if that was not all."""
    for text in left_out:
        session.output.log(f"left out: {text}")
    if session.json:
        session.output.json(told)
    else:
        files = f"{told['files']} file{'' if told['files'] == 1 else 's'}"
        session.output.log(f"copied {files} ({told['bytes'] / (1 << 20):,.1f} MiB) to {target}")
    return int(bool(left_out))
