"""Limits on the size and duration of request bodies, because Django's ASGI handler stores a whole body first."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any, TypeVar

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
# Django, uvicorn and Channels each have their own types for an ASGI application.
Application = Callable[[Any, Any, Any], Awaitable[None]]
Read = TypeVar("Read")


class BodyRefused(Exception):
    """The body is too large or too slow; `BodyLimit` answers with the refusal."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal)
        self.refusal = refusal


async def body_of(receive: Receive) -> bytes | None:
    """Return the whole body (`BodyLimit` limits it), or None if the sender has disconnected."""
    parts: list[bytes] = []
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            return None
        parts.append(message.get("body", b""))
        if not message.get("more_body"):
            return b"".join(parts)


def replayed(body: bytes, receive: Receive) -> Receive:
    """Return a `receive` that gives the body again, and then whatever else arrives."""
    unread = [{"type": "http.request", "body": body, "more_body": False}]

    async def again() -> MutableMapping[str, Any]:
        return unread.pop() if unread else await receive()

    return again


async def in_time(reading: Awaitable[Read], within_s: float) -> Read:
    """Return the result of `reading` a body; raise BodyRefused if the sender takes longer than `within_s`."""
    try:
        async with asyncio.timeout(within_s):
            return await reading
    except TimeoutError:
        detail = f"the body has not arrived within {within_s:g} s"
        raise BodyRefused(Refusal("request_timeout", detail, status=408, hint="send it again")) from None


class BodyLimit:
    """ASGI middleware that refuses a body as soon as it is too large, and answers for every `BodyRefused`.

    For a body of more than `most` bytes, `larger` is asked once how many its request may have.
    """

    def __init__(
        self,
        application: Application,
        most: int = NUMBERS.request_max_bytes,
        *,
        larger: Callable[[Scope], Awaitable[int]] | None = None,
    ) -> None:
        self._application = application
        self._most = most
        self._larger = larger

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on, and count the bytes of its body."""
        if scope["type"] != "http":
            await self._application(scope, receive, send)
            return
        most, larger, seen, started = self._most, self._larger, 0, False

        async def check(size: int) -> None:
            nonlocal most, larger
            if size > most and larger is not None:
                most, larger = max(most, await larger(scope)), None
            if size > most:
                detail = f"the body has at least {size} bytes, but the limit is {most}"
                hint = "split it into smaller requests"
                raise BodyRefused(Refusal("request_too_large", detail, status=413, hint=hint))

        async def counted() -> MutableMapping[str, Any]:
            nonlocal seen
            message = await receive()
            seen += len(message.get("body", b""))
            await check(seen)
            return message

        async def watched(message: MutableMapping[str, Any]) -> None:
            nonlocal started
            started = True
            await send(message)

        try:
            declared = dict(scope["headers"]).get(b"content-length", b"")
            await check(int(declared) if declared.isdigit() else 0)
            await self._application(scope, counted, watched)
        except BodyRefused as fault:
            if not started:
                await refuse(send, fault.refusal)


class BodyLength:
    """ASGI middleware that reads a chunked body and gives it its length. Django's parsers read none without one."""

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on, a chunked one after its whole body has arrived."""
        if b"transfer-encoding" not in dict(scope["headers"]):
            await self._application(scope, receive, send)
        elif (body := await body_of(receive)) is not None:
            headers = [*scope["headers"], (b"content-length", b"%d" % len(body))]
            await self._application({**scope, "headers": headers}, replayed(body, receive), send)


async def refuse(send: Send, refusal: Refusal) -> None:
    """Answer with a problem document, and close the connection: the body may still be on its way."""
    headers = [(b"content-type", b"application/problem+json"), (b"connection", b"close")]
    await send({"type": "http.response.start", "status": refusal.status, "headers": headers})
    await send({"type": "http.response.body", "body": json.dumps(refusal.to_problem()).encode()})
