"""Looks at, reads and packs stored results, as `workers.browse.program` does with the files of a container."""

import json
import os
import posixpath
from collections.abc import Generator, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.formats.archives import coalesce_chunks
from deployments.formats.entries import FILE, FOLDER, LINK, NS, BundleEntry, parse_mtime_ns
from deployments.machines.selectors import is_machine_offline
from deployments.models import Allocation
from deployments.results.reader import JobFolderReader, ResultsReader
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.worker_interfaces import ExecCommand, Terminal
from node.pages.rules.formats import format_time_span
from node.pages.rules.local_time import format_local_time
from workers.browse.output_terminal import OutputTerminal
from workers.browse.packer import get_archive_name
from workers.browse.tree import FileFacts, FileOperationError
from workers.results.finding import find_newest_version
from workers.results.store import open_version


def open_results_terminal(
    reader: ResultsReader, command: ExecCommand, *, notice: str = "", missing: Sequence[str] = ()
) -> Terminal:
    """Do the work of a command. The facts get the `notice`, and packing a folder fails with what is `missing`."""
    return OutputTerminal(
        _stream_output(reader, command, notice, missing), (FileOperationError, Refusal, OSError)
    )


def _stream_output(
    reader: ResultsReader, command: ExecCommand, notice: str, missing: Sequence[str]
) -> Generator[bytes]:
    try:
        facts, content = _run_action(reader, command.files, command.argv)
    except (FileOperationError, Refusal) as error:
        problem = {"code": error.code, "detail": "; ".join(filter(None, (str(error), notice)))}
        yield json.dumps({"error": problem}).encode() + b"\n"
        return
    yield json.dumps({**facts, "notice": notice} if notice else facts).encode() + b"\n"
    yield from content
    if missing and command.files == "pack" and facts["type"] == FOLDER:
        raise FileOperationError("incomplete", "\n".join(missing))


def _run_action(
    reader: ResultsReader, action: str, words: Sequence[str]
) -> tuple[FileFacts, Iterable[bytes]]:
    """Return the facts and the content that an action gives. Raise FileOperationError."""
    if action not in ("look", "read", "pack"):
        raise FileOperationError("ended", "the service has ended, so its files can only be read")
    path, numbers = words[0], [int(word) for word in words[1:]]
    try:
        reader = _choose_reader(reader, action, path)
        name = reader.resolve(path)
    except Refusal as refusal:
        if refusal.code != "no_results":
            raise
        raise FileOperationError("not_found", f"{path} is not among the results") from None
    entry = reader.entries[name]
    describe = partial(_describe_entry, default_time=str(int(reader.version.taken_at.timestamp())))
    facts = describe(entry)
    if action == "pack":
        top = get_archive_name(path) if name else "."
        return facts | {"name": top}, coalesce_chunks(reader.pack(name, os.fsencode(top)))
    first, limit = numbers
    if action == "read":
        if entry.type != FILE:
            raise FileOperationError("not_a_file", f"{path} is no file")
        size = min(max(0, entry.size - first), limit or entry.size)
        return facts | {"bytes": size}, reader.read_file(entry, first, size)
    if entry.type == FOLDER:
        inner = (child for key, child in reader.entries.items() if key and posixpath.dirname(key) == name)
        children = sorted(
            map(describe, inner),
            key=lambda child: (child["type"] != FOLDER, child["name"].casefold(), child["name"]),
        )
        facts |= {"total": len(children), "entries": children[first : first + limit]}
    return facts, ()


def _choose_reader(results: ResultsReader, action: str, path: str) -> ResultsReader:
    """Return the reader that also has the job's upload, unless the results are all that is asked for."""
    with suppress(Refusal):
        name = results.resolve(path)
        # "Download results" packs the places themselves.
        is_all = action == "pack" and f"/{os.fsdecode(name)}" in results.version.places
        if is_all or results.entries[name].type == FILE:
            return results
    return JobFolderReader(results)


def _describe_entry(entry: BundleEntry, default_time: str) -> FileFacts:
    """Return the facts of an entry. The folders of a copy, and links that lead out, are stored without a time."""
    facts: FileFacts = {
        "name": os.fsdecode(posixpath.basename(entry.path)) or ".",
        "type": entry.type,
        "size": entry.size,
        "mode": 0o777 if entry.type == LINK else entry.mode or 0o755,
        "changed": parse_mtime_ns(entry.modified or default_time) // NS,
    }
    return facts | {"to": os.fsdecode(entry.to)} if entry.type == LINK else facts


@dataclass(frozen=True, slots=True)
class SavedResults:
    """Implements `deployments.worker_interfaces.OfflineResults`."""

    cause: str
    reader: ResultsReader

    def describe(self) -> str:
        """Return why these are not the job's current files, and how old they are."""
        now, taken_at = timezone.now(), self.reader.version.taken_at
        age = format_time_span((now - taken_at).total_seconds())
        return (
            f"{self.cause}, so this is the site's copy of the results from "
            f"{format_local_time(taken_at, now)}, {age} ago"
        )

    def open(self, command: ExecCommand) -> Terminal:
        """Look at, read or pack a path. The facts in the output have the `notice` about the age."""
        return open_results_terminal(self.reader, command, notice=self.describe())


def find_offline_results(allocation: Allocation, *, is_unreachable: bool = False) -> SavedResults | None:
    """Return the newest results here of a job whose machine is off, unless they are its final ones.

    `is_unreachable`: the caller cannot reach the job's files, although its machine may not count as offline.
    """
    if not (allocation.parsed_spec.results and (is_unreachable or is_machine_offline(allocation))):
        return None
    if (version := find_newest_version(allocation)) is None:
        return None
    if (
        allocation.status in ALLOCATION_TERMINAL
        and version.is_final
        and version.attempt == allocation.attempt
    ):
        return None
    return SavedResults(_describe_cause(allocation), open_version(version))


def _describe_cause(allocation: Allocation) -> str:
    if allocation.status == Allocation.Status.RUNNING or is_machine_offline(allocation):
        return f"{allocation.node.name} is unreachable"
    return "The job does not run at the moment"
