"""`volume create` and `volume sync`: bring a folder into a volume and back, without a container."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final, TypedDict

import click

from capabilities.rules.legacy_text import is_not_a_folder_error
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.behavior_commands import call_and_print
from dmsweb.cli.common.progress import TransferProgress
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.deployment.image import format_mebibytes
from dmsweb.cli.deployment.volume import build_volume_selector, volume
from dmsweb.cli.files.ignore import warn_about_private_files
from dmsweb.client import answers
from dmsweb.client.retry import retry_while_unreachable
from workers.storage.browse.tree import FileOperationError, format_file_name

if TYPE_CHECKING:
    from dmsweb.cli.files.file_operation import RemoteFileOperation
    from workers.storage.transfer.endpoint import TransferEndpoint
    from workers.storage.transfer.exclusions import Exclusions
    from workers.storage.transfer.sync import SyncPass

CREATE: Final = "/dms/node/volume/create"
FILES: Final = "/dms/node/volume/files"
LINKS_SHOWN: Final = 10
volume_node_option = click.option(
    "--node",
    default="",
    metavar="MACHINE",
    help="A node or another site; default for a new volume: the host node.",
)


@cli_command(
    "create", help="Create an empty volume. Deployments that mount it run on its machine.", group=volume
)
@click.argument("name")
@volume_node_option
@call_and_print("/dms/node/volume/create", Name="name", Node="node")
def create(answer: answers.VolumeItem) -> str:
    return f"{answer['Name']} is on {answer['Node']}; {DMS} volume sync FOLDER {answer['Name']} fills it"


@dataclass(frozen=True, slots=True)
class SyncEndpoints:
    """A folder of this computer, and `NAME[:/PATH]` of a volume."""

    folder: Path
    name: str
    path: str
    uploads: bool

    @classmethod
    def parse(cls, source: str, target: str) -> SyncEndpoints:
        """Read the two words. The target is a volume unless it looks like a path, so that no guess deletes files."""
        uploads = not target.startswith((".", "/"))
        folder, (name, _, path) = (
            (source, target.partition(":")) if uploads else (target, source.partition(":"))
        )
        if name.startswith((".", "/")) or not name:
            raise click.UsageError("one side must be a volume: FOLDER NAME, or NAME ./FOLDER")
        if uploads and not Path(folder).is_dir():
            back = f"; the way back is {DMS} volume sync {source} ./{target}" if "/" not in source else ""
            raise click.UsageError(f"{folder} is no folder{back}")
        return cls(Path(folder).absolute(), name, path or "/", uploads)


class SyncOptions(TypedDict):
    """The arguments that a sync and its dry run share."""

    delete: bool
    owner: tuple[int, int] | None
    checksum: bool
    exclusions: Exclusions


@cli_command(
    "sync",
    help="Bring the files of a folder into a volume: FOLDER NAME, or back: NAME ./FOLDER. Only what differs travels, "
    "so the same command goes on after a break. NAME:/PATH is a folder in the volume. A missing volume is created.",
    group=volume,
)
@click.argument("source")
@click.argument("target")
@click.option("--delete", is_flag=True, help="Also delete the files that only the target has.")
@click.option(
    "--chown",
    default="",
    metavar="UID:GID",
    help="Owner of the files in the volume; default for new ones: that of the sync's top folder.",
)
@click.option(
    "--exclude",
    multiple=True,
    metavar="PATTERN",
    help="Neither copy nor delete such paths: '*.pyc' at any depth, /build at the top. May be repeated.",
)
@click.option("--no-ignore", is_flag=True, help="Disregard the folder's .dmsignore.")
@click.option("--checksum", is_flag=True, help="Also compare the content of files with equal size and time.")
@click.option("--dry-run", is_flag=True, help="List what would change, and change nothing.")
@volume_node_option
def sync(
    session: Session,
    source: str,
    target: str,
    delete: bool,
    chown: str,
    exclude: tuple[str, ...],
    no_ignore: bool,
    checksum: bool,
    dry_run: bool,
    node: str,
) -> None:
    """Run one pass. Exit with 1 if something was left out, or changed while it was read."""
    from dmsweb.cli.volume.selection import read_exclusions

    endpoints, ids = (
        SyncEndpoints.parse(source, target),
        re.fullmatch(r"([0-9]{1,9})(?::([0-9]{1,9}))?", chown),
    )
    if chown and not (ids and endpoints.uploads):
        raise click.UsageError("--chown takes numbers, such as 1000:100, and is for the way into a volume")
    owner = (int(ids[1]), int(ids[2] or ids[1])) if ids else None
    exclusions = read_exclusions(
        session.output,
        endpoints.folder,
        exclude,
        uploads=endpoints.uploads,
        delete=delete,
        no_ignore=no_ignore,
    )
    options = SyncOptions(delete=delete, owner=owner, checksum=checksum, exclusions=exclusions)
    selector = build_volume_selector(endpoints.name, None, Node=node)
    if endpoints.uploads and not no_ignore:
        warn_about_private_files(
            session.output, endpoints.folder, f"the folder {source}", exclusions.skipped, dockerignore=False
        )
    sent: list[int] = []
    try:
        if dry_run:
            _show_dry_run(session, endpoints, selector, options)
            return
        if endpoints.uploads:
            selector = build_volume_selector(endpoints.name, get_or_create_volume(session, selector)["ID"])
        done = retry_while_unreachable(
            partial(_run_sync_pass, session, endpoints, selector, sent.append, options), lambda: sum(sent)
        )
    except FileOperationError as error:
        raise Refusal(error.code, str(error)) from None
    except OSError as error:
        raise Refusal(
            "sync_failed", f"{os.fsdecode(error.filename or endpoints.folder)}: {error.strerror}"
        ) from None
    tally = done.stats
    left_out = _report_left_out(session, done)
    broken_links = _report_links(session, endpoints, done, exclusions)
    if tally.unsteady:
        session.output.log("some files changed while they were read; the same command brings them again")
    document = {"bytes": tally.total_bytes, "sent_bytes": tally.sent_bytes, "deleted": done.deleted}
    deleted = f", {done.deleted:,} deleted" if delete else ""
    message = (
        f"{target} has the {format_mebibytes(tally.total_bytes)} of {source}; "
        f"{format_mebibytes(tally.sent_bytes)} sent{deleted}"
    )
    session.show(document | {"left_out": left_out, "broken_links": broken_links}, message)
    session.exit(int(tally.unsteady or bool(left_out)))


def _report_left_out(session: Session, run: SyncPass) -> list[str]:
    left_out = [f"{what} ({count})" for what, count in run.stats.left_out.items()]
    for text in left_out:
        session.output.log(f"left out: {text}")
    return left_out


def _report_links(
    session: Session, endpoints: SyncEndpoints, run: SyncPass, exclusions: Exclusions
) -> list[str]:
    from dmsweb.cli.volume.selection import describe_broken_links

    links = list(describe_broken_links(endpoints.folder, run.links, exclusions.skipped))
    for text in links[:LINKS_SHOWN]:
        session.output.log(f"warning: the link {text}")
    if links[LINKS_SHOWN:]:
        session.output.log(f"warning: {len(links) - LINKS_SHOWN:,} more such links; --json lists all")
    if links and endpoints.uploads:
        session.output.log(
            "  hint: a link arrives without its target; sync a folder with both, or a copy by cp -rL"
        )
    return links


def find_volume(session: Session, selector: Mapping[str, object]) -> answers.VolumeItem | None:
    """Return the volume that these fields choose; None if the person has none of its name.

    Only OWNER/NAME means a volume of somebody else: the caller is about to write to it.
    """
    own = {} if "/" in str(selector["Name"]) else {"Owner": session.get("/me/")["did"]}
    try:
        return session.call("/dms/node/volume/info", {**selector, **own})
    except Refusal as refusal:
        if refusal.status != 404 or not own:
            raise
    return None


def get_or_create_volume(session: Session, selector: Mapping[str, object]) -> answers.VolumeItem:
    """Return the volume to write to, and create it if it is missing."""
    if existing := find_volume(session, selector):
        return existing
    created = session.call(CREATE, selector)
    session.output.log(f"created the volume {created['Name']} on {created['Node']}")
    return created


def _show_dry_run(
    session: Session, endpoints: SyncEndpoints, selector: Mapping[str, object], options: SyncOptions
) -> None:
    """List the changes. Both sides are only read, and an empty folder stands for a target that does not exist yet."""
    from dmsweb.cli.volume.selection import decode_path
    from workers.storage.transfer.dry_run import DryRun

    with ExitStack() as stack:
        open_folder = partial(_open_folder, stack, sends=True, exclusions=options["exclusions"])
        target = open_folder(Path(stack.enter_context(TemporaryDirectory())))
        if not endpoints.uploads:
            source = stack.enter_context(_open_volume(session, endpoints, selector, "download"))
            if endpoints.folder.exists():
                target = open_folder(endpoints.folder)
        else:
            source = open_folder(endpoints.folder)
            if existing := find_volume(session, selector):
                selector = build_volume_selector(endpoints.name, existing["ID"])
                try:
                    target = stack.enter_context(_open_volume(session, endpoints, selector, "download"))
                except FileOperationError as error:
                    # A file in the folder's place has the same code, and would stop the sync.
                    if error.code != "not_found" or is_not_a_folder_error(str(error)):
                        raise
            else:
                session.output.log(f"would create the volume {endpoints.name}")
        run = DryRun(source, target, lambda sent_bytes: None, **options)
        changes = [{"action": action, "path": decode_path(path)} for action, path in run.list_changes()]
    left_out = _report_left_out(session, run)
    # The links of a download can only be followed once they are here.
    broken_links = _report_links(session, endpoints, run, options["exclusions"]) if endpoints.uploads else []
    lines = [f"{change['action']} {format_file_name(change['path'])}" for change in changes]
    lines.append(f"dry run: {len(changes):,} to change, of which {run.deleted:,} to delete")
    session.show({"changes": changes, "left_out": left_out, "broken_links": broken_links}, "\n".join(lines))


@contextmanager
def _open_volume(
    session: Session, endpoints: SyncEndpoints, selector: Mapping[str, object], action: str
) -> Iterator[TransferEndpoint]:
    from dmsweb.cli.files.file_operation import RemoteFileOperation
    from workers.storage.transfer.endpoint import TransferEndpoint

    ticket = session.call(FILES, {**selector, "Files": action, "Path": endpoints.path})
    with RemoteFileOperation(session, ticket["Path"]) as work:
        end = TransferEndpoint(_OperationStream(work), endpoints.name, lambda: None)
        end.read_greeting()
        yield end
        work.end_input()
        work.finish()


def _open_folder(stack: ExitStack, folder: Path, *, sends: bool, exclusions: Exclusions) -> TransferEndpoint:
    from workers.storage.transfer.sync import LocalEndpoint

    stack.callback(os.close, handle := os.open(folder, os.O_RDONLY | os.O_DIRECTORY))
    return LocalEndpoint(handle, sends=sends, exclusions=exclusions)


def _run_sync_pass(
    session: Session,
    endpoints: SyncEndpoints,
    selector: Mapping[str, object],
    sent: Callable[[int], None],
    options: SyncOptions,
) -> SyncPass:
    from workers.storage.transfer.sync import SyncPass

    with ExitStack() as stack:
        remote = stack.enter_context(
            _open_volume(session, endpoints, selector, "upload" if endpoints.uploads else "download")
        )
        endpoints.folder.mkdir(parents=True, exist_ok=True)
        local = _open_folder(
            stack, endpoints.folder, sends=endpoints.uploads, exclusions=options["exclusions"]
        )
        source, target = (local, remote) if endpoints.uploads else (remote, local)
        progress = stack.enter_context(
            TransferProgress(session.output, "syncing", source.call(int, "total")[0])
        )

        def on_progress(sent_bytes: int) -> None:
            sent(sent_bytes)
            progress.add(run.stats.read_bytes + run.stats.skipped_bytes - progress.done)

        run = SyncPass(source, target, on_progress, **options)
        run.run(last=True, flush=False)
    return run


@dataclass(frozen=True, slots=True)
class _OperationStream:
    """The work on the volume, as an end of a transfer uses it."""

    work: RemoteFileOperation

    def read(self) -> tuple[str, bytes] | None:
        return ("stdout", data) if (data := self.work.read()) else None

    def write(self, data: bytes) -> None:
        self.work.write(data)

    def close_input(self) -> None:
        self.work.end_input()
