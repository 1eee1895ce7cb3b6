"""Ends a streamed response when its caller has left, or their right has ended."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, MutableMapping
from contextvars import Context
from dataclasses import dataclass
from typing import Any

from django.core.handlers.asgi import ASGIRequest
from django.http import HttpRequest, HttpResponseBase

from capabilities.connections import close_database_connection
from deployments.sharing.checks import AccessCheck, CheckedStream
from dmsweb.api.limits import Application, Receive, Scope, Send
from dmsweb.sockets.access import (
    AccessEndedError,
    UserAccess,
    build_access_recheck,
    cancel_when_access_ends,
    get_request_access,
)

logger = logging.getLogger(__name__)
# The key under which the scope of a request has its `StreamAccess`, if the response is a stream.
RIGHT = "dmsweb.right"
Message = MutableMapping[str, Any]


@dataclass(frozen=True, slots=True)
class StreamAccess:
    """The caller of a stream, and the check that they must keep passing."""

    who: UserAccess
    check: AccessCheck


class StreamRightMiddleware:
    """Django middleware that tells `StreamDisconnectMiddleware` whose right a `CheckedStream` needs."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        self.get_response = get_response

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        response = self.get_response(request)
        if isinstance(response, CheckedStream) and isinstance(request, ASGIRequest):
            request.scope[RIGHT] = StreamAccess(get_request_access(request), response.check)  # type: ignore[index]
            close_database_connection()
        return response


class StreamDisconnectMiddleware:
    """ASGI middleware that decides when Django hears `http.disconnect`, upon which Django closes the response.

    Django hears it only after the response has begun. Before that it would drop the response without closing it, while
    the view runs on. It also hears it when the right to a stream ends. The response then stays incomplete, so the
    server closes the connection.
    """

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on. `scope` must reach Django as the same object."""
        started = asyncio.Event()
        more_body = True
        leaving: asyncio.Future[Message] | None = None

        async def receive_deferred() -> Message:
            nonlocal more_body, leaving
            if more_body:
                message = await receive()
                more_body = message.get("more_body", False)
                return message
            leaving = asyncio.ensure_future(receive())
            try:
                await started.wait()
                return await (_wait_while_authorized(scope[RIGHT], leaving) if RIGHT in scope else leaving)
            finally:
                leaving.cancel()

        async def send_tracked(message: Message) -> None:
            started.set()
            if leaving is not None and leaving.done():
                await (
                    asyncio.Future()
                )  # Django cancels this at once, and reads nothing of a stream for nobody
            await send(message)

        await self._application(scope, receive_deferred, send_tracked)


async def _wait_while_authorized(access: StreamAccess, leaving: Awaitable[Message]) -> Message:
    recheck = build_access_recheck(access.who, access.check)
    try:
        # Outside the request's context, the checks of all streams share a thread and its connection.
        async with cancel_when_access_ends(
            lambda: Context().run(asyncio.ensure_future, recheck()), [access.who.user]
        ):
            return await leaving
    except AccessEndedError as error:
        logger.info("a stream to %s is broken off: %s", access.who.identity, error.detail)
        return {"type": "http.disconnect"}
