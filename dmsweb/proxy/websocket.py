"""Connects a WebSocket of a browser with one of a service. Each is read only as fast as the other takes messages."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace

from websockets.asyncio.client import ClientConnection
from websockets.client import ClientProtocol
from websockets.exceptions import ConnectionClosed, InvalidHandshake, InvalidStatus
from websockets.frames import CloseCode
from websockets.typing import Origin, Subprotocol
from websockets.uri import parse_uri

from capabilities.config.numbers import NUMBERS
from deployments.access.open.routes import RouteReplica
from deployments.access.worker_interfaces import OpenFailedError
from dmsweb.proxy.http import Client, Receive, Scope, Send, Watch, target_of
from dmsweb.proxy.rules.answers import NotHttp, head_end, head_of
from dmsweb.proxy.rules.headers import SUBPROTOCOLS, Headers, items_of, to_browser
from dmsweb.sockets.watch import ACCESS_ENDED, Lapsed
from workers.streams.connection.replicas import ReplicaConnector, connect_to_instance

# The client library writes these itself.
OF_THE_HANDSHAKE = frozenset((b"host", b"origin", b"user-agent"))
LEFT = 1001


class ServiceSocket(ClientConnection):
    """A WebSocket to a service. The library reads the answer to the handshake strictly, so it gets a mended one."""

    _held: bytes | None = b""

    def data_received(self, data: bytes) -> None:
        if self._held is not None:
            searched, data = len(self._held), self._held + data
            with suppress(NotHttp):  # the library then says what is wrong
                if not (end := head_end(data, searched)):
                    self._held = data
                    return
                head = head_of(data[:end])
                fields = b"".join(b"%b: %b\r\n" % field for field in head.headers)
                data = b"HTTP/1.1 %d \r\n%b\r\n%b" % (head.status, fields, data[end:])
            self._held = None
        super().data_received(data)


async def carry(
    way: ReplicaConnector, scope: Scope, headers: Headers, receive: Receive, send: Send, watch: Watch
) -> None:
    """Open a WebSocket to the service and pass messages on until either side closes. Raises OpenFailedError before that."""
    client = Client(receive)
    service = await _opened(way, scope, headers, client, send)
    if service is None:
        return
    tasks = [asyncio.ensure_future(work) for work in (_there(service, client.receive), _back(service, send))]
    try:
        try:
            async with watch:
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
    except Lapsed:
        await send(
            {"type": "websocket.close", "code": ACCESS_ENDED, "reason": "your login or right has ended"}
        )
    finally:
        await service.close(LEFT)


async def _opened(
    way: ReplicaConnector, scope: Scope, headers: Headers, client: Client, send: Send
) -> ClientConnection | None:
    """Shake hands with the service, then with the browser. Return None if the service refuses."""
    given = dict(scope["headers"])
    # The library's parser would drop a part of the path, such as `;jsessionid=1`.
    uri = replace(
        parse_uri(f"ws://{given[b'host'].decode('latin-1')}"), path=target_of(scope).decode("latin-1")
    )
    offered = [Subprotocol(name.decode("latin-1")) for name in items_of(headers, SUBPROTOCOLS)]

    async def connected(copy: RouteReplica) -> ClientConnection:
        protocol = ClientProtocol(
            uri,
            origin=Origin(given[b"origin"].decode("latin-1")) if b"origin" in given else None,
            subprotocols=offered or None,
            max_size=NUMBERS.visit_message_max_bytes,
        )
        _, made = await connect_to_instance(
            copy.key,
            way.port.number,
            lambda: ServiceSocket(protocol, ping_interval=None, close_timeout=1.0, max_queue=4),
        )
        assert isinstance(made, ClientConnection)
        return made

    kept = [
        (name.decode(), value.decode("latin-1"))
        for name, value in headers
        if name not in OF_THE_HANDSHAKE and not name.startswith(b"sec-websocket-")
    ]
    agent = given.get(b"user-agent")
    while True:
        service = await way.open(connected, client.left)
        try:
            async with asyncio.timeout(NUMBERS.visit_handshake_s):
                await service.handshake(kept, agent.decode("latin-1") if agent else None)
            break
        except InvalidStatus as fault:
            await _refused(fault, send)
            return None
        except (InvalidHandshake, OSError, EOFError, TimeoutError) as fault:
            service.transport.abort()
            if isinstance(fault, TimeoutError) or not await way.should_retry():
                raise OpenFailedError(
                    "bad_answer", f"port {way.port.number} opened no WebSocket: {fault}"
                ) from None
    assert service.response is not None
    cookies = [
        (b"set-cookie", value.encode("latin-1")) for value in service.response.headers.get_all("Set-Cookie")
    ]
    accepted = {
        "type": "websocket.accept",
        "subprotocol": service.subprotocol,
        "headers": to_browser(101, cookies),
    }
    await send(accepted)
    return service


async def _refused(fault: InvalidStatus, send: Send) -> None:
    """Give the browser the service's own answer."""
    found = [
        (name.lower().encode(), value.encode("latin-1")) for name, value in fault.response.headers.raw_items()
    ]
    headers = [
        (name, value)
        for name, value in to_browser(fault.response.status_code, found)
        if name != b"content-length"
    ]
    await send(
        {"type": "websocket.http.response.start", "status": fault.response.status_code, "headers": headers}
    )
    await send({"type": "websocket.http.response.body", "body": fault.response.body or b""})


async def _there(service: ClientConnection, receive: Receive) -> None:
    while (message := await receive())["type"] != "websocket.disconnect":
        if message["type"] == "websocket.receive":
            data = message.get("bytes")
            try:
                await service.send(message["text"] if data is None else data)
            except ConnectionClosed:
                return
    code = message.get("code") or CloseCode.GOING_AWAY
    await service.close(code if _may_be_sent(code) else LEFT, (message.get("reason") or "")[:100])


async def _back(service: ClientConnection, send: Send) -> None:
    try:
        while True:
            data = await service.recv()
            kind = "text" if isinstance(data, str) else "bytes"
            await send({"type": "websocket.send", kind: data})
    except ConnectionClosed as closed:
        code, reason = (closed.rcvd.code, closed.rcvd.reason) if closed.rcvd else (CloseCode.GOING_AWAY, "")
        await send(
            {"type": "websocket.close", "code": code if _may_be_sent(code) else LEFT, "reason": reason}
        )


def _may_be_sent(code: int) -> bool:
    """Say whether a close frame may have this code; 1005, 1006 and 1015 only describe what happened."""
    return code in range(1000, 1004) or code in range(1007, 1015) or code in range(3000, 5000)
