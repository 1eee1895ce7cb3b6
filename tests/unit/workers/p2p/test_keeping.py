"""Scores and bans are there after the host has been started anew; a ban ends by time all the same."""

import json
import time

import pytest

pytest.importorskip("libp2p")


from node.actors.rules.envelope import Envelope
from node.p2p.scores import PeerScore, PeerScores, ScoreEvent
from node.peers.rules.delivery import Unreachable
from tests.support.node.p2p_hosts import disable_neighbour_search, is_gossiping, run_hosts
from tests.support.services import wait_for
from workers.p2p.loop.gossip import (
    load_peer_scores,
    save_peer_scores,
)

pytestmark = [pytest.mark.ci, pytest.mark.xdist_group("libp2p"), pytest.mark.usefixtures("short_intervals")]


def told(host, of):
    return host.look("score").get(of.peer_id, {})


def on_all_topics(one, other):
    return len(one.peers().get(other.peer_id, {}).get("topics", [])) == 4


def authors(host):
    return [Envelope.parse(one).sender for one in host.gossiped]


def test_ban_survives_a_restart_until_it_expires(tmp_path, monkeypatch):
    disable_neighbour_search(monkeypatch)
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
