"""Ends a streamed response when its caller has left, or their right has ended."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, MutableMapping
from contextvars import Context
from dataclasses import dataclass
from typing import Any

from django.core.handlers.asgi import ASGIRequest
from django.http import HttpRequest, HttpResponseBase

from capabilities.connections import close_database_connection
from deployments.access.sharing.checks import AccessCheck, CheckedStream
from dmsweb.api.limits import Application, Receive, Scope, Send
from dmsweb.sockets.access import Entrance, entrance_of
from dmsweb.sockets.watch import Lapsed, look_at, watched

logger = logging.getLogger(__name__)
# The key under which the scope of a request has its `Right`, if the response is a stream.
RIGHT = "dmsweb.right"
Message = MutableMapping[str, Any]


@dataclass(frozen=True, slots=True)
class Right:
    """The caller of a stream, and the check that they must keep passing."""

    who: Entrance
    check: AccessCheck


class StreamRightMiddleware:
    """Django middleware that tells `Streams` whose right a `CheckedStream` needs."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        response = self.get_response(request)
        if isinstance(response, CheckedStream) and isinstance(request, ASGIRequest):
            request.scope[RIGHT] = Right(entrance_of(request), response.check)  # type: ignore[index]
            close_database_connection()
        return response


class Streams:
    """ASGI middleware that decides when Django hears `http.disconnect`, upon which Django closes the response.

    Django hears it only after the response has begun. Before that it would drop the response without closing it, while
    the view runs on. It also hears it when the right to a stream ends. The response then stays incomplete, so the
    server closes the connection.
    """

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on. `scope` must reach Django as the same object."""
        begun = asyncio.Event()
        more_body = True
        leaving: asyncio.Future[Message] | None = None

        async def received() -> Message:
            nonlocal more_body, leaving
            if more_body:
                message = await receive()
                more_body = message.get("more_body", False)
                return message
            leaving = asyncio.ensure_future(receive())
            try:
                await begun.wait()
                return await (_while_right(scope[RIGHT], leaving) if RIGHT in scope else leaving)
            finally:
                leaving.cancel()

        async def sent(message: Message) -> None:
            begun.set()
            if leaving is not None and leaving.done():
                await (
                    asyncio.Future()
                )  # Django cancels this at once, and reads nothing of a stream for nobody
            await send(message)

        await self._application(scope, received, sent)


async def _while_right(right: Right, leaving: Awaitable[Message]) -> Message:
    look = look_at(right.who, right.check)
    try:
        # Outside the request's context, the checks of all streams share a thread and its connection.
        async with watched(lambda: Context().run(asyncio.ensure_future, look()), [right.who.user]):
            return await leaving
    except Lapsed as why:
        logger.info("a stream to %s is broken off: %s", right.who.identity, why.detail)
        return {"type": "http.disconnect"}
