"""The WebSocket over which another site downloads chunks or results. `workers.streams.site_download` is its client.

The client sends one message, `{"Parts": [digest, ..]}`; the list is empty for results. Each binary message of the site
has some chunks, each after its length, or none while a rate limit holds them back. The last message is
`{"done": true}` or `{"error": problem}`. Then the client closes the socket: if the site did, the last bytes could be
lost.
"""

import asyncio
import json
import logging
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final

from channels.db import database_sync_to_async
from channels.generic.websocket import AsyncWebsocketConsumer
from django.db import DatabaseError
from pydantic import ValidationError

from capabilities.rules.refusal import Refusal
from deployments.formats.bundle import encode_chunk_frames
from deployments.logs.responses import DOWNLOADS
from deployments.uploads.messages import PartNames
from deployments.uploads.site_downloads import (
    find_download_rate_limit,
    find_download_refusal,
    parse_download_ticket,
    stream_download,
)
from dmsweb.request_threads import run_in_request_thread
from dmsweb.sockets.access import (
    PeerSiteAccess,
    build_access_recheck,
    cancel_when_access_ends,
    read_ticket_header,
)
from workers.streams.site_download import MESSAGE_BYTES

logger = logging.getLogger(__name__)
# Nobody announces the withdrawal of a dataset, and a fast link carries all of it within the usual interval.
RECHECK_S: Final = 1.0
KEEPALIVE_S: Final = 10.0
FAILED: Final = 1011


class SiteDownloadConsumer(AsyncWebsocketConsumer):  # type: ignore[misc]
    """The socket of one download. The ticket is its authentication."""

    async def connect(self) -> None:
        """Accept a site that has a ticket and a free slot. Without a slot, it falls back to signed messages."""
        self._sending: asyncio.Task[None] | None = None
        self._slot = ExitStack()
        try:
            ticket = read_ticket_header(self.scope)
            self._site, self._download = await database_sync_to_async(parse_download_ticket)(ticket)
            self._recheck = build_access_recheck(
                PeerSiteAccess(self._site), partial(find_download_refusal, download=self._download)
            )
            self._slot.enter_context(await DOWNLOADS.ahold_slot((self._site.pk,)))
        except Refusal:
            await self.close()
        else:
            await self.accept()

    async def receive(self, text_data: str | None = None, bytes_data: bytes | None = None) -> None:
        """Begin to answer the request. A socket has only one."""
        if self._sending is None:
            self._sending = asyncio.create_task(self._answer(text_data or ""))

    async def disconnect(self, code: int) -> None:
        """Stop reading, and free the slot."""
        if self._sending is not None:
            self._sending.cancel()
        self._slot.close()

    async def _answer(self, request: str) -> None:
        try:
            try:
                await self._send_content(_parse_chunk_names(request))
            except Refusal as refusal:
                await self.send(text_data=json.dumps({"error": refusal.to_problem()}))
            else:
                await self.send(text_data=json.dumps({"done": True}))
        except (OSError, DatabaseError) as error:  # mostly a client that has gone
            logger.info("a download of %s ends early: %r", self._site, error)
            with suppress(OSError, RuntimeError):
                await self.close(FAILED)

    async def _send_content(self, chunks: list[str]) -> None:
        if refusal := await self._recheck():
            raise refusal
        content = stream_download(self._site, self._download, chunks)
        rate_limit = await database_sync_to_async(find_download_rate_limit)(self._site, self._download)
        async with cancel_when_access_ends(self._recheck, (), RECHECK_S):
            while message := await run_in_request_thread(_read_message, content):
                if rate_limit and not rate_limit.is_inactive():
                    await self._pause(await database_sync_to_async(rate_limit.reserve)(len(message)))
                await self.send(bytes_data=message)  # this waits while the client is behind

    async def _pause(self, seconds: float) -> None:
        """Wait, and show the client meanwhile that the stream is alive."""
        keepalives, rest_s = divmod(seconds, KEEPALIVE_S)
        for _ in range(int(keepalives)):
            await asyncio.sleep(KEEPALIVE_S)
            await self.send(bytes_data=b"")
        await asyncio.sleep(rest_s)


def _parse_chunk_names(request: str) -> list[str]:
    try:
        return PartNames.model_validate_json(request).chunks
    except ValidationError:
        raise Refusal("invalid_request", 'the first message must be {"Parts": [DIGEST, ..]}') from None


def _read_message(content: Iterator[bytes]) -> bytes:
    """Return the next chunks as one message, which is empty at the end."""
    chunks, size = [], 0
    for chunk in content:
        chunks.append(chunk)
        size += len(chunk)
        if size >= MESSAGE_BYTES:
            break
    return encode_chunk_frames(chunks)
