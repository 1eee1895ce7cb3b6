"""The agent shows a site's dashboard only to this user's browser, and keeps its pages from other local ports."""

import asyncio
import json
import os
import re
import socket
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from urllib.parse import urlsplit

import pytest

from dmsweb.client.agent import dashboard, dashboard_users
from dmsweb.client.agent.dashboard import DashboardServer

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n%b\r\nhi"
TIMEOUT_S = 20


@dataclass
class Response:
    status: int
    headers: dict[str, str]
    body: bytes


@dataclass
class Laptop:
    """A browser, the agent's server, and sites that all send `reply` and then echo what follows a handshake."""

    reply: bytes = OK % b""
    requests: list[tuple[str, bytes]] = field(default_factory=list)
    port: int = 0
    host: str = ""
    cookie: str = ""

    def __post_init__(self) -> None:
        self.server, self.tasks = DashboardServer(self._connect), set()

    async def _connect(self, name: str) -> socket.socket:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        self.tasks.add(asyncio.create_task(self._serve(name, theirs)))
        return ours

    async def _serve(self, name: str, link: socket.socket) -> None:
        reader, writer = await asyncio.open_connection(sock=link)
        head = await reader.readuntil(b"\r\n\r\n")
        length = re.search(rb"content-length: (\d+)", head)
        self.requests.append((name, head + await reader.readexactly(int(length[1]) if length else 0)))
        writer.write(self.reply)
        if b"upgrade: websocket" in head:
            writer.write(await reader.read(100))
        writer.close()

    async def begin(self, path: str = "/", body: bytes = b"", **headers: str):
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        fields = {"host": self.host, "cookie": self.cookie, "content_length": str(len(body) or "")} | headers
        lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in fields.items() if value)
        writer.write(f"{'POST' if body else 'GET'} {path} HTTP/1.1\r\n{lines}\r\n".encode() + body)
        return reader, writer

    async def fetch(self, path: str = "/", body: bytes = b"", **headers: str) -> Response:
        reader, writer = await self.begin(path, body, **headers)
        head, _, content = (await asyncio.wait_for(reader.read(), TIMEOUT_S)).partition(b"\r\n\r\n")
        writer.close()
        status, *lines = head.decode().split("\r\n")
        fields = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
        return Response(int(status.split()[1]), fields, content)

    async def follow(self, link: str) -> Response:
        address = urlsplit(link)
        self.port, self.host = address.port, address.netloc
        return await self.fetch(address.path, cookie="")

    async def enter(self, name: str = "pc", login_path: str = "/login/link/abc") -> Response:
        first = await self.follow(await self.server.create_link(name, login_path))
        second = await self.follow(first.headers["location"])
        self.cookie = second.headers["set-cookie"].partition(";")[0]
        return second


@pytest.fixture
async def laptop() -> AsyncIterator[Laptop]:
    laptop = Laptop()
    assert not laptop.server.is_in_use
    await laptop.enter()
    yield laptop
    await laptop.server.close()
    await asyncio.gather(*laptop.tasks)


async def test_link_works_once_and_does_not_reveal_the_secret_name(laptop: Laptop) -> None:
    link = await laptop.server.create_link("pc", "/login/link/abc")
    assert "localhost" not in link
    second_link = (await laptop.follow(link)).headers["location"]
    page = await laptop.follow(second_link)
    assert re.fullmatch(r"[0-9a-f]{32}\.localhost:\d+", laptop.host)
    assert f'url=http://{laptop.host}/login/link/abc"'.encode() in page.body
    assert page.headers["set-cookie"].endswith("; Path=/; HttpOnly; SameSite=Strict")
    assert [(await laptop.follow(used)).status for used in (link, second_link)] == [403, 403]
    assert not laptop.requests


async def test_expired_link_is_refused(laptop: Laptop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dashboard, "TICKET_VALID_S", 0)
    assert (await laptop.follow(await laptop.server.create_link("pc", "/"))).status == 403


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows command lines to other users")
async def test_another_user_can_neither_use_nor_spend_a_link(laptop: Laptop, monkeypatch, tmp_path) -> None:
    link = await laptop.server.create_link("pc", "/")
    reader, writer = await asyncio.open_connection("127.0.0.1", laptop.port)
    local, remote = writer.get_extra_info("sockname")[1], laptop.port
    row = f"0: 0100007F:{local:04X} 0100007F:{remote:04X} 01 0:0 00:0 0 {os.getuid() + 1} 0 1"
    (tmp_path / "tcp").write_text(f"header\n{row}\n")
    with monkeypatch.context() as patch:
        patch.setattr(dashboard_users, "_SOCKET_TABLES", [tmp_path / "tcp"])
        writer.write(f"GET {urlsplit(link).path} HTTP/1.1\r\nHost: 127.0.0.1:{remote}\r\n\r\n".encode())
        assert (await reader.read()).startswith(b"HTTP/1.1 403")
    writer.close()
    assert (await laptop.follow(link)).status == 303


@pytest.mark.parametrize("login_path", ["@other.invalid/", "//other.invalid/", '/"><script>', "\\\n/x"])
async def test_login_path_stays_on_the_origin_of_the_dashboard(laptop: Laptop, login_path: str) -> None:
    page = (await laptop.enter("pc", login_path)).body.decode()
    assert re.search(rf'content="0; url=http://{laptop.host}/[^"<>\s]*">\n', page)


@pytest.mark.parametrize(
    "headers",
    [
        {"cookie": ""},
        {"cookie": "dms_agent=guess"},
        {"host": "rebound.example.org"},
        {"host": "127.0.0.1"},
        {"origin": "http://localhost:8888"},
        {"origin": "null"},
        {"sec_fetch_site": "cross-site"},
        {"sec_fetch_site": "same-site"},
        {"service_worker": "script"},
        {"connection": "Upgrade", "upgrade": "websocket"},
    ],
)
async def test_foreign_request_reaches_no_site(laptop: Laptop, headers: dict[str, str]) -> None:
    response = await laptop.fetch(**headers)
    assert response.status == 403 and not laptop.requests
    assert laptop.host.encode() not in response.body


async def test_sites_share_neither_name_nor_cookies(laptop: Laptop) -> None:
    laptop.reply = OK % b"Set-Cookie: login=first\r\n"
    await laptop.fetch()
    host, cookie = laptop.host, laptop.cookie
    await laptop.enter("other")
    assert laptop.host != host and (await laptop.fetch(cookie=cookie)).status == 403
    await laptop.fetch()
    assert laptop.requests[-1][0] == "other" and b"cookie" not in laptop.requests[-1][1]


async def test_site_gets_its_own_origin_and_cookies_and_the_browser_none(laptop: Laptop) -> None:
    laptop.reply = OK % b"Set-Cookie: __Host-login=1; Secure; Domain=localhost\r\nSet-Cookie: old=1\r\n"
    assert "set-cookie" not in (await laptop.fetch()).headers
    laptop.reply = OK % b'Set-Cookie: old=""; Max-Age=0; Path=/\r\n'
    await laptop.fetch()
    origin = f"http://{laptop.host}"
    await laptop.fetch("/form", b"a=1", origin=origin, referer=f"{origin}/page", sec_fetch_site="same-origin")
    request = laptop.requests[-1][1].decode().lower()
    for line in ("host: site.dms.invalid", "cookie: __host-login=1", "referer: http://site.dms.invalid/page"):
        assert f"\r\n{line}\r\n" in request
    assert request.endswith("\r\n\r\na=1") and "localhost" not in request and "dms_agent" not in request


async def test_response_has_the_policy_of_the_agent_only(laptop: Laptop) -> None:
    own = (await laptop.fetch()).headers
    assert f"connect-src 'self' ws://{laptop.host};" in own["content-security-policy"]
    laptop.reply = b"HTTP/1.1 103 Early Hints\r\nLink: <http://other.invalid/>; rel=preload\r\n\r\n" + OK % (
        b"Content-Security-Policy: default-src *; report-uri http://other.invalid/\r\n"
        b"Refresh: 0; url=http://other.invalid/\r\nLink: <http://other.invalid/>; rel=preload\r\n"
        b'Access-Control-Allow-Origin: *\r\nAlt-Svc: h2="other.invalid:1"\r\nClear-Site-Data: "*"\r\n'
        b"Referrer-Policy: unsafe-url\r\n"
    )
    assert await laptop.fetch() == Response(200, own, b"hi")
    laptop.reply = OK % b"Content-Security-Policy: default-src 'none'; sandbox\r\n"
    assert (await laptop.fetch()).headers["content-security-policy"].endswith("; sandbox")


@pytest.mark.parametrize(
    ("location", "path"),
    [
        ("/jobs/?a=1", "/jobs/?a=1"),
        ("http://site.dms.invalid/jobs/", "/jobs/"),
        ("http://other.invalid/", None),
        ("//other.invalid/", None),
        ("/\\other.invalid/", None),
        ("/\t/other.invalid/", None),
        ("http://site.dms.invalid@other.invalid/", None),
        ("vscode://file/x", None),
    ],
)
async def test_redirect_leads_only_to_the_dashboard(laptop: Laptop, location: str, path: str | None) -> None:
    laptop.reply = f"HTTP/1.1 302 Found\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n".encode()
    response = await laptop.fetch()
    expected = (302, f"http://{laptop.host}{path}") if path else (502, None)
    assert (response.status, response.headers.get("location")) == expected


@pytest.mark.parametrize(
    "first",
    [
        OK % b"",
        b"HTTP/1.1 304 Not Modified\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n",
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n\r\n",
        b"no HTTP\r\n\r\n",
    ],
)
async def test_second_response_cannot_be_smuggled(laptop: Laptop, first: bytes) -> None:
    laptop.reply = first + b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nsmuggled"
    response = await laptop.fetch()
    assert b"smuggled" not in response.body and response.headers["connection"] == "close"
    assert "content-security-policy" in response.headers


async def test_websocket_carries_bytes_both_ways_and_keeps_the_agent(laptop: Laptop, monkeypatch) -> None:
    monkeypatch.setattr(dashboard, "IDLE_S", 0)
    await laptop.fetch()
    assert not laptop.server.is_in_use
    laptop.reply = b"HTTP/1.1 101 Switching Protocols\r\nSec-WebSocket-Accept: key\r\n\r\nfirst "
    origin = f"http://{laptop.host}"
    reader, writer = await laptop.begin("/ws/live/", connection="Upgrade", upgrade="websocket", origin=origin)
    head = await reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 101") and b"sec-websocket-accept: key" in head
    assert laptop.server.is_in_use
    writer.write(b"echo")
    assert await reader.read() == b"first echo"
    writer.close()


async def test_switched_off_pc_is_explained_on_a_plain_page(laptop: Laptop) -> None:
    problem = json.dumps({"detail": "<pc> is off"}).encode()
    laptop.reply = b"HTTP/1.1 503 Unavailable\r\nContent-Type: application/problem+json\r\n\r\n" + problem
    page = await laptop.fetch(accept="text/html")
    assert (page.status, page.headers["content-type"]) == (503, "text/html; charset=utf-8")
    assert b"&lt;pc&gt; is off" in page.body
    assert problem in (await laptop.fetch(accept="application/json")).body
