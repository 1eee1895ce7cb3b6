"""A link's bandwidth: bytes are sent for a while to a site that counts them. Over real connections."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import httpx
import pytest
import uvicorn

from capabilities.config.numbers import NUMBERS
from dmsweb.api.actor import MEASUREMENTS, PATH, BandwidthProbeMiddleware
from dmsweb.api.limits import BodyLimit
from node.peers.rules.delivery import Unreachable
from tests.support.services import wait_for
from workers.transport.https import HttpsTransport

pytestmark = pytest.mark.ci


async def elsewhere(scope, receive, send):
    await send({"type": "http.response.start", "status": 404, "headers": []})
    await send({"type": "http.response.body", "body": b"elsewhere"})


@pytest.fixture
def site() -> Iterator[tuple[str, BandwidthProbeMiddleware]]:
    with served(BandwidthProbeMiddleware(elsewhere)) as both:
        yield both


@contextmanager
def served(probe: BandwidthProbeMiddleware) -> Iterator[tuple[str, BandwidthProbeMiddleware]]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(BodyLimit(probe), log_level="error", lifespan="off"))
        thread = threading.Thread(target=server.run, kwargs={"sockets": [listener]}, daemon=True)
        thread.start()
        # Else the first measurement would be of how long it takes to start.
        wait_for(lambda: server.started, what="the site")
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}", probe
        finally:
            server.should_exit = True
            thread.join(10)


def test_bandwidth_endpoint_counts_bytes_and_passes_other_requests_on(
    site: tuple[str, BandwidthProbeMiddleware],
) -> None:
    address, _ = site
    assert httpx.post(f"{address}{PATH}", content=b"x" * 70_000).json() == {"bytes": 70_000}
    assert httpx.get(f"{address}{PATH}").text == "elsewhere"
    assert httpx.post(f"{address}{PATH}/", content=b"x").text == "elsewhere"
    assert httpx.post(f"{address}{PATH}", content=b"x" * (NUMBERS.request_max_bytes + 1)).status_code == 413


def test_loopback_bandwidth_is_measured_as_high(site: tuple[str, BandwidthProbeMiddleware]) -> None:
    # It is as narrow as the machine is busy: what is measured tells of both.
    wait_for(lambda: HttpsTransport().measure_bandwidth_kbps(site[0], 30.0) > 10_000, what="a high bandwidth")


def test_measuring_a_busy_or_unsupporting_site_raises_unreachable(
    site: tuple[str, BandwidthProbeMiddleware], monkeypatch: pytest.MonkeyPatch
) -> None:
    address = site[0]
    monkeypatch.setitem(NUMBERS.__dict__, "widths_at_once", 2)
    with (
        MEASUREMENTS.hold_slot(("127.0.0.1",)),
        pytest.raises(Unreachable, match="DMS_WIDTHS_AT_ONCE") as busy,
    ):
        HttpsTransport().measure_bandwidth_kbps(address, 3.0)
    assert busy.value.again
    with pytest.raises(Unreachable, match="404"):
        HttpsTransport().measure_bandwidth_kbps(f"{address}/other", 3.0)


def test_stalled_measurement_times_out_and_releases_its_slot() -> None:
    with served(BandwidthProbeMiddleware(elsewhere, within_s=0.1)) as (address, _):
        port = int(address.rpartition(":")[2])
        with socket.create_connection(("127.0.0.1", port), 10) as half:
            half.sendall(f"POST {PATH} HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nhalf".encode())
            assert b" 408 " in half.recv(100)
        assert MEASUREMENTS.used == 0
