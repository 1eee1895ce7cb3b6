"""The settings in deploy/, read by the programs they are for, as Debian ships them."""

import json
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import httpx
import pytest

from tests.integration.proxies import PROXIES
from tests.support.services import find_free_port
from tests.support.tls_proxy import TlsProxy


class Echo(BaseHTTPRequestHandler):
    """Answers with the headers that have come."""

    def do_GET(self) -> None:
        body = json.dumps({name.lower(): value for name, value in self.headers.items()}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Say nothing."""


@pytest.fixture
def upstream() -> Iterator[int]:
    server = HTTPServer(("127.0.0.1", 0), Echo)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield server.server_address[1]
    server.shutdown()
    thread.join()
    server.server_close()


@pytest.mark.parametrize("name", PROXIES)
def test_proxy_configs_forward_client_address_and_scheme_and_log_no_secrets(
    name: str, tmp_path: Path, upstream: int
) -> None:
    certificate = TlsProxy(tmp_path).certificate
    plain, secure = find_free_port(), find_free_port()
    trust = ssl.create_default_context(cafile=str(certificate))
    told = {"X-Forwarded-For": "203.0.113.9", "X-Forwarded-Proto": "http"}
    with (
        PROXIES[name](tmp_path, secure, plain, upstream),
        httpx.Client(verify=trust, trust_env=False, timeout=60) as client,
    ):
        seen = client.get(f"https://localhost:{secure}/", headers=told).json()
        for secret in ("login/link/S3cr3t", "account/oidc/oidc/login/callback/?code=S3cr3t"):
            client.get(f"https://localhost:{secure}/{secret}", headers={"Referer": "https://x/S3cr3t"})
        if name == "nginx":  # Caddy sends visitors to https by itself
            moved = client.get(f"http://localhost:{plain}/x", headers={"Host": "dms.example.org"})
            assert moved.headers["Location"] == "https://dms.example.org/x"
    assert seen["x-forwarded-for"] == "127.0.0.1"
    assert (seen["x-forwarded-proto"], seen["host"]) == ("https", f"localhost:{secure}")
    if name == "nginx":
        logged = (tmp_path / "access.log").read_text()
        assert "/login/callback/" in logged and "S3cr3t" not in logged
