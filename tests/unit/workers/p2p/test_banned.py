"""Who is banned: nothing of it is taken in, and it is neither dialled nor greeted."""

import time
from dataclasses import replace
from pathlib import Path

import pytest

pytest.importorskip("libp2p")

from capabilities.rules.refusal import Refusal
from node.actors.rules.envelope import Envelope
from node.p2p.scores import PeerScores, ScoreEvent
from node.peers.rules.delivery import Unreachable
from tests.support.node.p2p_hosts import RunningHost, run_hosts
from tests.support.services import wait_for
from workers.p2p.loop.gossip import save_peer_scores
from workers.p2p.loop.outside import SiteResponse, WantedPeer

links = pytest.importorskip("workers.p2p.loop.links")
pytestmark = [pytest.mark.ci, pytest.mark.xdist_group("libp2p"), pytest.mark.usefixtures("short_intervals")]


def banning(path: Path, banned: RunningHost) -> Path:
    """Return what a host has kept that has banned this one."""
    scores, now = PeerScores(), time.time()
    scores.record_event(banned.peer_id, ScoreEvent.INVALID, now, 10)
    save_peer_scores(path, scores.list_scores_to_store(now))
    return path


def test_messages_from_a_banned_site_are_refused_except_replies(tmp_path, monkeypatch):
    with run_hosts() as make:
        banned = make()
        host = make(scores=banning(tmp_path / "scores", banned))
        said: list[Refusal] = []

        def asks_back(data: bytes, peer_id: str) -> SiteResponse:
            # While it is waited for its answer.
            with pytest.raises(Unreachable) as refused:
                banned.send_envelope(host.addresses[0], banned.envelope(host.handle))
            said.append(refused.value)
            return answers(data, peer_id)

        answers = banned.receive
        monkeypatch.setattr(banned, "receive", asks_back)
        Envelope.parse(host.send_envelope(banned.addresses[0], host.envelope(banned.handle))).verify()
        assert ["is banned here" in refusal.detail for refusal in said] == [True]
        assert not host.seen


def test_banned_peer_is_neither_dialled_nor_greeted(tmp_path, monkeypatch):
    monkeypatch.setattr(links, "NUMBERS", replace(links.NUMBERS, p2p_wanted_look_s=0.1))
    with run_hosts() as make:
        banned, other, third = make(), make(), make()
        host = make(scores=banning(tmp_path / "scores", banned))
        host.wants = [WantedPeer(one.peer_id, one.addresses) for one in (banned, other)]
        wait_for(lambda: other.peer_id in host.met_with)
        # It is dialled at a later look than who is banned would have been.
        host.wants = [*host.wants, WantedPeer(third.peer_id, third.addresses)]
        wait_for(lambda: third.peer_id in host.met_with)
        assert banned.peer_id not in host.peers()
        banned.wants = [WantedPeer(host.peer_id, host.addresses)]
        wait_for(lambda: banned.peer_id in host.peers())
        last = make(bootstrap=(host.addresses[0],))
        wait_for(lambda: last.peer_id in host.met_with)
        assert banned.peer_id not in host.met_with
