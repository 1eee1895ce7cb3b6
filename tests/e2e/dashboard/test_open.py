"""Services on origins of their own: requests and answers of any size, WebSockets, and who gets in."""

import hashlib
import os
import socket
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest
from playwright.sync_api import Browser, expect
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import ClientConnection, connect
from websockets.typing import Origin, Subprotocol

from tests.e2e.browser import Visitor, log_in, open_window
from tests.integration.proxies import caddy
from tests.support.curl import each_offer, post_with_curl
from tests.support.live.operations import deploy, make_ensemble, shut_down, wait_for_status
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site
from tests.support.tls_proxy import TlsProxy
from tests.support.web_service import PIECE, PORT, build_web_image

SIZE_MIB = 32


@dataclass
class Service:
    """An opened service: its host, and the cookie of a visit. Names below localhost need no name server."""

    host: str
    cookie: str

    @property
    def port(self) -> int:
        return int(self.host.rpartition(":")[2])

    def client(self, **headers: str) -> httpx.Client:
        """Return a client that sends what a browser would."""
        own = {"Host": self.host, "Cookie": self.cookie} | headers
        return httpx.Client(
            base_url=f"http://127.0.0.1:{self.port}", headers=own, trust_env=False, timeout=60
        )

    def socket(self, path: str, **options: object) -> ClientConnection:
        """Open a WebSocket to the service."""
        return connect(
            f"ws://{self.host}{path}",
            sock=socket.create_connection(("127.0.0.1", self.port)),
            additional_headers={"Cookie": self.cookie},
            proxy=None,
            max_size=None,
            **{"origin": Origin(f"http://{self.host}")} | options,  # type: ignore[arg-type]
        )


@pytest.fixture(scope="module")
def image() -> Iterator[str]:
    with build_web_image() as built:
        yield built


@pytest.fixture(scope="module")
def deployment(site: Site, image: str) -> Iterator[str]:
    """A service whose image names its port."""
    tree = make_ensemble("", image=image)
    one = tree["allocations"]["one"]
    del one["execution"]["cmd"]
    one["resources"] |= {"cpu": {"cores": 0.5}, "ram": {"size": "256MiB"}}
    made = deploy(site, tree, Name="Web Page")
    wait_for_status(site, made, "Running")
    yield made
    shut_down(site, made)


@pytest.fixture(scope="module")
def service(site: Site, browser: Browser, cookies: str, deployment: str) -> Service:
    """One visit for the tests that do not end it."""
    with open_window(browser, site, state=cookies) as window:
        visited = open_service(window, deployment)
        assert window.complaints == []
    return visited


def open_service(window: Visitor, deployment: str) -> Service:
    """Begin a visit with the service's button."""
    page = window.open(f"/deployments/{deployment}/")
    with window.context.expect_page() as opened:
        page.get_by_role("link", name=f"Open port {PORT} of one").click()
    opened.value.wait_for_load_state()
    host = urlsplit(opened.value.url).netloc
    (cookie,) = [
        one for one in window.context.cookies(f"http://{host}") if one["name"].startswith("dms_visit")
    ]
    assert (cookie["httpOnly"], cookie["domain"]) == (True, host.partition(":")[0])
    return Service(host, f"{cookie['name']}={cookie['value']}")


def test_a_service_sees_its_own_request_and_nothing_of_the_site(service: Service) -> None:
    assert service.host.startswith("web-page.localhost:")
    own = f"a=1; {service.cookie}; dms_session_{service.port}=secret; __Host-dms_csrf_1=secret; b=2"
    with service.client(Cookie=own) as http:
        answer = http.get(
            "/some%20where/?q=%2F&x",
            headers={"X-Forwarded-For": "1.2.3.4", "Connection": "X-Odd", "X-Odd": "1"},
        )
    found = answer.json()
    assert (found["path"], found["query"]) == ("/some where/", "q=%2F&x")
    headers = found["headers"]
    assert (headers["host"], headers["cookie"]) == (service.host, "a=1; b=2")
    assert (headers["x-forwarded-for"], headers["x-forwarded-host"]) == ("127.0.0.1", service.host)
    assert "x-odd" not in headers
    # It can neither set cookies for other hosts, nor the one of the visit, nor delete those of the site.
    assert answer.headers.get_list("set-cookie") == ["mine=1; Path=/"]
    assert "clear-site-data" not in answer.headers


def test_bodies_of_any_size_pass_both_ways(service: Service) -> None:
    blob = os.urandom(1 << 20)
    with service.client() as http:
        for body, length in (
            (blob * SIZE_MIB, SIZE_MIB << 20),
            ((blob for _ in range(SIZE_MIB)), SIZE_MIB << 20),
        ):
            assert (
                http.post("/hash", content=body).text
                == f"{length} {hashlib.sha256(blob * SIZE_MIB).hexdigest()}"
            )
        assert http.get(f"/big?{SIZE_MIB}").content == PIECE * (SIZE_MIB * 4)
        # The answer comes while the request is still being sent, and is larger than all buffers.
        assert http.post("/echo", content=blob * 16).content == blob * 16
        assert http.head("/big?1").headers["content-length"] == str(1 << 20)


@each_offer
def test_a_service_gets_the_body_of_a_request_that_offers_an_upgrade(service: Service, offer) -> None:
    bodies = ["hello", "x" * 100_000, "again"]
    headers = ("-H", f"Host: {service.host}", "-H", f"Cookie: {service.cookie}")
    answers = post_with_curl(f"http://127.0.0.1:{service.port}/hash", bodies, *offer, *headers)
    assert answers == [f"{len(body)} {hashlib.sha256(body.encode()).hexdigest()}" for body in bodies]


def test_messages_of_websockets_pass_unchanged(service: Service) -> None:
    with service.socket("/socket?x=1", subprotocols=[Subprotocol("v1.kernel")]) as talk:
        assert talk.subprotocol == "v1.kernel"
        for message in ("grüße", b"\x00\xff", os.urandom(3 << 20)):
            talk.send(message)
            assert talk.recv(timeout=30) == message
        talk.send("end")
        with pytest.raises(ConnectionClosed) as closed:
            talk.recv(timeout=30)
        assert closed.value.rcvd is not None
        assert (closed.value.rcvd.code, closed.value.rcvd.reason) == (4321, "as you wish")
    with pytest.raises(InvalidStatus, match="403"):
        service.socket("/other")
    # A page of another service or of the site cannot use the visit.
    with pytest.raises(InvalidStatus, match="403"):
        service.socket("/socket", origin=Origin(f"http://other.localhost:{service.port}"))


def test_browser_sends_no_cookie_of_the_dashboard_to_a_public_port(
    site: Site, window: Visitor, image: str
) -> None:
    port = find_free_port()
    site.cli("run", "--detach", "--name", "echo", "--cpu", "0.5", "-p", f"127.0.0.1:{port}:{PORT}", image)
    try:
        wait_for(lambda: _answers(port), what="the service's answer")
        for host in ("127.0.0.1", "localhost"):
            window.page.goto(site.url.replace("127.0.0.1", host))
            expect(window.page.locator(".avatar-button")).to_be_visible()
            window.page.goto(f"http://{host}:{port}/")
            expect(window.page.locator("body")).to_contain_text("user-agent")
            expect(window.page.locator("body")).not_to_contain_text("cookie")
    finally:
        site.cli("delete", "echo", "--stop", "--yes")


def _answers(port: int) -> bool:
    with suppress(httpx.TransportError):
        return httpx.get(f"http://127.0.0.1:{port}/", trust_env=False).is_success
    return False


def published(site: Site, *words: str) -> str:
    return str(site.json("publish", "Web Page", str(PORT), *words)["address"])


def test_a_published_service_opens_without_a_login_until_its_owner_takes_that_back(
    site: Site, service: Service
) -> None:
    with service.client(Cookie="") as http:
        link = urlsplit(published(site, "--to", "link", "--for", "1h"))
        entered = http.get(f"{link.path}?{link.query}")
        assert (entered.status_code, entered.headers["location"]) == (303, "/")
        visitor = {"Cookie": entered.headers["set-cookie"].partition(";")[0]}
        assert "dms_visit" not in http.get("/", headers=visitor).json()["headers"].get("cookie", "")
        assert http.get("/").status_code == 401
        # A new link ends the former one.
        published(site, "--to", "link")
        wait_for(lambda: http.get("/", headers=visitor).status_code == 401, what="the end of the link")
        assert "expired" in http.get(f"{link.path}?{link.query}").text
        published(site, "--to", "everybody")
        elsewhere = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "cors", "Sec-Fetch-Dest": "empty"}
        wait_for(lambda: http.get("/", headers=elsewhere).status_code == 200, what="an answer to everybody")
        published(site, "--to", "login")
        wait_for(lambda: http.get("/").status_code == 401, what="the end of its publication")


def test_a_service_gets_a_domain_and_a_certificate_of_its_own(
    site: Site, deployment: str, tmp_path: Path
) -> None:
    published(site, "--to", "everybody", "--domain", "Notebook.Example.org")
    secure = find_free_port()
    TlsProxy(tmp_path)  # makes the certificate that the site has in `caddy`

    def asked(name: str) -> httpx.Response:
        with httpx.Client(verify=False, trust_env=False, timeout=60) as http:  # noqa: S501 - its own authority
            options = {"headers": {"Host": f"{name}:{secure}"}, "extensions": {"sni_hostname": name}}
            return http.get(f"https://127.0.0.1:{secure}/", **options)  # type: ignore[arg-type]

    with caddy(tmp_path, secure, find_free_port(), site.document["port"]):
        wait_for(lambda: asked("notebook.example.org").status_code == 200, what="the service")
        assert asked("notebook.example.org").json()["headers"]["host"] == f"notebook.example.org:{secure}"
        with pytest.raises(httpx.ConnectError):
            asked("other.example.org")
    refused = site.cli("publish", "Web Page", str(PORT), "--domain", "localhost", check=False)
    assert "is not a domain" in refused.stderr
    local = urlsplit(published(site, "--to", "login", "--domain", ""))
    with Service(local.netloc, "").client() as http:
        wait_for(lambda: http.get("/").status_code == 401, what="the end of its publication")


def test_service_requires_login_and_logout_ends_access(site: Site, window: Visitor, deployment: str) -> None:
    # Other tests still need the shared login.
    window.context.clear_cookies()
    log_in(window)
    service = open_service(window, deployment)
    with service.client(Cookie="") as http:
        assert http.get("/").status_code == 401
        asked = http.get("/a?b=1", headers={"Accept": "text/html"})
        assert asked.status_code == 302
        name = service.host.partition(".")[0]
        assert asked.headers["location"] == f"{site.url}/open/{name}/?path=%2Fa%3Fb%3D1"
    with service.client(Host=f"nobody.localhost:{service.port}") as http:
        assert http.get("/").status_code == 404
    with service.client() as http:
        # The site's own pages are not below the service's host, and a ticket is needed to enter.
        assert http.get("/deployments/").json()["path"] == "/deployments/"
        assert http.get("/.dms/enter?ticket=x").status_code == 403
        # Other origins may only link to it.
        other = {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Mode": "no-cors", "Sec-Fetch-Dest": "image"}
        assert http.get("/", headers=other).status_code == 403
        link = other | {"Sec-Fetch-Mode": "navigate", "Sec-Fetch-Dest": "document"}
        assert http.get("/", headers=link).status_code == 200
        assert http.post("/", headers=link).status_code == 403
        with http.stream("GET", "/slow") as lasting:
            lines = lasting.iter_lines()
            assert next(lines) == "line"
            window.open("/")
            window.page.locator(".avatar-button").click()
            window.page.get_by_role("button", name="Log out").click()
            window.page.wait_for_url("**/login/**")
            began = time.monotonic()
            with pytest.raises(httpx.RemoteProtocolError):
                for _ in lines:
                    assert time.monotonic() - began < 20  # a regular check comes after 30 s
        wait_for(lambda: http.get("/").status_code == 401, what="the end of the visit")
