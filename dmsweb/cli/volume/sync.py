"""`volume create` and `volume sync`: bring a folder into a volume and back, without a container."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common import answers
from dmsweb.cli.common.patience import patiently
from dmsweb.cli.common.progress import Progress
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.common.simple import says
from dmsweb.cli.deployment.image import size
from dmsweb.cli.deployment.volume import named, volume
from dmsweb.cli.files.ignore import warn_of_private
from workers.storage.browse.tree import Fault

if TYPE_CHECKING:
    from dmsweb.cli.files.work import Work
    from workers.storage.transfer.sync import Sync

CREATE: Final = "/dms/node/volume/create"
FILES: Final = "/dms/node/volume/files"
on_machine = click.option(
    "--node",
    default="",
    metavar="MACHINE",
    help="A node or another site; default for a new volume: the host node.",
)


@verb("create", help="Create an empty volume. Deployments that mount it run on its machine.", group=volume)
@click.argument("name")
@on_machine
@says("/dms/node/volume/create", Name="name", Node="node")
def create(answer: answers.VolumeItem) -> str:
    return f"{answer['Name']} is on {answer['Node']}; {DMS} volume sync FOLDER {answer['Name']} fills it"


@dataclass(frozen=True, slots=True)
class Sides:
    """A folder of this computer, and `NAME[:/PATH]` of a volume."""

    folder: Path
    name: str
    path: str
    uploads: bool

    @classmethod
    def parse(cls, source: str, target: str) -> Sides:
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


@verb(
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
@on_machine
def sync(session: Session, source: str, target: str, delete: bool, chown: str, node: str) -> None:
    """Run one pass. Exit with 1 if something was left out, or changed while it was read."""
    sides, ids = Sides.parse(source, target), re.fullmatch(r"([0-9]{1,9})(?::([0-9]{1,9}))?", chown)
    if chown and not (ids and sides.uploads):
        raise click.UsageError("--chown takes numbers, such as 1000:100, and is for the way into a volume")
    owner = (int(ids[1]), int(ids[2] or ids[1])) if ids else None
    chosen = named(sides.name, None, Node=node)
    if sides.uploads:
        warn_of_private(session.output, sides.folder, f"the folder {source}", None)
        chosen = named(sides.name, existing_or_new(session, chosen)["ID"])
    sent: list[int] = []
    try:
        one_pass = partial(_pass, session, sides, chosen, sent.append, delete=delete, owner=owner)
        done = patiently(one_pass, lambda: sum(sent))
    except Fault as fault:
        raise Refusal(fault.code, str(fault)) from None
    except OSError as fault:
        raise Refusal(
            "sync_failed", f"{os.fsdecode(fault.filename or sides.folder)}: {fault.strerror}"
        ) from None
    tally = done.tally
    left_out = [f"{what} ({count})" for what, count in tally.left_out.items()]
    for text in left_out:
        session.output.log(f"left out: {text}")
    if tally.unsteady:
        session.output.log("some files changed while they were read; the same command brings them again")
    document = {"bytes": tally.total_bytes, "sent_bytes": tally.sent_bytes, "deleted": done.deleted}
    deleted = f", {done.deleted:,} deleted" if delete else ""
    said = f"{target} has the {size(tally.total_bytes)} of {source}; {size(tally.sent_bytes)} sent{deleted}"
    session.show(document | {"left_out": left_out}, said)
    session.exit(int(tally.unsteady or bool(left_out)))


def existing_or_new(session: Session, chosen: Mapping[str, object]) -> answers.VolumeItem:
    """Return the volume that these members choose, and create it if the person has none of its name.

    Only OWNER/NAME means a volume of somebody else: the caller is about to write to it.
    """
    own = {} if "/" in str(chosen["Name"]) else {"Owner": session.get("/me/")["did"]}
    try:
        return session.call("/dms/node/volume/info", {**chosen, **own})
    except Refusal as refusal:
        if refusal.status != 404 or not own:
            raise
    made = session.call(CREATE, chosen)
    session.output.log(f"created the volume {made['Name']} on {made['Node']}")
    return made


def _pass(
    session: Session,
    sides: Sides,
    chosen: Mapping[str, object],
    sent: Callable[[int], None],
    *,
    delete: bool,
    owner: tuple[int, int] | None,
) -> Sync:
    from dmsweb.cli.files.work import Work
    from workers.storage.transfer.end import End
    from workers.storage.transfer.sync import LocalEnd, Sync

    asked = {**chosen, "Files": "upload" if sides.uploads else "download", "Path": sides.path}
    with ExitStack() as stack:
        work = stack.enter_context(Work(session, session.call(FILES, asked)["Path"]))
        there = End(_Link(work), sides.name, lambda: None)
        there.greet()
        sides.folder.mkdir(parents=True, exist_ok=True)
        stack.callback(os.close, folder := os.open(sides.folder, os.O_RDONLY | os.O_DIRECTORY))
        here = LocalEnd(folder, sends=sides.uploads)
        source, target = (here, there) if sides.uploads else (there, here)
        progress = stack.enter_context(Progress(session.output, "syncing", source.ask(int, "total")[0]))

        def advanced(sent_bytes: int) -> None:
            sent(sent_bytes)
            progress.add(run.tally.read_bytes + run.tally.skipped_bytes - progress.done)

        run = Sync(source, target, advanced, delete=delete, owner=owner)
        run.run(last=True, flush=False)
        work.end_input()
        work.finish()
    return run


@dataclass(frozen=True, slots=True)
class _Link:
    """The work on the volume, as an end of a transfer uses it."""

    work: Work

    def read(self) -> tuple[str, bytes] | None:
        return ("stdout", data) if (data := self.work.read()) else None

    def write(self, data: bytes) -> None:
        self.work.write(data)

    def close_input(self) -> None:
        self.work.end_input()
