"""The WebSocket that follows an allocation's log. A thread reads the log, and the socket sends it in batches."""

import asyncio
import codecs
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from urllib.parse import parse_qs

from channels.db import database_sync_to_async
from channels.generic.websocket import AsyncJsonWebsocketConsumer
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from capabilities.rules.refusal import Refusal
from deployments.logs.responses import FOLLOWERS, build_log_access_check
from deployments.logs.rules.query import LogQuery, parse_log_query
from deployments.selectors import find_instance_key
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.sockets.access import AccessWatchMixin, authenticate_socket, build_access_recheck

logger = logging.getLogger(__name__)

TAIL_LINES = 2_000
QUEUE_CHUNKS = 32
BATCH_BYTES = 65_536
REFUSED_BUSY = 4429

_readers = ThreadPoolExecutor(NUMBERS.log_followers_max, thread_name_prefix="log-follower")


def parse_follow_query(params: dict[str, str]) -> LogQuery:
    """Return the query of a page: it follows the log, and begins with the last lines unless it names a time.

    Raises Refusal.
    """
    query = parse_log_query(params, timezone.now())
    tail = query.tail if query.tail is not None or query.since else TAIL_LINES
    return replace(query, follow=True, tail=tail)


class LogConsumer(AccessWatchMixin, AsyncJsonWebsocketConsumer):  # type: ignore[misc]
    """The socket that sends {"text"} as the log grows and {"end": true} at its end.

    `deployments.logs.rules.query` describes the parameters of the address.
    """

    async def connect(self) -> None:
        """Accept the socket if the person may read the log of the allocation."""
        self.stopped = threading.Event()
        self.sender: asyncio.Task[None] | None = None
        access = await database_sync_to_async(authenticate_socket)(self.scope)
        params = parse_qs(self.scope["query_string"].decode())
        self.allocation = await database_sync_to_async(find_instance_key)(
            self.scope["url_route"]["kwargs"]["allocation"]
        )
        try:
            self.query = parse_follow_query({name: values[0] for name, values in params.items()})
        except Refusal:
            access = None
        if (
            access is None
            or await (
                recheck := build_access_recheck(access, build_log_access_check(self.allocation, self.query))
            )()
        ):
            await self.close()
            return
        await self.accept()
        self.watch(access, recheck)
        try:
            release = await FOLLOWERS.aacquire((access.identity.pk,))
        except Refusal as refusal:
            await self.send_json({"end": True, "problem": refusal.detail_with_hint})
            await self.close(REFUSED_BUSY)
            return
        queue: asyncio.Queue[bytes | None] = asyncio.Queue(QUEUE_CHUNKS)
        loop = asyncio.get_running_loop()
        reading = _readers.submit(self._read, loop, queue)
        reading.add_done_callback(lambda _: release())
        self.sender = asyncio.create_task(self._follow(queue, asyncio.wrap_future(reading)))

    def stop(self) -> None:
        """Stop reading and sending."""
        self.stopped.set()
        if self.sender is not None:
            self.sender.cancel()

    async def _follow(self, queue: asyncio.Queue[bytes | None], reading: asyncio.Future[str]) -> None:
        """Send the output of the reading thread, and close the socket when the log ends."""
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        try:
            more = True
            while more:
                batch, more = await _collect_batch(queue)
                if text := decoder.decode(batch, final=not more):
                    await self.send_json({"text": text})
            problem = await reading
            await self.send_json({"end": True} | ({"problem": problem} if problem else {}))
            await self.close()
        finally:
            self.stopped.set()
            while not queue.empty():
                queue.get_nowait()

    def _read(self, loop: asyncio.AbstractEventLoop, queue: asyncio.Queue[bytes | None]) -> str:
        """Read the log to its end, in a thread; return the error, or an empty text."""
        problem = ""
        try:
            if WORKER_INTERFACES.logs is None:
                return "this process cannot read logs"
            chunks = WORKER_INTERFACES.logs.read(self.allocation, self.query, stopped=self.stopped.is_set)
            close_database_connection()
            for chunk in chunks:
                if self.stopped.is_set() or not self._put(loop, queue, chunk):
                    break
        except Exception as error:  # noqa: BLE001 - the page shows any failure of the executor
            logger.warning("log of %s: %s", self.allocation, error)
            problem = f"the log cannot be read: {error}"
        finally:
            self._put(loop, queue, None)
            close_database_connection()
        return problem

    def _put(
        self, loop: asyncio.AbstractEventLoop, queue: asyncio.Queue[bytes | None], chunk: bytes | None
    ) -> bool:
        """Pass a chunk to the socket, and wait while the browser is slow; return False once the socket has closed."""
        if self.stopped.is_set() or loop.is_closed():
            return False
        handed = asyncio.run_coroutine_threadsafe(queue.put(chunk), loop)
        while not self.stopped.is_set():
            try:
                handed.result(timeout=1.0)
            except TimeoutError:
                continue
            return True
        handed.cancel()
        return False

    async def disconnect(self, code: int) -> None:
        """Stop reading."""
        self.unwatch()
        self.stop()


async def _collect_batch(queue: asyncio.Queue[bytes | None]) -> tuple[bytes, bool]:
    """Return the chunks that arrive within the time of one batch, and whether more may follow."""
    parts: list[bytes] = []
    size = 0
    chunk = await queue.get()
    until = asyncio.get_running_loop().time() + NUMBERS.log_batch_s
    while chunk is not None:
        parts.append(chunk)
        size += len(chunk)
        left = until - asyncio.get_running_loop().time()
        if size >= BATCH_BYTES or left <= 0:
            return b"".join(parts), True
        try:
            chunk = await asyncio.wait_for(queue.get(), left)
        except TimeoutError:
            return b"".join(parts), True
    return b"".join(parts), False
