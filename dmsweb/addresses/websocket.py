"""Connects a WebSocket of a browser with one of a service. Each is read only as fast as the other takes messages."""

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
from deployments.addresses.routes import RouteReplica
from deployments.worker_interfaces import OpenFailedError
from dmsweb.addresses.http import ProxyClient, Receive, Scope, Send, Watch, get_request_target
from dmsweb.addresses.rules.headers import SUBPROTOCOLS, Headers, rewrite_response_headers, split_header
from dmsweb.addresses.rules.responses import InvalidResponseError, locate_head_end, parse_response_head
from dmsweb.sockets.access import ACCESS_ENDED, AccessEndedError
from workers.addresses.replicas import ReplicaConnector, connect_to_instance

# The client library writes these itself.
HANDSHAKE_HEADERS = frozenset((b"host", b"origin", b"user-agent"))
GOING_AWAY = 1001


class ServiceSocket(ClientConnection):
    """A WebSocket to a service. The library reads the answer to the handshake strictly, so it gets a mended one."""

    _held: bytes | None = b""

    def data_received(self, data: bytes) -> None:
        if self._held is not None:
            searched, data = len(self._held), self._held + data
            with suppress(InvalidResponseError):  # the library then says what is wrong
                if not (end := locate_head_end(data, searched)):
                    self._held = data
                    return
                head = parse_response_head(data[:end])
                fields = b"".join(b"%b: %b\r\n" % field for field in head.headers)
                data = b"HTTP/1.1 %d \r\n%b\r\n%b" % (head.status, fields, data[end:])
            self._held = None
        super().data_received(data)


async def proxy_websocket(
    connector: ReplicaConnector, scope: Scope, headers: Headers, receive: Receive, send: Send, watch: Watch
) -> None:
    """Open a WebSocket to the service and pass messages on until either side closes.

    Raises OpenFailedError before that.
    """
    client = ProxyClient(receive)
    service = await _perform_handshakes(connector, scope, headers, client, send)
    if service is None:
        return
    tasks = [
        asyncio.ensure_future(work)
        for work in (_forward_to_service(service, client.receive), _forward_to_browser(service, send))
    ]
    try:
        try:
            async with watch:
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
    except AccessEndedError:
        await send(
            {"type": "websocket.close", "code": ACCESS_ENDED, "reason": "your login or right has ended"}
        )
    finally:
        await service.close(GOING_AWAY)


async def _perform_handshakes(
    connector: ReplicaConnector, scope: Scope, headers: Headers, client: ProxyClient, send: Send
) -> ClientConnection | None:
    """Shake hands with the service, then with the browser. Return None if the service refuses."""
    header_values = dict(scope["headers"])
    # The library's parser would drop a part of the path, such as `;jsessionid=1`.
    uri = replace(
        parse_uri(f"ws://{header_values[b'host'].decode('latin-1')}"),
        path=get_request_target(scope).decode("latin-1"),
    )
    offered = [Subprotocol(name.decode("latin-1")) for name in split_header(headers, SUBPROTOCOLS)]

    async def connect(replica: RouteReplica) -> ClientConnection:
        protocol = ClientProtocol(
            uri,
            origin=Origin(header_values[b"origin"].decode("latin-1")) if b"origin" in header_values else None,
            subprotocols=offered or None,
            max_size=NUMBERS.visit_message_max_bytes,
        )
        _, connection = await connect_to_instance(
            replica.key,
            connector.port.number,
            lambda: ServiceSocket(protocol, ping_interval=None, close_timeout=1.0, max_queue=4),
        )
        assert isinstance(connection, ClientConnection)
        return connection

    forwarded = [
        (name.decode(), value.decode("latin-1"))
        for name, value in headers
        if name not in HANDSHAKE_HEADERS and not name.startswith(b"sec-websocket-")
    ]
    agent = header_values.get(b"user-agent")
    while True:
        service = await connector.open(connect, client.wait_for_disconnect)
        try:
            async with asyncio.timeout(NUMBERS.visit_handshake_s):
                await service.handshake(forwarded, agent.decode("latin-1") if agent else None)
            break
        except InvalidStatus as error:
            await _forward_rejection(error, send)
            return None
        except (InvalidHandshake, OSError, EOFError, TimeoutError) as error:
            service.transport.abort()
            if isinstance(error, TimeoutError) or not await connector.should_retry():
                raise OpenFailedError(
                    "bad_answer", f"port {connector.port.number} opened no WebSocket: {error}"
                ) from None
    assert service.response is not None
    cookies = [
        (b"set-cookie", value.encode("latin-1")) for value in service.response.headers.get_all("Set-Cookie")
    ]
    accepted = {
        "type": "websocket.accept",
        "subprotocol": service.subprotocol,
        "headers": rewrite_response_headers(101, cookies),
    }
    await send(accepted)
    return service


async def _forward_rejection(error: InvalidStatus, send: Send) -> None:
    """Give the browser the service's own answer."""
    response_headers = [
        (name.lower().encode(), value.encode("latin-1")) for name, value in error.response.headers.raw_items()
    ]
    headers = [
        (name, value)
        for name, value in rewrite_response_headers(error.response.status_code, response_headers)
        if name != b"content-length"
    ]
    await send(
        {"type": "websocket.http.response.start", "status": error.response.status_code, "headers": headers}
    )
    await send({"type": "websocket.http.response.body", "body": error.response.body or b""})


async def _forward_to_service(service: ClientConnection, receive: Receive) -> None:
    while (message := await receive())["type"] != "websocket.disconnect":
        if message["type"] == "websocket.receive":
            data = message.get("bytes")
            try:
                await service.send(message["text"] if data is None else data)
            except ConnectionClosed:
                return
    code = message.get("code") or CloseCode.GOING_AWAY
    await service.close(
        code if _is_sendable_close_code(code) else GOING_AWAY, (message.get("reason") or "")[:100]
    )


async def _forward_to_browser(service: ClientConnection, send: Send) -> None:
    try:
        while True:
            data = await service.recv()
            kind = "text" if isinstance(data, str) else "bytes"
            await send({"type": "websocket.send", kind: data})
    except ConnectionClosed as closed:
        code, reason = (closed.rcvd.code, closed.rcvd.reason) if closed.rcvd else (CloseCode.GOING_AWAY, "")
        await send(
            {
                "type": "websocket.close",
                "code": code if _is_sendable_close_code(code) else GOING_AWAY,
                "reason": reason,
            }
        )


def _is_sendable_close_code(code: int) -> bool:
    """Say whether a close frame may have this code; 1005, 1006 and 1015 only describe what happened."""
    return code in range(1000, 1004) or code in range(1007, 1015) or code in range(3000, 5000)
