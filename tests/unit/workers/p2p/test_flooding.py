"""Peers flood a host, one in every way at once and one with good envelopes; the others go on being answered."""

import functools
import json
import subprocess
import sys
import time
from collections import Counter

import pytest

pytest.importorskip("libp2p")

import psutil

from capabilities.config.numbers import NUMBERS
from node.actors.rules.envelope import Envelope
from tests.support.examples import is_soak
from tests.support.node.p2p_hosts import run_hosts
from tests.support.services import wait_for
from tests.support.site import ROOT

gossip = pytest.importorskip("workers.p2p.loop.gossip")
pytestmark = [pytest.mark.release, pytest.mark.xdist_group("libp2p")]
FLOOD_S, MEMORY_MIB = 20.0 if is_soak() else 8.0, 128


def test_others_are_answered_while_two_peers_flood_and_both_are_banned_with_the_reason(monkeypatch):
    # A busy machine reads hardly more in a second than a neighbour may send in it.
    monkeypatch.setattr(gossip, "AdmissionLimits", functools.partial(gossip.AdmissionLimits, per_s=1.0))
    with run_hosts() as make:
        host = make()
        other = make(bootstrap=(host.addresses[0],))
        wait_for(lambda: len(other.peers().get(host.peer_id, {}).get("topics", [])) == 4)
        wait_for(lambda: len(host.peers().get(other.peer_id, {}).get("topics", [])) == 4)

        def heard():
            return [Envelope.parse(one).sender for one in host.gossiped]

        before = psutil.Process().memory_info().rss
        command = [sys.executable, "-m", "bench.flooder", host.addresses[0], str(FLOOD_S)]
        with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as flood:
            assert flood.stdout
            flooders = json.loads(flood.stdout.readline())["ids"]
            begun = time.monotonic()

            def scores():
                rows = host.look("score")
                return [rows.get(one, {}) for one in flooders]

            wait_for(lambda: all(told.get("BannedFor", 0) > 0 for told in scores()))
            heard_s, took = time.monotonic() - begun, list[float]()
            while flood.poll() is None:
                begun = time.monotonic()
                Envelope.parse(other.send_envelope(host.addresses[0], other.envelope(host.handle))).verify()
                took.append(time.monotonic() - begun)
                if other.handle not in heard():
                    other.publish("/nunet/revocation", other.broadcast("/nunet/revocation"))
            sent = json.loads(flood.stdout.readline())
        assert flood.returncode == 0
        # A flood keeps each of them waiting, a machine that stands still for a moment one.
        assert all(one_s < 5.0 for one_s in sorted(took)[:-1])
        assert sent["half open"] == 500
        assert sent["replayed"] > 100
        # What is no message came to nobody; of the good ones as many as one author may say, and what the other said.
        wait_for(lambda: other.handle in heard())
        told = Counter(heard())
        assert len(told) == 2
        most = NUMBERS.gossip_author_burst + NUMBERS.gossip_author_per_s * heard_s
        assert sum(told.values()) - told[other.handle] <= most
        assert psutil.Process().memory_info().rss - before < MEMORY_MIB << 20
        for row in scores():
            assert (row["Standing"], row["Meaning"]) == ("graylisted", "its messages are ignored")
            assert row["BanReason"]
            assert any(reason["worth"] < 0 for reason in row["Reasons"])
        assert host.look("score")[other.peer_id]["Score"] >= 0
        assert not host.ended
