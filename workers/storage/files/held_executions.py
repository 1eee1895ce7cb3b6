"""Ended containers and sandboxes that stay, because they have the only copy of results that could not be stored.

`Allocation.held_bytes` marks them. They count as kept containers, but nobody has asked for them, so their time and
their size are bounded.
"""

from __future__ import annotations

import io
import json
import os
import tarfile
import threading
from collections.abc import Generator
from contextlib import closing
from dataclasses import replace
from datetime import datetime
from itertools import chain
from pathlib import Path
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.rules.legacy_text import parse_retained_path
from deployments.lifecycle.allocation.services.kept_containers import (
    list_kept_containers,
    list_result_holders,
)
from deployments.models import Allocation
from deployments.spec.formats.archives import (
    END,
    ArchiveFilter,
    InvalidArchiveError,
    make_root_renamer,
    open_chunk_stream,
)
from deployments.storage.files.services import load_recorded_results, record_results
from node.models import Node
from workers.executors.base import Cause, ExecutorError, Runtime, Streams
from workers.storage.browse.kept import build_tar_entry_facts
from workers.storage.browse.tree import CHUNK_BYTES
from workers.streams.log.retention import RetainedOutput, select_outputs_to_remove

# Each execution counts as at least this large, which bounds their number.
SMALLEST_BYTES: Final = 1 << 30


def measure_held_execution(allocation: Allocation, executor: Runtime) -> int:
    """Return the bytes with which an execution counts while it stays."""
    try:
        return max(executor.measure_disk_usage(allocation.execution_id), SMALLEST_BYTES)
    except ExecutorError:
        return max(NUMBERS.results_max_bytes, SMALLEST_BYTES)


def expire_held_executions(node: Node, now: datetime) -> None:
    """Give up the executions that are too old or too large together. The newest of each owner may have any size.

    Also give up those that may not stay on the node any more, as after offboarding.
    """
    rows = {Path(row.pk): row for row in list_result_holders().filter(node=node).order_by("ended_at")}
    newest = {row.owner_id: row for row in rows.values()}
    kept = [
        RetainedOutput(
            key,
            (row.ended_at or now).timestamp(),
            0 if newest[row.owner_id] is row else row.held_bytes,
            row.owner_id,
        )
        for key, row in rows.items()
    ]
    limits = {"now": now.timestamp(), "most_s": NUMBERS.log_kept_s}
    expired = {
        rows[excess.path]
        for excess in select_outputs_to_remove(kept, **limits, max_bytes=NUMBERS.results_kept_max_bytes)
    }
    if rows:
        expired.update(
            list_result_holders().filter(node=node).exclude(pk__in=list_kept_containers().values("pk"))
        )
    for row in expired:
        left = load_recorded_results(row)
        omissions = [text for text in left.left_out if not parse_retained_path(text)]
        record_results(row, replace(left, left_out=(*omissions, "the node no longer keeps what is missing")))
        Allocation.objects.filter(pk=row.pk).update(held_bytes=0)


class ExecutionPacker:
    """Packs a file or folder of an ended execution, which is called `top` in the archive. It needs no disk.

    Implements `deployments.access.worker_interfaces.Terminal`, with the output of `workers.storage.browse.program`.
    """

    handle = ""

    def __init__(self, executor: Streams, execution_id: str, path: str, top: str) -> None:
        self._lock = threading.Lock()
        self._code = 0
        self._entries = _stream_entries(executor.open_archive(execution_id, path)[1], os.fsencode(top))
        try:
            first = next(self._entries)
        except (InvalidArchiveError, StopIteration):
            raise ExecutorError(Cause.GONE, f"{path} cannot be read") from None
        with tarfile.open(fileobj=io.BytesIO(first), mode="r:") as tar:
            facts = json.dumps(build_tar_entry_facts(next(iter(tar)), top))
        self._output = open_chunk_stream(chain([f"{facts}\n".encode(), first], self._entries, [END]))

    def read(self) -> tuple[str, bytes] | None:
        """Return the next piece of output, None after the last."""
        with self._lock:
            try:
                chunk = self._output.read(CHUNK_BYTES)
            except (InvalidArchiveError, ExecutorError) as error:
                self._code = 1
                return "stderr", f"{error}\n".encode(errors="replace")
        return ("stdout", chunk) if chunk else None

    def write(self, data: bytes) -> None:
        """Do nothing: there is no input."""

    def close_input(self) -> None:
        """Do nothing: there is no input."""

    def resize(self, rows: int, columns: int) -> None:
        """Do nothing: there is no terminal."""

    def signal(self, name: str) -> None:
        """End the work, whatever the signal."""
        self._code = 1
        self.close()

    def wait(self) -> int:
        """Return the exit code."""
        return self._code

    def close(self) -> None:
        """Stop reading."""
        with self._lock:
            self._output = open_chunk_stream(())
            self._entries.close()


def _stream_entries(chunks: Generator[bytes], top: bytes) -> Generator[bytes, None, None]:
    with closing(chunks), open_chunk_stream(chunks) as archive:
        yield from ArchiveFilter(make_root_renamer(top)).filter_entries(archive)
        archive.read()  # the executor says at the end what it could not read
