"""Carries one request of a browser to a site, and the response back.

Both are parsed and framed anew, and the connection then ends. So a site cannot append a second response.
"""

import asyncio
import html
import json
import socket
from collections.abc import Coroutine
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import h11

from dmsweb.client.agent.dashboard_headers import (
    ForeignRedirectError,
    Headers,
    ProxiedSite,
    build_policy_headers,
    get_header,
    is_websocket_handshake,
)

CHUNK_BYTES: Final = 1 << 16
PROBLEM_MAX_BYTES: Final = 1 << 16
_PAGE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="color-scheme" content="light dark">
{refresh}<title>dmsweb</title>
<p style="font: 1.1rem/1.5 system-ui; max-width: 40rem; margin: 4rem auto">{text}</p>
</html>
"""


class HttpPeer:
    """The browser or the site, at a non-blocking socket. Methods raise OSError and h11.ProtocolError."""

    def __init__(self, link: socket.socket, connection: h11.Connection) -> None:
        self.link, self.connection = link, connection

    async def read(self) -> bytes:
        return await asyncio.get_running_loop().sock_recv(self.link, CHUNK_BYTES)

    async def write(self, data: bytes) -> None:
        await asyncio.get_running_loop().sock_sendall(self.link, data)

    async def receive_event(self) -> h11.Event:
        while (event := self.connection.next_event()) is h11.NEED_DATA:
            self.connection.receive_data(await self.read())
        if not isinstance(event, h11.Event) or isinstance(event, h11.ConnectionClosed):
            raise ConnectionResetError("the connection has ended")
        return event

    async def send_event(self, event: h11.Event) -> None:
        await self.write(self.connection.send(event) or b"")

    async def send_response(self, status: int, headers: Headers, body: bytes = b"") -> None:
        """Send a response of the agent itself."""
        headers = [
            *headers,
            (b"cache-control", b"no-store"),
            (b"connection", b"close"),
            (b"content-length", b"%d" % len(body)),
        ]
        await self.send_event(h11.Response(status_code=status, headers=headers))
        await self.send_event(h11.Data(data=body))
        await self.send_event(h11.EndOfMessage())

    async def send_page(self, status: int, text: str, *, cookie: bytes = b"", next_url: str = "") -> None:
        """Send a page with one sentence, which goes on to `next_url` if there is one."""
        refresh = next_url and f'<meta http-equiv="refresh" content="0; url={html.escape(next_url)}">\n'
        headers = [(b"content-type", b"text/html; charset=utf-8"), *build_policy_headers(b"invalid")]
        page = _PAGE.format(refresh=refresh, text=html.escape(text)).encode(errors="replace")
        await self.send_response(status, [*headers, (b"set-cookie", cookie)] if cookie else headers, page)


class RequestRelay:
    """One admitted `request`, whose body the `browser` has yet to send, and the `link` that leads to its site."""

    def __init__(
        self, browser: HttpPeer, request: h11.Request, site: ProxiedSite, link: socket.socket
    ) -> None:
        self._browser, self._request, self._site = browser, request, site
        self._server = HttpPeer(link, h11.Connection(h11.CLIENT))
        self._headers = list(request.headers)

    async def run(self) -> None:
        """Return when the response has ended, or the browser has left."""
        headers = self._site.translate_request_headers(self._headers)
        await self._send_to_site(
            h11.Request(method=self._request.method, target=self._request.target, headers=headers)
        )
        if is_websocket_handshake(self._headers):
            await self._relay_request_body()
            await self._relay_response()
        else:
            await _run_until_one_ends(self._relay_request_and_await_close(), self._relay_response())

    async def _send_to_site(self, event: h11.Event) -> None:
        with suppress(OSError):  # a site may respond and close before it has read the request
            await self._server.send_event(event)

    async def _relay_request_body(self) -> None:
        while isinstance(event := await self._browser.receive_event(), h11.Data):
            await self._send_to_site(event)
        await self._send_to_site(h11.EndOfMessage())

    async def _relay_request_and_await_close(self) -> None:
        await self._relay_request_body()
        while await self._browser.read():
            continue

    async def _relay_response(self) -> None:
        name = self._site.name
        try:
            response = await self._receive_response_head()
            is_upgrade = response.status_code == HTTPStatus.SWITCHING_PROTOCOLS
            headers = self._site.translate_response_headers(list(response.headers), is_upgrade=is_upgrade)
            if self._is_problem_for_a_person(response):
                await self._browser.send_page(response.status_code, await self._read_problem())
                return
        except ForeignRedirectError as error:
            text = f"{name} wants to send you to {error}. Its dashboard may not lead to other addresses."
            await self._browser.send_page(HTTPStatus.BAD_GATEWAY, text)
            return
        except OSError, h11.RemoteProtocolError:
            await self._browser.send_page(HTTPStatus.BAD_GATEWAY, f"{name} has sent no valid response.")
            return
        await self._browser.send_event(type(response)(status_code=response.status_code, headers=headers))
        if is_upgrade:
            await _run_until_one_ends(
                _copy_bytes(self._browser, self._server), _copy_bytes(self._server, self._browser)
            )
            return
        while isinstance(event := await self._server.receive_event(), h11.Data):
            await self._browser.send_event(event)
        await self._browser.send_event(h11.EndOfMessage())

    async def _receive_response_head(self) -> h11.Response | h11.InformationalResponse:
        """Skip interim responses: a browser would fetch the links of early hints. h11 refuses an unasked upgrade."""
        while True:
            match event := await self._server.receive_event():
                case h11.Response() | h11.InformationalResponse(status_code=HTTPStatus.SWITCHING_PROTOCOLS):
                    return event

    def _is_problem_for_a_person(self, response: h11.Response | h11.InformationalResponse) -> bool:
        return (
            response.status_code == HTTPStatus.SERVICE_UNAVAILABLE
            and b"json" in get_header(response.headers, b"content-type")
            and b"text/html" in get_header(self._headers, b"accept")
        )

    async def _read_problem(self) -> str:
        body = b""
        while len(body) < PROBLEM_MAX_BYTES and isinstance(
            event := await self._server.receive_event(), h11.Data
        ):
            body += event.data
        with suppress(ValueError, RecursionError):
            match json.loads(body):
                case {"detail": str(detail)}:
                    return detail
        return f"{self._site.name} is not available."


async def _copy_bytes(source: HttpPeer, target: HttpPeer) -> None:
    await target.write(source.connection.trailing_data[0])
    while data := await source.read():
        await target.write(data)


async def _run_until_one_ends(*steps: Coroutine[None, None, None]) -> None:
    """Cancel the other steps when one has ended, and raise its error."""
    tasks = [asyncio.create_task(step) for step in steps]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    for task in done:
        task.result()
