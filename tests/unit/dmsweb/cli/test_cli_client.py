"""The client of the command line against servers of the test: proxies, certificates, streams and faults."""

import json
import os
import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from capabilities.rules.refusal import Refusal
from dmsweb.client.transport import Transport
from dmsweb.home import Home
from dmsweb.setup.certificate import ensure_certificate


class Echo(BaseHTTPRequestHandler):
    """Shows what was asked, as a site or as a proxy. The stream at /cut breaks off, and then its right has ended."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):  # noqa: N802
        if not self.path.endswith("/cut"):
            self.do_POST()
        elif self.server.read.is_set():
            self._answer(403, {"type": "urn:dms:problem:ended", "detail": "the share has ended"})
        else:
            self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n")
            self.server.read.wait(10)
            self.close_connection = True

    def do_POST(self):  # noqa: N802
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        if self.path.endswith("/drop"):
            self.server.dropped += 1
            self.close_connection = True
            return
        told = {"path": self.path, "size": len(body), "login": self.headers["Proxy-Authorization"]}
        self._answer(200, told | {"server": self.server.server_port, "caller": self.client_address[1]})

    def _answer(self, status, document):
        data = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *arguments):
        pass


@contextmanager
def serving(certified: Home | None = None):
    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        server.read, server.dropped = threading.Event(), 0
        server.url = f"{'https' if certified else 'http'}://127.0.0.1:{server.server_port}"
        if certified:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(
                certified.path("tls", "certificate.pem"), certified.path("tls", "key.pem")
            )
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch):
    for name in list(os.environ):
        if name.lower().endswith("_proxy") or name.startswith("SSL_CERT_"):
            monkeypatch.delenv(name)


@pytest.fixture
def server():
    with serving() as running:
        yield running


@pytest.fixture
def home(tmp_path):
    return certified(tmp_path / "home")


def certified(folder):
    home = Home(folder)
    home.path("tls").mkdir(parents=True)
    ensure_certificate(home)
    return home


def ask(url, home, *, local=False):
    client = Transport(url, "token", local, home)
    with client.http:
        return client.get("/x")


@pytest.mark.parametrize("variable", ["http_proxy", "HTTP_PROXY", "ALL_PROXY"])
def test_only_another_site_is_asked_through_the_proxy(server, home, monkeypatch, variable):
    with serving() as proxy:
        monkeypatch.setenv(variable, f"a:b%40@127.0.0.1:{proxy.server_port}")
        answer = ask(server.url, home)
        assert (answer["server"], answer["path"]) == (proxy.server_port, f"{server.url}/api/v1/x")
        assert answer["login"] == "Basic YTpiQA=="
        assert ask(server.url, home, local=True)["server"] == server.server_port
        monkeypatch.setenv("NO_PROXY", "example.org, 127.0.0.1")
        assert ask(server.url, home)["server"] == server.server_port


def test_the_own_site_must_show_the_certificate_of_the_home(home, tmp_path):
    with serving(home) as server:
        assert ask(server.url, home, local=True)["path"] == "/api/v1/x"
        with pytest.raises(Refusal, match="no site runs"):
            ask(server.url, certified(tmp_path / "other"), local=True)


def test_another_site_needs_a_trusted_certificate(home):
    with (
        serving(home) as server,
        pytest.raises(Refusal, match="is not trusted: self.signed"),
    ):
        ask(server.url, home)


def test_a_stream_arrives_at_once_and_says_why_it_broke_off(server, home):
    client = Transport(server.url, "token", False, home)
    with client.http:
        chunks = client.stream("/cut")
        assert next(chunks) == b"first"
        server.read.set()
        with pytest.raises(Refusal, match="the share has ended"):
            next(chunks)


def test_call_is_not_repeated_at_a_site_that_ignores_idempotency_keys(server, home):
    client = Transport(server.url, "token", False, home)
    with client.http, pytest.raises(Refusal) as raised:
        client.call("/drop", {})
    assert (raised.value.code, server.dropped) == ("connection_lost", 1)
    assert "may have carried out" in raised.value.hint


def test_calls_share_a_connection_and_arrive_whole(server, home):
    client = Transport(server.url, "token", False, home)
    with client.http:
        first = client.get("/a b", all=True, kind=["x", "ü"], after=None)
        second = client.send_bytes("/x", bytes(200_001))
    assert first["path"] == "/api/v1/a%20b?all=true&kind=x&kind=%C3%BC&after="
    assert (second["size"], second["caller"]) == (200_001, first["caller"])
