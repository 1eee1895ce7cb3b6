"""The log of an allocation as an HTTP response: complete, as a download, or followed."""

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
from deployments.logs.rules import frames
from deployments.logs.rules.query import LogQuery, parse_log_format, parse_log_query
from deployments.models import Allocation
from deployments.sharing.checks import AccessCheck, CheckedStream, find_allocation_refusal
from deployments.worker_interfaces import WORKER_INTERFACES

LOGS = "/dms/node/deployment/logs"
NEW = "/dms/node/deployment/new"
CONTENT_TYPE = "text/plain; charset=utf-8"
UNSTREAMED_MAX_BYTES = 1 << 20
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


def build_log_response(
    allocation: Allocation, identity: Identity, params: Mapping[str, str]
) -> HttpResponseBase:
    """Return the response for the parameters that `rules.query` reads. Raises Refusal."""
    query, options = parse_log_query(params, timezone.now()), parse_log_format(params)
    check = build_log_access_check(allocation.pk, query)
    if refusal := check(identity):
        raise refusal
    if WORKER_INTERFACES.logs is None:
        raise Refusal("logs_unavailable", "this process cannot read logs", status=503)
    stopped = threading.Event()
    if options.frames:
        notices: deque[bytes] = deque()
        read = WORKER_INTERFACES.logs.read(allocation.pk, query, stopped=stopped.is_set, tell=notices.append)
        chunks = frames.encode_log_frames(read, notices)
    else:
        chunks = WORKER_INTERFACES.logs.read(allocation.pk, query, stopped=stopped.is_set)
    if options.gzip:
        chunks = gzip_chunks(chunks)
    if query.follow:
        heartbeat = frames.pack_log_frame(frames.TEXT) if options.frames else b""
        response = _build_follow_response(chunks, stopped, check, identity, heartbeat)
    else:
        response = _build_complete_response(chunks, stopped, check, identity)
    if options.gzip:
        response.headers["Content-Type"] = "application/gzip"
    if options.frames:
        response.headers["Content-Type"] = frames.CONTENT_TYPE
    if options.as_file or options.gzip:
        name = format_log_file_name(allocation, query, ".log.gz" if options.gzip else ".log")
        response.headers["Content-Disposition"] = f'attachment; filename="{name}"'
    response.headers["X-Content-Type-Options"] = "nosniff"
    return response


def build_log_access_check(allocation_id: str, query: LogQuery) -> AccessCheck:
    """Return the check of the right to read the log of an allocation in this way."""

    def check(identity: Identity) -> Refusal | None:
        refusal = find_allocation_refusal(identity, allocation_id, LOGS)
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


def format_log_file_name(allocation: Allocation, query: LogQuery, suffix: str) -> str:
    """Return a safe file name for a downloaded log, without characters that could lead to another folder."""
    parts = [f"attempt-{query.attempt or allocation.attempt}"]
    if query.stream != "both":
        parts.append(query.stream)
    return format_safe_file_stem(allocation, *parts) + suffix


def format_safe_file_stem(allocation: Allocation, *parts: str) -> str:
    """Return the beginning of a safe file name for something that an allocation has left."""
    return _UNSAFE.sub("_", "-".join([allocation.deployment.name, str(allocation), *parts])).strip("._")[:150]


def gzip_chunks(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Compress the chunks with gzip."""
    packer = zlib.compressobj(wbits=GZIP_WINDOW)
    for chunk in chunks:
        if packed := packer.compress(chunk):
            yield packed
    yield packer.flush()


def _build_complete_response(
    chunks: Iterator[bytes], stopped: threading.Event, check: AccessCheck, identity: Identity
) -> HttpResponseBase:
    """Return a short log as one response, and a long one as a stream."""
    first: list[bytes] = []
    size = 0
    for chunk in chunks:
        first.append(chunk)
        size += len(chunk)
        if size > UNSTREAMED_MAX_BYTES:
            rest = chain(iter([b"".join(first)]), chunks)
            return CheckedStream(
                ThreadedChunkStream(rest, stopped, DOWNLOADS.acquire((identity.pk,))),
                check=check,
                content_type=CONTENT_TYPE,
            )
    return HttpResponse(b"".join(first), content_type=CONTENT_TYPE)


def _build_follow_response(
    chunks: Iterator[bytes],
    stopped: threading.Event,
    check: AccessCheck,
    identity: Identity,
    heartbeat: bytes,
) -> HttpResponseBase:
    followed = ThreadedChunkStream(chunks, stopped, FOLLOWERS.acquire((identity.pk,)), heartbeat)
    response = CheckedStream(followed, check=check, content_type=CONTENT_TYPE)
    response.headers["Cache-Control"] = "no-store"
    response.headers["X-Accel-Buffering"] = "no"
    return response


class ThreadedChunkStream:
    """The chunks of a followed log, read in a separate thread.

    When the client disconnects, Django closes the response and this object, and `stopped` ends the reading.
    """

    def __init__(
        self,
        chunks: Iterator[bytes],
        stopped: threading.Event,
        release: Release = lambda: None,
        heartbeat: bytes = b"",
    ) -> None:
        """`release` gives its place in a supply back. `heartbeat`, if given, is sent while no chunk comes."""
        self._heartbeat = heartbeat
        self._next_chunk: asyncio.Future[bytes | None] | None = None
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
        if self._next_chunk is None:
            loop = asyncio.get_running_loop()
            self._next_chunk = loop.run_in_executor(self._thread, next, self._chunks, None)
        await asyncio.wait([self._next_chunk], timeout=frames.HEARTBEAT_S if self._heartbeat else None)
        if not self._next_chunk.done():
            return self._heartbeat
        chunk, self._next_chunk = self._next_chunk.result(), None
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
        self._thread.submit(self._close_source)
        self._thread.shutdown(wait=False)
        self._release()

    def _close_source(self) -> None:
        close = getattr(self._chunks, "close", None)
        if close is not None:
            close()
        connections.close_all()
