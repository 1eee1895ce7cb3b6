"""The log of an allocation as an HTTP response: complete, as a download, or followed."""

from __future__ import annotations

import asyncio
import re
import threading
import weakref
import zlib
from collections import deque
from collections.abc import AsyncIterator, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import chain

from django.db import connections
from django.http import HttpResponse, HttpResponseBase
from django.utils import timezone

from capabilities.limits.supplies import SharedSupply
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Release
from capabilities.services import authorize
from deployments.access.logs import frames
from deployments.access.logs.query import LogQuery, download, from_params
from deployments.access.sharing.checks import Check, CheckedStream, allocation_refused
from deployments.models import Allocation
from deployments.outside import OUTSIDE

LOGS = "/dms/node/deployment/logs"
NEW = "/dms/node/deployment/new"
CONTENT_TYPE = "text/plain; charset=utf-8"
AT_ONCE_BYTES = 1 << 20
GZIP_WINDOW = 31
_UNSAFE = re.compile(r"[^A-Za-z0-9._-]+")

FOLLOWERS = SharedSupply(
    "followed logs",
    "log_followers_max",
    "too_many_followers",
    "read the log without follow, or try again later",
)
DOWNLOADS = SharedSupply(
    "downloads", "downloads_at_once", "too_many_downloads", "try again when one has ended"
)


def answer(allocation: Allocation, identity: Identity, params: Mapping[str, str]) -> HttpResponseBase:
    """Return the response for the parameters that `rules.query` reads. Raises Refusal."""
    query, how = from_params(params, timezone.now()), download(params)
    check = log_check(allocation.pk, query)
    if refusal := check(identity):
        raise refusal
    if OUTSIDE.logs is None:
        raise Refusal("logs_unavailable", "this process cannot read logs", status=503)
    stopped = threading.Event()
    if how.frames:
        told: deque[bytes] = deque()
        read = OUTSIDE.logs.read(allocation.pk, query, stopped=stopped.is_set, tell=told.append)
        chunks = frames.framed(read, told)
    else:
        chunks = OUTSIDE.logs.read(allocation.pk, query, stopped=stopped.is_set)
    if how.gzip:
        chunks = gzipped(chunks)
    response = (_followed if query.follow else _whole)(chunks, stopped, check, identity)
    if how.gzip:
        response.headers["Content-Type"] = "application/gzip"
    if how.frames:
        response.headers["Content-Type"] = frames.CONTENT_TYPE
    if how.as_file or how.gzip:
        name = file_name(allocation, query, ".log.gz" if how.gzip else ".log")
        response.headers["Content-Disposition"] = f'attachment; filename="{name}"'
    response.headers["X-Content-Type-Options"] = "nosniff"
    return response


def log_check(allocation_id: str, query: LogQuery) -> Check:
    """Return the check of the right to read the log of an allocation in this way."""

    def check(identity: Identity) -> Refusal | None:
        refusal = allocation_refused(identity, allocation_id, LOGS)
        if refusal is not None or not query.exact:
            return refusal
        # A person who may deploy could have the secrets printed anyway; a token that may only read logs could not.
        own = Allocation.objects.filter(pk=allocation_id, owner=identity)
        if own.exists() and authorize(identity, NEW).allowed:
            return None
        return Refusal(
            "not_authorized",
            f"only its owner may read this log with its secrets, and needs the capability {NEW} for it",
            status=403,
            hint="read it without exact",
            capability=NEW,
        )

    return check


def file_name(allocation: Allocation, query: LogQuery, suffix: str) -> str:
    """Return a safe file name for a downloaded log, without characters that could lead to another folder."""
    parts = [f"attempt-{query.attempt or allocation.attempt}"]
    if query.stream != "both":
        parts.append(query.stream)
    return safe_name(allocation, *parts) + suffix


def safe_name(allocation: Allocation, *parts: str) -> str:
    """Return the beginning of a safe file name for something that an allocation has left."""
    return _UNSAFE.sub("_", "-".join([allocation.deployment.name, str(allocation), *parts])).strip("._")[:150]


def gzipped(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Compress the chunks with gzip."""
    packer = zlib.compressobj(wbits=GZIP_WINDOW)
    for chunk in chunks:
        if packed := packer.compress(chunk):
            yield packed
    yield packer.flush()


def _whole(
    chunks: Iterator[bytes], stopped: threading.Event, check: Check, identity: Identity
) -> HttpResponseBase:
    """Return a short log as one response, and a long one as a stream."""
    first: list[bytes] = []
    size = 0
    for chunk in chunks:
        first.append(chunk)
        size += len(chunk)
        if size > AT_ONCE_BYTES:
            rest = chain(iter([b"".join(first)]), chunks)
            return CheckedStream(
                Followed(rest, stopped, DOWNLOADS.acquire((identity.pk,))),
                check=check,
                content_type=CONTENT_TYPE,
            )
    return HttpResponse(b"".join(first), content_type=CONTENT_TYPE)


def _followed(
    chunks: Iterator[bytes], stopped: threading.Event, check: Check, identity: Identity
) -> HttpResponseBase:
    followed = Followed(chunks, stopped, FOLLOWERS.acquire((identity.pk,)))
    response = CheckedStream(followed, check=check, content_type=CONTENT_TYPE)
    response.headers["Cache-Control"] = "no-store"
    response.headers["X-Accel-Buffering"] = "no"
    return response


class Followed:
    """The chunks of a followed log, read in a separate thread.

    When the client disconnects, Django closes the response and this object, and `stopped` ends the reading.
    """

    def __init__(
        self, chunks: Iterator[bytes], stopped: threading.Event, release: Release = lambda: None
    ) -> None:
        """`release` gives its place in a supply back."""
        self._chunks = chunks
        # Nobody closes a response that an error has kept from being returned.
        self._release = weakref.finalize(self, release)
        self._stopped = stopped
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="log")

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        """Wait for the next chunk and return it."""
        if self._stopped.is_set():
            raise StopAsyncIteration
        loop = asyncio.get_running_loop()
        chunk = await loop.run_in_executor(self._thread, next, self._chunks, None)
        if chunk is None:
            self.close()
            raise StopAsyncIteration
        return chunk

    def close(self) -> None:
        """End the reading and give its place back. A second call does nothing."""
        if self._stopped.is_set():
            return
        self._stopped.set()
        # This runs in the reading thread, so a read that is in progress ends first.
        self._thread.submit(self._end)
        self._thread.shutdown(wait=False)
        self._release()

    def _end(self) -> None:
        close = getattr(self._chunks, "close", None)
        if close is not None:
            close()
        connections.close_all()
