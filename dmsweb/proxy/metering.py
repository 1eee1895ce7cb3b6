"""Watches one request or WebSocket on its way to a service, for the meter."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus

from capabilities.rules.refusal import Refusal
from deployments.access.open.rules import SLEEPING, WAKING
from deployments.access.open.traffic import TrafficKey
from dmsweb.proxy.http import LEAVING, Message, Receive, Scope, Send, target_of
from dmsweb.proxy.meter import METER
from dmsweb.proxy.rules.use import Polls, Sender, is_from_page, sender_of

_requests = Polls(50_000)


class Metered:
    """The two directions of a request, which note its use and its answer."""

    def __init__(self, caller: TrafficKey, scope: Scope, receive: Receive, send: Send) -> None:
        self._caller, self._scope, self._receive, self._send = caller, scope, receive, send
        method, headers = scope.get("method", "GET"), scope["headers"]
        self._from_page = not caller.token_key and is_from_page(headers)
        length = dict(headers).get(b"content-length", b"")
        repeated = self._from_page and _requests.has_request(
            caller, method, target_of(scope), length, time.monotonic()
        )
        self.sender = sender_of(method, scope["path"], headers, from_page=self._from_page, repeated=repeated)
        self._messages = Polls(256)
        self._status = 0
        self._answered_at: float | None = None
        self._left = False

    @contextmanager
    def counted(self) -> Iterator[None]:
        """Count the request, which the block passes on. The time of a WebSocket is that of its handshake."""
        caller, began, counts = self._caller, time.monotonic(), True
        if self.sender is not Sender.POLL:
            METER.use(caller.deployment_id)
        is_use = self.sender.wakes and self._scope["type"] == "http"
        try:
            with METER.in_flight(caller.deployment_id, caller.service, is_use=is_use):
                yield
        except Refusal as refusal:
            counts = self.sender is Sender.PROGRAM or refusal.code not in (SLEEPING, WAKING)
            raise
        finally:
            if counts:
                status = self._status if self._answered_at or self._left else HTTPStatus.BAD_GATEWAY
                METER.answered(caller, status, (self._answered_at or time.monotonic()) - began)

    async def receive(self) -> Message:
        """Return the visitor's next message."""
        message = await self._receive()
        if message["type"] == "websocket.receive":
            content = message.get("bytes") or message.get("text") or ""
            if not (self._from_page and self._messages.has_message(content, time.monotonic())):
                METER.use(self._caller.deployment_id)
        self._left |= message["type"] in LEAVING
        return message

    async def send(self, message: Message) -> None:
        """Send a message to the visitor. What a service tells a tab is no use: nobody may look at it."""
        if "status" in message:
            self._status = message["status"]
        elif message["type"] == "websocket.send":
            if not self._from_page:
                METER.use(self._caller.deployment_id)
        elif not message.get("more_body"):
            self._answered_at = self._answered_at or time.monotonic()
        await self._send(message)
