"""Reads responses of the engine that may never end, and ends them from this side."""

import json
import queue
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import cast

import requests
import urllib3

from workers.docker.rules.documents import EngineEvent

POLL_S = 0.2
HEADER_BYTES = 8
QUEUE_MAX = 512  # items that a thread has read and nobody has taken
CONNECTION_ERRORS = (requests.RequestException, urllib3.exceptions.HTTPError, OSError)


@dataclass(frozen=True, slots=True)
class _End:
    """The body has ended, or broke with `error`."""

    error: Exception | None = None


def stream_response_items[T](
    response: requests.Response, items: Iterable[T], stopped: Callable[[], bool], *, poll_s: float = POLL_S
) -> Iterator[T]:
    """Yield the `items` that a thread reads from the body, until it ends or `stopped()` is true; then close it."""
    for arrived in stream_response_batches(response, items, stopped, poll_s=poll_s):
        yield from arrived


def stream_response_batches[T](
    response: requests.Response, items: Iterable[T], stopped: Callable[[], bool], *, poll_s: float = POLL_S
) -> Iterator[list[T]]:
    """Yield the same as lists. Each has the items that have arrived since the last one was asked for."""

    def end() -> None:
        # Closing would wait for the read that it should end. Shutting the socket down ends the read at once.
        with suppress(OSError, ValueError, RuntimeError):
            response.raw.shutdown()

    try:
        yield from read_batches_in_thread(items, stopped, end, poll_s=poll_s)
    finally:
        response.close()


def read_batches_in_thread[T](
    items: Iterable[T], stopped: Callable[[], bool], end: Callable[[], None], *, poll_s: float = POLL_S
) -> Iterator[list[T]]:
    """Yield the `items` that a thread reads, until they end or `stopped()` is true. `end` then ends a read that waits.

    Items that have arrived together come together: a step for each line would make a long log slow.

    The caller's thread never blocks longer than `poll_s`. Only this thread calls `stopped`, so `stopped` may use what
    belongs to the thread, such as a database connection. A broken connection raises one of BROKEN.
    """
    inbox: queue.Queue[T | _End] = queue.Queue(maxsize=QUEUE_MAX)
    abandoned = threading.Event()

    def put(item: T | _End) -> bool:
        while not abandoned.is_set():
            try:
                inbox.put(item, timeout=POLL_S)
            except queue.Full:
                continue
            return True
        return False

    def pump() -> None:
        try:
            for item in items:
                if not put(item):
                    return
        except CONNECTION_ERRORS as error:
            put(_End(error))
        else:
            put(_End())

    thread = threading.Thread(target=pump, name="docker-stream", daemon=True)
    thread.start()
    next_poll = 0.0
    try:
        while True:
            if time.monotonic() >= next_poll:
                if stopped():
                    return
                next_poll = time.monotonic() + poll_s
            arrived = _drain_queue(inbox, poll_s)
            if batch := [item for item in arrived if not isinstance(item, _End)]:
                yield batch
            if arrived and isinstance(last := arrived[-1], _End):
                if last.error is not None:
                    raise last.error
                return
    finally:
        abandoned.set()
        end()
        thread.join()


def _drain_queue[T](inbox: queue.Queue[T | _End], timeout_s: float) -> list[T | _End]:
    """Return what waits in the inbox. If that is nothing, wait for one item, but not longer than `timeout_s`."""
    batch: list[T | _End] = []
    with suppress(queue.Empty):
        batch.append(inbox.get(timeout=timeout_s))
        while len(batch) < QUEUE_MAX:
            batch.append(inbox.get_nowait())
    return batch


def iter_json_lines(response: requests.Response) -> Iterator[EngineEvent]:
    """Yield the JSON objects of the body as they arrive, one for each line. An incomplete last line is dropped."""
    for line in response.iter_lines():
        if line.strip():
            try:
                document = json.loads(line)
            except ValueError:
                continue
            if isinstance(document, dict):
                yield cast("EngineEvent", document)


def iter_frames(chunks: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield each (stream, payload) pair of the engine's log framing, which `framed` describes."""
    for batch in iter_frame_batches(chunks):
        yield from batch


def iter_frame_batches(chunks: Iterable[bytes]) -> Iterator[list[tuple[int, bytes]]]:
    """Yield for each chunk the frames that it completes.

    A frame of the engine has 1 byte for the stream, 3 zero bytes, 4 bytes for the length, and the payload. `chunks` may
    be cut anywhere. If the body ends within a payload, the payload's first part is yielded.
    """
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        start = 0
        batch: list[tuple[int, bytes]] = []
        while len(buffer) - start >= HEADER_BYTES:
            body = start + HEADER_BYTES
            end = body + int.from_bytes(buffer[body - 4 : body], "big")
            if len(buffer) < end:
                break
            if end > body:
                batch.append((buffer[start], bytes(buffer[body:end])))
            start = end
        del buffer[:start]
        if batch:
            yield batch
    if len(buffer) > HEADER_BYTES:
        yield [(buffer[0], bytes(buffer[HEADER_BYTES:]))]
