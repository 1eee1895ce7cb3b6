"""The proxy passes on what curl takes, changes no path, and gives no visitor the rest of another one's answer."""

import asyncio
import random
import re
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import h11
import pytest
from asgiref.sync import sync_to_async
from django.test import Client
from websockets.utils import accept_key

from dmsweb.addresses.rules.responses import HEAD_MAX_BYTES, InvalidResponseError, ResponseParser
from tests.support.deployments.updates import make_service as described
from tests.support.web.proxied_service import OK, Service, run_curl, run_site_with_service
from tests.support.web.published_service import PublishedService

pytestmark = pytest.mark.ci

HEAD = b"HTTP/1.1 200 OK\r\n"
CHUNKED = HEAD + b"Transfer-Encoding: chunked\r\n"
CORRECT = {
    "length": OK,
    "no reason": b"HTTP/1.1 404\r\nContent-Length: 2\r\n\r\nok",
    "interim": b"HTTP/1.1 103 Early Hints\r\nX-A: early\r\n\r\n" + OK,
    "spaces around a value": HEAD + b"X-A:\ta \r\nContent-Length: 2 \r\n\r\nok",
    "offer of HTTP/2": HEAD + b"Upgrade: h2,h2c\r\nConnection: Upgrade\r\nContent-Length: 2\r\n\r\nok",
    "bytes outside ASCII": HEAD + b"X-A: gr\xfc\xdfe\x01\r\nContent-Length: 2\r\n\r\nok",
    "chunks": CHUNKED + b"\r\n1;a=b\r\no\r\n001\r\nk\r\n0\r\n\r\n",
    "trailers": CHUNKED + b"Trailer: X-T\r\n\r\n2\r\nok\r\n0\r\nX-T: 1\r\nContent-Length: 9\r\n\r\n",
    "no content": b"HTTP/1.1 204 No Content\r\n\r\n",
}
ODD = {
    "LF": b"HTTP/1.1 200 OK\nX-A: a\nContent-Length: 2\n\nok",
    "LF after a CRLF": HEAD + b"X-A: a\n\nok",
    "LF between chunks": CHUNKED + b"\r\n2\nok\n0\n\n",
    "length twice": HEAD + b"Content-Length: 2\r\nContent-Length: 2\r\n\r\nok",
    "length as a list": HEAD + b"Content-Length: 2, 2\r\n\r\nok",
    "length with a sign": HEAD + b"Content-Length: +2\r\n\r\nok",
    "length and chunks": CHUNKED + b"Content-Length: 1\r\n\r\n2\r\nok\r\n0\r\n\r\n",
    "identity": HEAD + b"Transfer-Encoding: identity\r\nContent-Length: 2\r\n\r\nok",
    "folded": HEAD + b"X-A: a\r\n b\r\nContent-Length: 2\r\n\r\nok",
    "space before the colon": HEAD + b"X-B : a\r\nContent-Length : 2\r\n\r\nok",
    "name with a space": HEAD + b"X B: a\r\nContent-Length: 2\r\n\r\nok",
    "CR in a value": HEAD + b"X-B: a\rX-A: b\r\nContent-Length: 2\r\n\r\nok",
    "HTTP/1.0": b"HTTP/1.0 200 OK\r\n\r\nok",
    "more than the length": OK + OK,
    "304 with a length": b"HTTP/1.1 304 Not Modified\r\nContent-Length: 2\r\n\r\n",
}
REFUSED = {
    b"SSH-2.0-OpenSSH\r\n": "is not HTTP",
    b"HTTP/1.1 OK\r\n\r\n": "is not HTTP",
    HEAD + b"X-A: \0\r\n\r\n": "has a NUL",
    b"HTTP/1.1 101 Switching Protocols\r\n\r\n": "another protocol",
    b"HTTP/1.1 999 No\r\n\r\n": "status 999",
    HEAD + b"Content-Length: 2\r\nContent-Length: 3\r\n\r\nok!": "several lengths",
    CHUNKED + b"\r\n-2\r\nok\r\n": "has the size",
    CHUNKED + b"\r\n1\r\nok\r\n": "longer than it says",
    CHUNKED + b"\r\n" + b"1" * (HEAD_MAX_BYTES + 1): "has no end",
    HEAD + b"a" * HEAD_MAX_BYTES: "more than 256 KiB",
    b"HTTP/1.1 100 Continue\r\n\r\n" * 11_000: "more than 256 KiB",
}
TARGETS = ("/a%2Fb/%2e%2e/c%2f?q=%2F+%20&&x", "//a//b/../c;v=1?a=b?c", "/%FF%zz%41|[]^?{}=%&\\", "/a;b")
with_rows = pytest.mark.django_db(transaction=True)


def read(*parts: bytes, method: str = "GET") -> tuple[ResponseParser, bytes]:
    answer, body = ResponseParser(method), []
    for part in parts:
        answer.feed(part, body)
    return answer, b"".join(body)


def test_only_a_well_formed_response_leaves_the_connection_reusable() -> None:
    assert {name for name, data in (CORRECT | ODD).items() if read(data)[0].reusable} == set(CORRECT)
    assert not read(OK[:-2], method="HEAD")[0].reusable


@pytest.mark.parametrize(("media_type", "is_reused"), [(b"text/plain", True), (b"text/event-stream", False)])
def test_connection_is_not_reused_after_a_stream_of_events(media_type: bytes, is_reused: bool) -> None:
    head = b"HTTP/1.1 200 OK\r\nContent-Type: %b\r\nTransfer-Encoding: chunked\r\n\r\n" % media_type
    assert read(head + b"0\r\n\r\n")[0].reusable == is_reused


@pytest.mark.parametrize("data", REFUSED, ids=REFUSED.values())
def test_invalid_response_is_rejected_with_a_reason(data: bytes) -> None:
    with pytest.raises(InvalidResponseError, match=REFUSED[data]):
        read(data)


def damaged(chance: random.Random) -> bytes:
    data = bytearray(chance.choice([*CORRECT.values(), *ODD.values()]))
    for _ in range(chance.randrange(3)):
        at = chance.randrange(len(data))
        data[at : at + chance.randrange(2)] = chance.choice([b"", *map(str.encode, "\r\n :,;0\t\v\0")])
    return bytes(data)


def outcome(*parts: bytes) -> Any:
    with suppress(InvalidResponseError):
        answer, body = read(*parts)
        return answer.status, answer.headers, body, answer.is_complete, answer.reusable
    return None


def test_response_parsing_is_independent_of_chunk_boundaries() -> None:
    chance = random.Random(35)
    for _ in range(5000):
        data = damaged(chance)
        cuts = [0, *sorted(chance.choices(range(len(data)), k=chance.choice((1, 3, 100)))), len(data)]
        whole = outcome(data)
        assert outcome(*map(data.__getitem__, map(slice, cuts, cuts[1:], strict=False))) == whole, data
        if whole and whole[0]:
            passed = [header for header in whole[1] if header[0] != b"transfer-encoding"]
            assert list(h11.Response(status_code=whole[0], headers=passed).headers) == passed


@pytest.fixture
async def service(people: Any, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Service]:
    async with run_site_with_service(monkeypatch) as made:
        await sync_to_async(PublishedService(people).run)(web=described())
        yield made


def address(service: Service, target: str = "/") -> str:
    return f"http://shop.localhost:{service.site_port}{target}"


@with_rows
async def test_curl_gets_the_same_result_through_the_proxy_as_directly(service: Service) -> None:
    service.closes, shown = True, ("-w", " %{http_code} %header{x-a}")
    for name, service.answer in (CORRECT | ODD).items():
        direct = await run_curl(*shown, f"http://127.0.0.1:{service.port}/")
        assert direct[0] == 0, name
        assert await run_curl(*shown, address(service)) == direct, name


@with_rows
async def test_stray_bytes_on_an_idle_connection_reach_no_visitor(service: Service) -> None:
    assert await run_curl(address(service), address(service)) == (0, b"okok")
    (kept,) = service.writers
    kept.write(HEAD + b"Content-Length: 6\r\n\r\nforged")
    await asyncio.wait_for(kept.wait_closed(), 2)
    assert await run_curl(address(service)) == (0, b"ok")


@with_rows
async def test_content_length_named_in_connection_header_is_kept_and_connection_not_reused(
    service: Service,
) -> None:
    assert await run_curl("-d", "hello", "-H", "Connection: content-length", address(service)) == (0, b"ok")
    assert b"content-length: 5\r\n" in service.heard[0]
    await run_curl(address(service))
    assert len(service.writers) == 2


def shaken(head: bytes) -> bytes:
    """Accept a WebSocket with lines that end in LF, and close it."""
    key = re.findall(r"(?i)sec-websocket-key: (\S+)", head.decode())[0]
    lines = f"HTTP/1.1 101 OK\nUpgrade : websocket\nConnection: Upgrade\nSec-WebSocket-Accept: {accept_key(key)}\n\n"
    return lines.encode() + b"\x88\x02\x03\xe8"


@with_rows
async def test_requests_and_websockets_keep_every_byte_of_path_and_query(service: Service) -> None:
    for target in TARGETS:
        await run_curl(address(service, target))
    service.answer, service.closes = shaken, True
    for target in TARGETS:
        reader, writer = await asyncio.open_connection("127.0.0.1", service.site_port)
        writer.write(
            f"GET {target} HTTP/1.1\r\nHost: shop.localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            f"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n".encode()
        )
        assert (await reader.readline()).startswith(b"HTTP/1.1 101")
        writer.close()
    assert [head.split()[1].decode() for head in service.heard] == [*TARGETS, *TARGETS]


@with_rows
@pytest.mark.parametrize("target", [*TARGETS[:3], "/?state=" + "%22a%22," * 500], ids=range(4))
async def test_the_login_keeps_every_byte_of_path_and_query(
    service: Service, people: Any, target: str
) -> None:
    def through_the_login(to: str) -> str:
        people.bob.set_password("a long password")
        people.bob.save()
        browser = Client(headers={"host": urlsplit(to).netloc})
        login = browser.get(to)["Location"]
        back = browser.post(login, {"login": "bob", "password": "a long password"})["Location"]
        return str(browser.get(back)["Location"])

    await sync_to_async(PublishedService(people).ask)("publish", EnsembleID="shop", Port=80, Access="login")
    _, to = await run_curl("-H", "Accept: text/html", "-w", "%header{location}", address(service, target))
    enter = await sync_to_async(through_the_login)(to.decode())
    _, back = await run_curl("-w", "%header{location}", enter)
    assert back.decode() == (address(service, target) if target.startswith("//") else target)
