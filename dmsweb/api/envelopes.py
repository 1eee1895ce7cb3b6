"""A fast path for signed envelopes that skips sessions, cookies and Django's middleware.

With all of Django's layers, a signed request costs three times as much as checking and answering it. The views in
`dmsweb.api.actor` do the same through Django; both call `take`.
"""

from __future__ import annotations

import asyncio
import json
import logging
import re
import uuid

from django.db import close_old_connections

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from dmsweb.api import problems
from dmsweb.api.actor import take
from dmsweb.api.limits import Application, Receive, Scope, Send, body_of
from dmsweb.request_threads import in_request_thread
from node.logger.rules.context import REQUEST_ID, bind

logger = logging.getLogger(__name__)
PATH = re.compile("/api/v1/actor/(send|invoke|broadcast)")
# Each message that waits in the mailbox holds a thread. The others answer that the mailbox is full.
THREADS = NUMBERS.mailbox_depth + NUMBERS.mailbox_workers + 16


class Envelopes:
    """ASGI middleware that answers POST requests to the actor endpoints, and passes on all others."""

    def __init__(self, application: Application) -> None:
        self._application = application
        self._places = asyncio.Semaphore(THREADS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer an envelope, or pass the request on."""
        found = (
            PATH.fullmatch(scope["path"]) if scope["type"] == "http" and scope["method"] == "POST" else None
        )
        if found is None:
            await self._application(scope, receive, send)
            return
        body = await body_of(receive)
        if body is None:
            return
        given = dict(scope["headers"]).get(b"x-request-id", b"").decode("latin-1")
        request_id = given if REQUEST_ID.fullmatch(given) else uuid.uuid4().hex
        address = scope["client"][0] if scope.get("client") else ""
        async with self._places:
            status, answer, headers = await in_request_thread(_answer, found[1], body, address, request_id)
        headers += [(b"x-request-id", request_id.encode()), (b"content-length", b"%d" % len(answer))]
        headers += [(b"x-content-type-options", b"nosniff"), (b"cache-control", b"no-store")]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": answer})


def _answer(
    verb: str, body: bytes, address: str, request_id: str
) -> tuple[int, bytes, list[tuple[bytes, bytes]]]:
    try:
        with bind(request=request_id):
            try:
                status, answer = take(verb, body, address)
            except Exception as error:  # noqa: BLE001 - `of` logs unexpected errors
                refusal = problems.of(error)
            else:
                return status, answer, [(b"content-type", b"application/json")]
        return refusal.status, json.dumps(refusal.problem()).encode(), _headers(refusal)
    finally:
        close_old_connections()


def _headers(refusal: Refusal) -> list[tuple[bytes, bytes]]:
    headers = [(b"content-type", problems.CONTENT_TYPE.encode())]
    return [*headers, (b"retry-after", b"1")] if refusal.status == 429 else headers
