"""Checks of a request before Django reads it: its head (RFC 9112), and the size and duration of its body."""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any
from urllib.parse import unquote

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
# Django, uvicorn and Channels each have their own types for an ASGI application.
Application = Callable[[Any, Any, Any], Awaitable[None]]


ORIGIN = re.compile(rb"https?://[^/]*", re.IGNORECASE)


class BodyRefusedError(Exception):
    """The body is too large or too slow; `BodyLimit` answers with the refusal."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal)
        self.refusal = refusal


async def read_asgi_body(receive: Receive) -> bytes | None:
    """Return the whole body (`BodyLimit` limits it), or None if the sender has disconnected."""
    parts: list[bytes] = []
    while True:
        message = await receive()
        if message["type"] == "http.disconnect":
            return None
        parts.append(message.get("body", b""))
        if not message.get("more_body"):
            return b"".join(parts)


def replay_body(body: bytes, receive: Receive) -> Receive:
    """Return a `receive` that gives the body again, and then whatever else arrives."""
    unread = [{"type": "http.request", "body": body, "more_body": False}]

    async def receive_again() -> MutableMapping[str, Any]:
        return unread.pop() if unread else await receive()

    return receive_again


async def read_with_timeout[Read](reading: Awaitable[Read], within_s: float) -> Read:
    """Return the result of `reading` a body; raise BodyRefusedError if the sender takes longer than `within_s`."""
    try:
        async with asyncio.timeout(within_s):
            return await reading
    except TimeoutError:
        detail = f"the body has not arrived within {within_s:g} s"
        raise BodyRefusedError(Refusal("request_timeout", detail, status=408, hint="send it again")) from None


class BodyLimit:
    """ASGI middleware that refuses a body as soon as it is too large, and answers for every `BodyRefusedError`.

    For a body of more than `max_bytes` bytes, `larger` is asked once how many its request may have.
    """

    def __init__(
        self,
        application: Application,
        max_bytes: int = NUMBERS.request_max_bytes,
        *,
        larger: Callable[[Scope], Awaitable[int]] | None = None,
    ) -> None:
        self._application = application
        self._max_bytes = max_bytes
        self._get_larger_limit = larger

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on, and count the bytes of its body."""
        if scope["type"] != "http":
            await self._application(scope, receive, send)
            return
        max_bytes, larger, seen, started = self._max_bytes, self._get_larger_limit, 0, False

        async def check(size: int) -> None:
            nonlocal max_bytes, larger
            if size > max_bytes and larger is not None:
                max_bytes, larger = max(max_bytes, await larger(scope)), None
            if size > max_bytes:
                detail = f"the body has at least {size} bytes, but the limit is {max_bytes}"
                hint = "split it into smaller requests"
                raise BodyRefusedError(Refusal("request_too_large", detail, status=413, hint=hint))

        async def receive_counted() -> MutableMapping[str, Any]:
            nonlocal seen
            message = await receive()
            seen += len(message.get("body", b""))
            await check(seen)
            return message

        async def send_tracked(message: MutableMapping[str, Any]) -> None:
            nonlocal started
            started = True
            await send(message)

        try:
            declared = dict(scope["headers"]).get(b"content-length", b"")
            await check(int(declared) if declared.isdigit() else 0)
            await self._application(scope, receive_counted, send_tracked)
        except BodyRefusedError as error:
            if not started:
                await send_asgi_refusal(send, error.refusal)


class BodyLength:
    """ASGI middleware that reads a chunked body and gives it its length. Django's parsers read none without one."""

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on, a chunked one after its whole body has arrived."""
        if b"transfer-encoding" not in dict(scope["headers"]):
            await self._application(scope, receive, send)
        elif (body := await read_asgi_body(receive)) is not None:
            headers = [*scope["headers"], (b"content-length", b"%d" % len(body))]
            await self._application({**scope, "headers": headers}, replay_body(body, receive), send)


async def send_asgi_json(send: Send, status: int, document: object, content_type: bytes) -> None:
    """Answer with a JSON document that no cache may keep."""
    body = json.dumps(document).encode()
    headers = [
        (b"content-type", content_type),
        (b"content-length", b"%d" % len(body)),
        (b"cache-control", b"no-store"),
    ]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})


async def send_asgi_refusal(send: Send, refusal: Refusal) -> None:
    """Answer with a problem document, and close the connection: the body may still be on its way."""
    headers = [(b"content-type", b"application/problem+json"), (b"connection", b"close")]
    await send({"type": "http.response.start", "status": refusal.status, "headers": headers})
    await send({"type": "http.response.body", "body": json.dumps(refusal.to_problem()).encode()})


class RequestHead:
    """ASGI middleware that passes on only requests with a path and with one way to find the end of the body."""

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Refuse the request, or pass it on with its path."""
        if scope["type"] == "http":
            if origin := ORIGIN.match(scope["raw_path"]):  # a server must accept a whole URL as the target
                path = scope["raw_path"][origin.end() :] or b"/"
                scope = {**scope, "raw_path": path, "path": unquote(path.decode("ascii"))}
            if refusal := _find_refusal(scope):
                await send_asgi_refusal(send, refusal)
                return
        await self._application(scope, receive, send)


def _find_refusal(scope: Scope) -> Refusal | None:
    # A service behind the site could believe the other length, and read the rest as a further request.
    if {b"content-length", b"transfer-encoding"} <= {name for name, _ in scope["headers"]}:
        detail = "the request has both Content-Length and Transfer-Encoding"
        return Refusal("invalid_request", detail, hint="send only one of them")
    if scope["method"] == "CONNECT":
        return Refusal("invalid_request", "this site opens no tunnels", hint="do not use it as a proxy")
    if not scope["path"].startswith("/") and (scope["method"], scope["path"]) != ("OPTIONS", "*"):
        return Refusal("invalid_request", "the target of the request is no path", hint="begin it with /")
    return None
