"""Scores and bans are there after the host has been started anew; a ban ends by time all the same."""

from __future__ import annotations

import json
import time
from dataclasses import replace

import pytest

pytest.importorskip("libp2p")

from node.actors.rules.envelope import Envelope
from node.network.claims import MemberClaim, MemberState
from node.network.members import MembershipConfig, RosterMember, compute_member_state
from node.network.scores import PeerScore, PeerScores, ScoreEvent
from node.peers.rules.delivery import Unreachable
from tests.support.node.p2p_hosts import is_gossiping, run_hosts
from tests.support.services import wait_for
from workers.p2p.loop.storage import (
    load_network_members,
    load_peer_scores,
    save_network_members,
    save_peer_scores,
)

members = pytest.importorskip("workers.p2p.loop.members")
pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("libp2p")]


def told(host, of):
    return host.look("score").get(of.peer_id, {})


def on_all_topics(one, other):
    return len(one.peers().get(other.peer_id, {}).get("topics", [])) == 4


def authors(host):
    return [Envelope.parse(one).sender for one in host.gossiped]


def test_ban_survives_a_restart_until_it_expires(tmp_path, monkeypatch):
    # Nobody passes on what another one has said.
    monkeypatch.setattr(members.MembershipService, "wanted", lambda _: [])
    kept = tmp_path / "p2p.scores"
    with run_hosts() as make:
        host = make(scores=kept)
        other = make(bootstrap=(host.addresses[0],))
        assert host.plan
        assert other.plan
        wait_for(lambda: is_gossiping(other, host))
        for wrong in (b"no json", b"none either"):
            other.publish("/nunet/hello", wrong)
        wait_for(lambda: told(host, other).get("BannedFor", 0) > 0)
        wait_for(
            lambda: (
                kept.exists() and any(row["banned_until"] for row in json.loads(kept.read_text())["scores"])
            )
        )
        before = told(host, other)
        # Nor is any other message of it taken in, and it is told so.
        with pytest.raises(Unreachable, match="banned here"):
            other.send_envelope(host.addresses[0], other.envelope(host.handle))
        assert not host.seen
        host.stop()

        host.start(host.plan)
        after = told(host, other)
        assert after["BanReason"] == before["BanReason"]
        assert before["BannedFor"] - 60 < after["BannedFor"] <= before["BannedFor"]
        wait_for(lambda: on_all_topics(other, host), timeout_s=30)
        other.publish("/nunet/hello", other.broadcast())
        third = make(bootstrap=(host.addresses[0],))
        wait_for(lambda: is_gossiping(third, host))
        third.publish("/nunet/hello", third.broadcast())
        wait_for(lambda: host.gossiped)
        assert authors(host) == [third.handle]
        third.stop()
        host.stop()

        # As if the time had passed.
        rows = json.loads(kept.read_text())
        for row in rows["scores"]:
            row["banned_until"] = time.time() - 1
        kept.write_text(json.dumps(rows))
        # A library's host sends anew what it has said last: this one is to have forgotten it.
        other.stop()
        other.start(other.plan)
        host.start(host.plan)
        wait_for(lambda: is_gossiping(other, host), timeout_s=30)
        assert told(host, other)["BannedFor"] == 0
        other.publish("/nunet/hello", other.broadcast())
        wait_for(lambda: other.handle in authors(host))


def test_peer_scores_round_trip_and_a_damaged_file_is_reset(tmp_path, caplog):
    path, scores = tmp_path / "scores", PeerScores()
    for _ in range(2):
        scores.record_event("peer", ScoreEvent.INVALID, 1_000.0)
    scores.record_event("another", ScoreEvent.FLOOD, 1_000.0, 3)
    rows = scores.list_scores_to_store(1_000.0)
    assert rows[0].is_banned(1_000.0)
    assert load_peer_scores(path) == []
    save_peer_scores(path, rows)
    assert load_peer_scores(path) == rows
    assert path.stat().st_mode & 0o777 == 0o600
    for wrong in ("", "[]", '{"form": 1, "scores": [{"peer": 1}]}', '{"form": 1, "scores": 3}'):
        path.write_text(wrong)
        caplog.clear()
        assert load_peer_scores(path) == []
        assert "begin anew" in caplog.text
    assert isinstance(rows[0], PeerScore)


def test_members_are_restored_with_age_and_reason_despite_clock_changes(tmp_path):
    path = tmp_path / "members"
    gone = RosterMember(
        MemberClaim("a", 7, MemberState.GONE, "/ip4/192.0.2.1/tcp/1", "proof"), 40.0, "no answer", seen=30.0
    )
    suspected = RosterMember(MemberClaim("b", 1, MemberState.SUSPECTED, by=("a",)), 95.0, "no answer")
    assert load_network_members(path, 0.0, 0.0) == []
    save_network_members(path, [gone, suspected], 100.0, 5_000.0)
    # An hour later, on a machine that has been started anew.
    back = load_network_members(path, 10.0, 8_600.0)
    assert back[0] == replace(gone, since=10.0 - 3_660.0, seen=10.0 - 3_670.0, forgiven_s=3_600.0)
    assert compute_member_state(back[1], 10.0, MembershipConfig(), 3) is MemberState.SUSPECTED
    # By then the others have forgotten who has died since.
    assert load_network_members(path, 10.0, 5_001.0 + MembershipConfig().gone_kept_s) == []
    path.write_text('{"form": 1, "at": 0, "members": [{"claim": 1}]}')
    assert load_network_members(path, 0.0, 0.0) == []


def test_gone_member_stays_gone_after_a_restart(tmp_path):
    kept = tmp_path / "p2p.members"
    gone = RosterMember(MemberClaim("12D3KooWgone", 7, MemberState.GONE), 0.0, "no answer in 4 tries")
    save_network_members(kept, [gone], 60.0, time.time())
    with run_hosts() as make:
        host = make(members=kept)
        assert host.plan
        for _ in range(2):
            (row,) = host.look("members").values()
            assert (row["state"], row["evidence"]) == ("gone", "no answer in 4 tries")
            assert 60.0 <= row["since_s"] < 120.0
            host.stop()
            host.start(host.plan)
