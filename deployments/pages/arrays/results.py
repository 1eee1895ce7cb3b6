"""The logs and results of an array as one tar archive, in the folders that `./dms array fetch` makes."""

from __future__ import annotations

import tarfile
import tempfile
import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from django.conf import settings
from django.http import HttpResponseBase
from django.utils.http import content_disposition_header
from django.utils.text import slugify

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.access.exec.services import EXEC
from deployments.access.logs.query import LogQuery
from deployments.access.sharing.checks import CheckedStream, capability_refused
from deployments.lifecycle.allocation.logs import DOWNLOADS, LOGS, Followed
from deployments.lifecycle.array.selectors import array_get
from deployments.models import Allocation, Array
from deployments.outside import OUTSIDE
from deployments.rules.states import TaskState
from deployments.spec.ensemble.document import ensemble_of
from deployments.spec.formats.archives import BUFFER_BYTES, END, Sieve, filled, gathered, stored
from deployments.storage.files.services import results_source

ENDED: Final = (TaskState.DONE, TaskState.FAILED)
BATCH: Final = 200


def archive_answer(array: Array, identity: Identity) -> HttpResponseBase:
    """Return the archive of the tasks that are done or have failed. Raise Refusal."""
    check = partial(_refused, key=array.pk)
    if refusal := check(identity):
        raise refusal
    left = threading.Event()
    chunks = Followed(gathered(_entries(array, left.is_set)), left, DOWNLOADS.acquire((identity.pk,)))
    response = CheckedStream(chunks, check=check, content_type="application/x-tar")
    name = f"{slugify(array.name) or 'array'}.tar"
    response.headers["Content-Disposition"] = content_disposition_header(True, name) or ""
    response.headers["X-Content-Type-Options"] = "nosniff"
    return response


def _refused(identity: Identity, key: str) -> Refusal | None:
    """Return why the identity may not read the logs and the files of the tasks, or None."""
    for path in (LOGS, EXEC):
        try:
            array_get(identity, key, to=path)
        except Refusal as refusal:
            return refusal
        if lacking := capability_refused(identity, path):
            return lacking
    return None


def _entries(array: Array, stopped: Callable[[], bool]) -> Iterator[bytes]:
    ended = array.tasks.filter(state__in=ENDED).exclude(deployment=None).order_by("index")
    several = len(ensemble_of(array.ensemble).allocations) > 1
    tries = list(ended.values_list("index", "deployment"))
    for start in range(0, len(tries), BATCH):
        indices = {key: index for index, key in tries[start : start + BATCH]}
        rows = Allocation.objects.filter(deployment__in=indices, current=True).exclude(attempt=0)
        for row in sorted(
            rows.select_related("node", "deployment"), key=lambda row: indices[row.deployment_id]
        ):
            folder = f"{indices[row.deployment_id]}{f'/{row.name}' if several else ''}"
            for stream in ("stdout", "stderr"):
                yield from _log(row, stream, f"{folder}/{stream}.log", stopped)
            yield from _results(row, f"{folder}/results".encode())
    yield END


def _log(allocation: Allocation, stream: str, name: str, stopped: Callable[[], bool]) -> Iterator[bytes]:
    """Yield the entry of a log. Its header needs the size first, so a long log waits on the disk."""
    assert OUTSIDE.logs is not None
    with tempfile.SpooledTemporaryFile(BUFFER_BYTES, dir=str(settings.DMS_HOME.path("work"))) as held:
        try:
            for chunk in OUTSIDE.logs.read(allocation.pk, LogQuery(stream=stream), stopped=stopped):
                held.write(chunk)
        except Refusal as refusal:
            held.write(f"dms: {refusal.detail}\n".encode())
        entry = tarfile.TarInfo(name)
        entry.size, entry.mtime = held.tell(), int((allocation.ended_at or allocation.created_at).timestamp())
        yield entry.tobuf(tarfile.PAX_FORMAT)
        held.seek(0)
        yield from iter(partial(held.read, BUFFER_BYTES), b"")
        yield bytes(filled(entry.size) - entry.size)


def _results(allocation: Allocation, folder: bytes) -> Iterator[bytes]:
    if allocation.declared.results and (path := results_source().path(allocation)):
        with stored(path) as archive:
            yield from Sieve(lambda name: folder + b"/" + name.removeprefix(b"./")).entries(archive)
