"""Django's handler of HTTP requests, in a form that takes less time for each request.

* Django hands a request from the event loop to a thread for the middleware, back to the loop, and to the thread again
  for the view, because either may be asynchronous. Here none is, so one change of threads is enough.
* Django starts a thread for each request, which then connects to the database. Here threads are used again, with their
  connections.

It also checks the caller's right for as long as a response streams.
"""

from __future__ import annotations

import asyncio
import logging
import os
from contextlib import ExitStack
from typing import IO, Any
from weakref import WeakKeyDictionary

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.core.handlers.asgi import ASGIHandler
from django.http import HttpRequest, HttpResponseBase

from capabilities.connections import disconnect
from deployments.sharing.checks import CheckedStream
from dmsweb.request_threads import request_thread
from dmsweb.sockets.access import Entrance, entrance_of
from dmsweb.sockets.watch import Lapsed, look_at, watched

logger = logging.getLogger(__name__)


class Handler(ASGIHandler):
    """Runs the middleware and the view of a request in one thread."""

    def __init__(self) -> None:
        super().__init__()
        self._callers: WeakKeyDictionary[HttpResponseBase, Entrance] = WeakKeyDictionary()

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Answer a request, in a thread that no other request uses meanwhile."""
        with request_thread() as thread:
            async with ThreadSensitiveContext(executor=thread):
                await self.handle(scope, receive, send)

    def create_request(self, scope: Any, body_file: IO[bytes]) -> Any:
        """Give a chunked body its length. Django has stored all of it, but its parsers read none without a length."""
        if any(name == b"transfer-encoding" for name, _ in scope["headers"]):
            length = body_file.seek(0, os.SEEK_END)
            body_file.seek(0)
            scope = {**scope, "headers": [*scope["headers"], (b"content-length", b"%d" % length)]}
        return super().create_request(scope, body_file)

    def load_middleware(self, is_async: bool = False) -> None:
        """Load the middleware for synchronous calls."""
        super().load_middleware(is_async=False)

    async def get_response_async(self, request: HttpRequest) -> HttpResponseBase:
        """Return the response to a request."""
        streams = ExitStack()
        try:
            return await sync_to_async(self._response, thread_sensitive=True)(request, streams)
        except asyncio.CancelledError:
            # The client has left, and Django closes only a response that it got. This runs after the view.
            await sync_to_async(streams.close, thread_sensitive=True)()
            raise

    def _response(self, request: HttpRequest, streams: ExitStack) -> HttpResponseBase:
        response = self.get_response(request)
        if isinstance(response, CheckedStream):
            streams.callback(response.close)
            self._callers[response] = entrance_of(request)
            disconnect()
        return response

    async def send_response(self, response: HttpResponseBase, send: Any) -> None:
        """Send a response. A stream whose right ends stays incomplete, so the server closes its connection."""
        if not isinstance(response, CheckedStream):
            await super().send_response(response, send)
            return
        who = self._callers.pop(response)
        try:
            async with watched(look_at(who, response.check), [who.user]):
                await super().send_response(response, send)
        except Lapsed as why:
            logger.info("a stream to %s is broken off: %s", who.identity, why.detail)
