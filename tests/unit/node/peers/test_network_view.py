"""What is said of the libp2p host where none runs, or where it has just gone."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import decode_did_key
from capabilities.rules.refusal import Refusal
from dmsweb.home import Home
from node.models import NetworkHost, Peer
from node.outside import OUTSIDE
from node.peers.behaviors.peers import build_peer_entry
from node.peers.rules.delivery import Unreachable
from node.peers.rules.multiaddr import is_multiaddr
from node.peers.services import host, network, sending
from tests.support.node.fake_p2p_host import did_number

pytestmark = pytest.mark.django_db
DID = did_number(1)
LOOPBACK, REMOTE = (
    f"/ip4/{ip}/tcp/9000/p2p/{decode_did_key(DID).peer_id()}" for ip in ("127.0.0.1", "192.0.2.1")
)


class Gone:
    """A host whose socket has nobody behind it."""

    def query_host(self, what: str, timeout_s: float) -> Any:
        raise Unreachable("connect", "its connections end at once")


def said(what: str) -> Refusal:
    with pytest.raises(Refusal) as caught:
        host.query_p2p_host(what)
    assert (caught.value.code, caught.value.status) == ("no_libp2p_host", 409)
    return caught.value


def test_disabled_or_never_started_libp2p_host_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DMS_P2P", "off")
    assert "turned off (DMS_P2P)" in said("dht").detail
    monkeypatch.delenv("DMS_P2P")
    assert "not needed" in said("score").detail
    monkeypatch.setenv("DMS_P2P", "on")
    assert "has run here" in said("score").detail


@pytest.fixture
def supervised_home(tmp_path: Path, settings: Any, monkeypatch: pytest.MonkeyPatch) -> Home:
    """A home with default settings, whose host starts on demand. Nothing waits for that start."""
    monkeypatch.delenv("DMS_P2P")
    monkeypatch.setattr(host, "NUMBERS", replace(NUMBERS, p2p_start_s=0.0))
    settings.DMS_HOME = home = Home(tmp_path)
    home.create()
    home.p2p_on_demand_file.touch()
    return home


@pytest.mark.parametrize(
    ("addresses", "has_endpoint", "is_needed"),
    [
        (["https://lab.example", LOOPBACK], False, False),
        (["https://lab.example", REMOTE], False, False),
        (["http://127.0.0.1:8765", LOOPBACK], False, False),
        (["http://127.0.0.1:8765", LOOPBACK], True, False),
        ([REMOTE], True, False),
        ([], False, False),
        ([REMOTE], False, True),
        ([LOOPBACK], False, True),
        (["http://127.0.0.1:8765", REMOTE], False, True),
    ],
)
def test_only_a_peer_without_another_route_starts_the_host(
    supervised_home: Home,
    monkeypatch: pytest.MonkeyPatch,
    addresses: list[str],
    has_endpoint: bool,
    is_needed: bool,
) -> None:
    monkeypatch.setattr(sending, "is_endpoint_enabled", lambda: True)
    peer = Peer.objects.create(did=DID, addresses=addresses, endpoint_key="ab" * 32 * has_endpoint)
    assert network.has_libp2p_only_peer() is is_needed
    dialled = host.select_usable_addresses(sending.list_peer_addresses(peer))
    assert any(map(is_multiaddr, dialled)) is is_needed
    assert supervised_home.p2p_needed_file.exists() is is_needed


def test_addresses_of_an_earlier_host_are_published_only_if_it_is_needed(supervised_home: Home) -> None:
    NetworkHost.objects.create(pk=NetworkHost.ONE, state=NetworkHost.State.DOWN, addresses=[LOOPBACK])
    assert host.list_own_multiaddrs() == []
    assert host.read_p2p_host_state()["state"] == "off"
    Peer.objects.create(did=DID, addresses=["https://lab.example"])
    assert host.fetch_p2p_host_table("dht", []) == []
    host.start_p2p_host()
    assert host.list_own_multiaddrs() == [LOOPBACK]


@pytest.mark.usefixtures("supervised_home")
def test_slow_start_of_the_host_is_reported_as_such(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = iter([True, False])
    monkeypatch.setattr(host, "_was_requested_recently", lambda: next(answers))
    with pytest.raises(Unreachable, match="still being installed or started"):
        host.start_p2p_host()


def test_libp2p_host_that_just_stopped_is_not_a_server_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DMS_P2P", raising=False)
    monkeypatch.setattr(OUTSIDE, "network", Gone())
    NetworkHost.objects.create(pk=NetworkHost.ONE, state=NetworkHost.State.UP, beat_at=timezone.now())
    assert "connections end at once" in said("dht").detail


@pytest.mark.parametrize(("pinged", "told"), [(4.0, 4.0), (None, 90.0)])
def test_round_trip_time_prefers_pings_of_the_live_connection(pinged: float | None, told: float) -> None:
    # What a hello takes is mostly the work of both sites.
    live: dict[str, Any] = {"rtt_ms": pinged, "score": 1.0, "topics": []}
    assert build_peer_entry(Peer(did="did:key:z6Mk", rtt_ms=90.0), live)["rtt_ms"] == told
