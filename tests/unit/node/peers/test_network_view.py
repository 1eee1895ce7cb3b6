"""What is said of the libp2p host where none runs, or where it has just gone."""

from __future__ import annotations

from typing import Any

import pytest
from django.conf import settings
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from node.models import NetworkHost, Peer
from node.outside import OUTSIDE
from node.peers.behaviors.peers import build_peer_entry
from node.peers.rules.delivery import Unreachable
from node.peers.services import host

pytestmark = pytest.mark.django_db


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
    settings.DMS_HOME.network_needed_file.unlink(missing_ok=True)  # saving any peer creates it
    assert "has run here" in said("score").detail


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
