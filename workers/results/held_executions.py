"""Ended containers and sandboxes that stay, because they have the only copy of results that could not be stored.

`Allocation.held_bytes` marks them. They count as kept containers, toward the node's offer and their owner's quota, and
stay until their deployment is deleted.
"""

import io
import json
import os
import tarfile
from collections.abc import Generator
from contextlib import closing
from dataclasses import replace
from pathlib import PurePosixPath

from deployments.allocations.selectors import load_last_disk_use
from deployments.allocations.services.kept_containers import (
    list_kept_containers,
    list_result_holders,
)
from deployments.formats.archives import (
    END,
    ArchiveFilter,
    InvalidArchiveError,
    make_root_renamer,
    open_chunk_stream,
)
from deployments.models import Allocation
from deployments.results.rules.descriptions import Omission, OmissionKind
from deployments.results.versions import record_results
from deployments.worker_interfaces import Terminal
from node.models import Node
from workers.browse.output_terminal import OutputTerminal
from workers.browse.tree import FileFacts
from workers.executors.base import Cause, ExecutorError, Runtime, Streams
from workers.secrets.paths import is_secret_path


def measure_held_execution(allocation: Allocation, executor: Runtime) -> int:
    """Return the size of an execution that stays. It is never 0, which would mean that it does not."""
    try:
        return max(executor.measure_disk_usage(allocation.execution_id), 1)
    except ExecutorError:
        return max(load_last_disk_use(allocation), allocation.resources.disk_bytes, 1)


def release_held_executions(node: Node) -> None:
    """Give up the executions that may not stay on the node any more, as after offboarding."""
    for row in list_result_holders().filter(node=node).exclude(pk__in=list_kept_containers().values("pk")):
        if version := row.results_versions.filter(is_final=True).first():
            left, gone = version.record, Omission("the machine no longer keeps what is missing")
            omissions = [
                omission for omission in left.omissions if omission.kind is not OmissionKind.RETAINED
            ]
            record_results(row, replace(left, omissions=(*omissions, gone)), version.digest)
        Allocation.objects.filter(pk=row.pk).update(held_bytes=0)


def open_execution_packer(
    executor: Streams, execution_id: str, path: str, top: str, withheld: tuple[str, ...]
) -> Terminal:
    """Pack a file or folder of an ended execution, which is called `top` in the archive. That needs no disk.

    The output is that of `workers.browse.program`.
    """
    output = _stream_packed_path(executor, execution_id, path, top, withheld)
    try:
        next(output)
    except InvalidArchiveError, StopIteration:
        raise ExecutorError(Cause.GONE, f"{path} cannot be read") from None
    return OutputTerminal(output, (InvalidArchiveError, ExecutorError))


def _stream_packed_path(
    executor: Streams, execution_id: str, path: str, top: str, withheld: tuple[str, ...]
) -> Generator[bytes]:
    """Yield nothing once the archive has begun, and then the facts and the archive."""
    place, chunks = executor.open_archive(execution_id, path)
    rename_root = make_root_renamer(os.fsencode(top))

    def rename(name: bytes) -> bytes:
        is_secret = is_secret_path(PurePosixPath(place, os.fsdecode(name.partition(b"/")[2])), withheld)
        return b"" if is_secret else rename_root(name)

    with closing(chunks), open_chunk_stream(chunks) as archive:
        entries = ArchiveFilter(rename).filter_entries(archive)
        if (first := next(entries, None)) is None:
            return
        yield b""
        with tarfile.open(fileobj=io.BytesIO(first), mode="r:") as tar:
            yield json.dumps(_describe_tar_entry(next(iter(tar)), top)).encode() + b"\n"
        yield first
        yield from entries
        archive.read()  # the executor says at the end what it could not read
    yield END


def _describe_tar_entry(info: tarfile.TarInfo, name: str) -> FileFacts:
    kind = "folder" if info.isdir() else "file"
    return {"name": name, "type": kind, "size": info.size, "mode": info.mode, "changed": int(info.mtime)}
