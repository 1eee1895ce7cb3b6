"""Which of a site's addresses is used to measure the latency and bandwidth of the link to it."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from node.models import Peer
from node.outside import OUTSIDE
from node.peers.rules.delivery import Unreachable
from node.peers.services.connections import measure_peer_bandwidth_kbps, measure_peer_rtt_ms
from node.peers.services.peers import upsert_peer
from tests.support.node.fake_site import FakeSite, make_reachable
from tests.support.node.messaging import create_local_site
from tests.support.tls_proxy import run_tls_proxy
from workers.transport.https import HttpsTransport

pytestmark = pytest.mark.django_db(databases=["default", "nonces"])


class Wide(FakeSite):
    """A transport whose link can be measured."""

    def measure_bandwidth_kbps(self, address: str, timeout_s: float) -> float:
        return 1_000.0 if address.startswith("http") else 1.0


@pytest.fixture
def peer() -> Iterator[Peer]:
    other = FakeSite()
    with create_local_site(), make_reachable(other):
        found = upsert_peer(other.record(), "https")
        multiaddr = f"/ip4/127.0.0.1/tcp/7/p2p/{other.key.public.peer_id()}"
        Peer.objects.filter(pk=found.pk).update(
            addresses=[multiaddr, "http://127.0.0.1:7"], used_address=multiaddr
        )
        found.refresh_from_db()
        yield found


def test_bandwidth_is_measured_over_https_even_if_messages_use_another_transport(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(OUTSIDE.transports, "http", Wide())
    monkeypatch.setitem(OUTSIDE.transports, "https", Wide())
    assert measure_peer_bandwidth_kbps(peer.did, 1.0) == 1_000.0


def test_bandwidth_measurement_without_https_fails_with_a_reason(peer: Peer) -> None:
    with pytest.raises(Unreachable, match="only over HTTPS"):
        measure_peer_bandwidth_kbps(peer.did, 1.0)
    with pytest.raises(Unreachable, match="not known here"):
        measure_peer_bandwidth_kbps("did:key:znobody", 1.0)


class Answers(BaseHTTPRequestHandler):
    """Says yes to whatever comes."""

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    do_POST = do_GET  # noqa: N815 - the name that http.server asks for

    def log_message(self, *_: object) -> None:
        """Say nothing."""


@contextmanager
def answering() -> Iterator[tuple[str, int]]:
    server = ThreadingHTTPServer(("127.0.0.1", 0), Answers)
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    try:
        yield ("127.0.0.1", server.server_port)
    finally:
        server.shutdown()
        server.server_close()


def test_site_with_a_self_signed_certificate_can_be_measured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(OUTSIDE.transports, "https", HttpsTransport())
    other = FakeSite()
    with create_local_site(), answering() as upstream, run_tls_proxy(tmp_path) as proxy:
        proxy.upstream = upstream
        address = f"https://127.0.0.1:{proxy.port}"
        upsert_peer(other.record(addresses=[address], tls=proxy.fingerprint), "https")
        assert measure_peer_rtt_ms(other.did) > 0
        assert measure_peer_bandwidth_kbps(other.did, 30.0) > 0
