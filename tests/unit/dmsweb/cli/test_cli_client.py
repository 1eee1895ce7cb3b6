"""The client of the command line against servers of the test: proxies, certificates, streams and faults."""

import json
import os
import socket
import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from websockets.exceptions import WebSocketException
from websockets.sync.client import connect

from capabilities.rules.refusal import Refusal
from dmsweb.client.sockets import build_websocket_arguments, build_websocket_refusal
from dmsweb.client.transport import Transport
from dmsweb.home import Home
from dmsweb.setup.certificate import ensure_certificate


class Echo(BaseHTTPRequestHandler):
    """Shows what was asked, as a site or as a proxy. The stream at /cut breaks off, and then its right has ended."""

    protocol_version = "HTTP/1.1"

    def do_CONNECT(self):  # noqa: N802
        self.send_error(407)

    def do_GET(self):  # noqa: N802
        if "/status/" in self.path:
            self.send_response(int(self.path[-3:]))
            self.send_header("Location", "https://site.example/")
            self.send_header("Content-Length", "0")
            self.end_headers()
        elif not self.path.endswith("/cut"):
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
def test_proxy_is_used_only_for_remote_sites(server, home, monkeypatch, variable):
    with serving() as proxy:
        monkeypatch.setenv(variable, f"a:b%40@127.0.0.1:{proxy.server_port}")
        answer = ask(server.url, home)
        assert (answer["server"], answer["path"]) == (proxy.server_port, f"{server.url}/api/v1/x")
        assert answer["login"] == "Basic YTpiQA=="
        assert ask(server.url, home, local=True)["server"] == server.server_port
        monkeypatch.setenv("NO_PROXY", "example.org, 127.0.0.1")
        assert ask(server.url, home)["server"] == server.server_port


def open_websocket(url, home):
    client = Transport(url, "token", False, home)
    address, options = build_websocket_arguments(client, "/ws/live/")
    with pytest.raises((OSError, WebSocketException)) as raised, connect(address, **options):
        pass
    raise build_websocket_refusal(client, raised.value)


@pytest.mark.parametrize("contact", [ask, open_websocket])
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_dead_proxy_is_named_without_its_password(home, monkeypatch, contact, scheme):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        monkeypatch.setenv("ALL_PROXY", f"http://me:secret@{address}")
        with pytest.raises(Refusal, match=f"the proxy http://{address} failed") as raised:
            contact(f"{scheme}://{address}", home)
    assert "ALL_PROXY" in raised.value.hint
    assert "secret" not in raised.value.detail_with_hint


@pytest.mark.parametrize("contact", [ask, open_websocket])
def test_refused_proxy_tunnel_error_names_the_proxy(server, home, monkeypatch, contact):
    monkeypatch.setenv("https_proxy", server.url)
    with pytest.raises(Refusal, match=f"the proxy {server.url} failed.*407"):
        contact(server.url.replace("http", "https"), home)


@pytest.mark.parametrize(
    ("path", "code"),
    [("/status/407", "unreachable"), ("/status/502", "refused"), ("/drop", "connection_lost")],
)
def test_failure_behind_a_proxy_has_the_expected_error_code(server, home, monkeypatch, path, code):
    monkeypatch.setenv("http_proxy", server.url)
    client = Transport(server.url, "token", False, home)
    with client.http, pytest.raises(Refusal, match=f"the proxy {server.url}") as raised:
        client.get(path)
    assert raised.value.code == code


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("https_proxy", "socks5://me:secret@127.0.0.1:1080"),
        ("https_proxy", "http://me:secret@127.0.0.1:port"),
        ("SSL_CERT_FILE", "/missing/authorities.pem"),
    ],
)
def test_invalid_proxy_variable_is_named_in_the_error(server, home, monkeypatch, variable, value):
    monkeypatch.setenv(variable, value)
    with pytest.raises(Refusal, match=variable) as raised:
        ask(server.url.replace("http", "https"), home)
    assert "secret" not in raised.value.detail


@pytest.mark.parametrize("contact", [ask, open_websocket])
def test_unresolvable_host_name_is_explained(server, home, monkeypatch, contact):
    def fail_lookup(*arguments):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", fail_lookup)
    with pytest.raises(Refusal, match="cannot be resolved: Name or service not known"):
        contact(server.url, home)


def test_https_to_a_plain_http_server_is_explained(server, home):
    with pytest.raises(Refusal, match="does not answer with TLS"):
        ask(server.url.replace("http", "https"), home)
    client = Transport(server.url, "token", False, home)
    with client.http, pytest.raises(Refusal, match="redirects to 'https://site.example/'"):
        client.get("/status/301")


def test_local_site_must_present_the_certificate_stored_in_its_home(home, tmp_path):
    with serving(home) as server:
        assert ask(server.url, home, local=True)["path"] == "/api/v1/x"
        with pytest.raises(Refusal, match="no site runs"):
            ask(server.url, certified(tmp_path / "other"), local=True)


def test_remote_site_needs_a_trusted_certificate(home):
    with (
        serving(home) as server,
        pytest.raises(Refusal, match="is not trusted: self.signed"),
    ):
        ask(server.url, home)


def test_stream_is_unbuffered_and_reports_why_it_ended_early(server, home):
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


def test_calls_reuse_one_connection_and_keep_path_and_body_intact(server, home):
    client = Transport(server.url, "token", False, home)
    with client.http:
        first = client.get("/a b", all=True, kind=["x", "ü"], after=None)
        second = client.send_bytes("/x", bytes(200_001))
    assert first["path"] == "/api/v1/a%20b?all=true&kind=x&kind=%C3%BC&after="
    assert (second["size"], second["caller"]) == (200_001, first["caller"])
