"""The logs and results of an array as one tar archive, in the folders that `./dms deployments array fetch` makes."""

import io
import tarfile
import tempfile
import threading
from collections.abc import Callable, Iterator
from datetime import datetime
from functools import partial
from itertools import batched
from typing import IO, Final

from django.conf import settings
from django.http import HttpResponseBase
from django.utils import timezone
from django.utils.http import content_disposition_header
from django.utils.text import slugify

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.arrays.pages.tasks import iter_task_csv_rows
from deployments.arrays.selectors import get_array
from deployments.ensemble.document import deserialize_ensemble
from deployments.exec.services import EXEC
from deployments.formats.archives import (
    BUFFER_BYTES,
    END,
    coalesce_chunks,
    round_up_to_blocks,
)
from deployments.logs.responses import DOWNLOADS, LOGS, ThreadedChunkStream
from deployments.logs.rules.query import LogQuery
from deployments.models import Allocation, Array
from deployments.results.completed_downloads import call_when_sent, record_fetched_versions
from deployments.rules.states import TaskState
from deployments.sharing.checks import CheckedStream, find_capability_refusal
from deployments.uploads.services import get_results_source
from deployments.worker_interfaces import WORKER_INTERFACES
from node.pages.rules.spreadsheets import write_csv

ENDED: Final = (TaskState.DONE, TaskState.FAILED)
BATCH: Final = 200


def build_array_archive_response(array: Array, identity: Identity) -> HttpResponseBase:
    """Return the table of all tasks, and the output of those that are done or have failed. Raise Refusal."""
    check = partial(_find_access_refusal, key=array.pk)
    if refusal := check(identity):
        raise refusal
    disconnected, sent_versions = threading.Event(), list[int]()
    chunks = ThreadedChunkStream(
        coalesce_chunks(_iter_archive_entries(array, disconnected.is_set, sent_versions)),
        disconnected,
        DOWNLOADS.acquire((identity.pk,)),
    )
    response = CheckedStream(chunks, check=check, content_type="application/x-tar")
    name = f"{slugify(array.name) or 'array'}.tar"
    response.headers["Content-Disposition"] = content_disposition_header(True, name) or ""
    response.headers["X-Content-Type-Options"] = "nosniff"
    return call_when_sent(response, partial(record_fetched_versions, sent_versions, identity))


def _find_access_refusal(identity: Identity, key: str) -> Refusal | None:
    """Return why the identity may not read the logs and the files of the tasks, or None."""
    for path in (LOGS, EXEC):
        try:
            get_array(identity, key, to=path)
        except Refusal as refusal:
            return refusal
        if capability_refusal := find_capability_refusal(identity, path):
            return capability_refusal
    return None


def _iter_archive_entries(
    array: Array, stopped: Callable[[], bool], sent_versions: list[int]
) -> Iterator[bytes]:
    yield from _iter_task_table_entry(array)
    ended = array.tasks.filter(state__in=ENDED).exclude(deployment=None).order_by("index")
    several = len(deserialize_ensemble(array.ensemble).allocations) > 1
    tries = list(ended.values_list("index", "deployment"))
    for batch in batched(tries, BATCH, strict=False):
        indices = {key: index for index, key in batch}
        rows = Allocation.objects.filter(deployment__in=indices, current=True).exclude(attempt=0)
        for row in sorted(
            rows.select_related("node", "deployment"), key=lambda row: indices[row.deployment_id]
        ):
            folder = f"{indices[row.deployment_id]}{f'/{row.name}' if several else ''}"
            for stream in ("stdout", "stderr"):
                yield from _iter_log_entry(row, stream, f"{folder}/{stream}.log", stopped)
            yield from _iter_result_entries(row, f"{folder}/results".encode(), sent_versions)
    yield END


def _iter_log_entry(
    allocation: Allocation, stream: str, name: str, stopped: Callable[[], bool]
) -> Iterator[bytes]:
    """Yield the entry of a log. Its header needs the size first, so a long log waits on the disk."""
    assert WORKER_INTERFACES.logs is not None
    with tempfile.SpooledTemporaryFile(BUFFER_BYTES, dir=str(settings.DMS_HOME.path("work"))) as spool:
        try:
            for chunk in WORKER_INTERFACES.logs.read(allocation.pk, LogQuery(stream=stream), stopped=stopped):
                spool.write(chunk)
        except Refusal as refusal:
            spool.write(f"dms: {refusal.detail}\n".encode())
        yield from _iter_file_entry(name, spool, allocation.ended_at or allocation.created_at)


def _iter_task_table_entry(array: Array) -> Iterator[bytes]:
    with (
        tempfile.TemporaryFile(dir=str(settings.DMS_HOME.path("work"))) as spool,
        io.TextIOWrapper(spool, encoding="utf-8", newline="") as text,
    ):
        write_csv(text, iter_task_csv_rows(array))
        text.flush()
        yield from _iter_file_entry("tasks.csv", spool, array.ended_at or timezone.now())


def _iter_file_entry(name: str, spool: IO[bytes], modified_at: datetime) -> Iterator[bytes]:
    """Yield the entry of a file that has just been written."""
    entry = tarfile.TarInfo(name)
    entry.size, entry.mtime = spool.tell(), int(modified_at.timestamp())
    yield entry.tobuf(tarfile.PAX_FORMAT)
    spool.seek(0)
    yield from iter(partial(spool.read, BUFFER_BYTES), b"")
    yield bytes(round_up_to_blocks(entry.size) - entry.size)


def _iter_result_entries(allocation: Allocation, folder: bytes, sent_versions: list[int]) -> Iterator[bytes]:
    if allocation.parsed_spec.results and (reader := get_results_source().open(allocation)):
        yield from reader.pack_entries(b"", folder)
        sent_versions.append(reader.version.pk)
