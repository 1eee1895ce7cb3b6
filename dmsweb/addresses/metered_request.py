"""Watches one request or WebSocket on its way to a service, for the meter."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus

from capabilities.rules.refusal import Refusal
from deployments.addresses.rules import SLEEPING, WAKING
from deployments.addresses.traffic import TrafficKey
from dmsweb.addresses.http import LEAVING, Message, Receive, Scope, Send, get_request_target
from dmsweb.addresses.meter import METER
from dmsweb.addresses.rules.use import PollDetector, RequestCause, classify_request_cause, is_from_page

_requests = PollDetector(50_000)


class MeteredRequest:
    """The two directions of a request, which note its use and its answer."""

    def __init__(self, caller: TrafficKey, scope: Scope, receive: Receive, send: Send) -> None:
        self._caller, self._scope, self._receive, self._send = caller, scope, receive, send
        method, headers = scope.get("method", "GET"), scope["headers"]
        self._from_page = not caller.token_key and is_from_page(headers)
        length = dict(headers).get(b"content-length", b"")
        repeated = self._from_page and _requests.detect_poll_request(
            caller, method, get_request_target(scope), length, time.monotonic()
        )
        self.sender = classify_request_cause(
            method, scope["path"], headers, from_page=self._from_page, repeated=repeated
        )
        self._messages = PollDetector(256)
        self._status = 0
        self._responded_at: float | None = None
        self._disconnected = False

    @contextmanager
    def track(self) -> Iterator[None]:
        """Count the request, which the block passes on. The time of a WebSocket is that of its handshake."""
        caller, started_at, counts = self._caller, time.monotonic(), True
        if self.sender is not RequestCause.POLL:
            METER.use(caller.deployment_id)
        is_use = self.sender.wakes and self._scope["type"] == "http"
        try:
            with METER.track_in_flight(caller.deployment_id, caller.service, is_use=is_use):
                yield
        except Refusal as refusal:
            counts = self.sender is RequestCause.PROGRAM or refusal.code not in (SLEEPING, WAKING)
            raise
        finally:
            if counts:
                status = self._status if self._responded_at or self._disconnected else HTTPStatus.BAD_GATEWAY
                METER.record_response(caller, status, (self._responded_at or time.monotonic()) - started_at)

    async def receive(self) -> Message:
        """Return the visitor's next message."""
        message = await self._receive()
        if message["type"] == "websocket.receive":
            content = message.get("bytes") or message.get("text") or ""
            if not (self._from_page and self._messages.detect_poll_message(content, time.monotonic())):
                METER.use(self._caller.deployment_id)
        self._disconnected |= message["type"] in LEAVING
        return message

    async def send(self, message: Message) -> None:
        """Send a message to the visitor. What a service tells a tab is no use: nobody may look at it."""
        if "status" in message:
            self._status = message["status"]
        elif message["type"] == "websocket.send":
            if not self._from_page:
                METER.use(self._caller.deployment_id)
        elif not message.get("more_body"):
            self._responded_at = self._responded_at or time.monotonic()
        await self._send(message)
