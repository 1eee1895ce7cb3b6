"""Scores of peers: the reference's thresholds, reasons that add up, bans that expire."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from node.network.scores import (
    WEIGHTS,
    Deed,
    PeerScore,
    Scores,
    Standing,
    explained,
    faded,
    noted,
    pardoned,
    standing,
    total,
)

DEEDS = st.lists(st.tuples(st.sampled_from(Deed), st.floats(0, 50), st.floats(0, 600)), max_size=30)


def after(*deeds: Deed, at: float = 0.0) -> PeerScore:
    score = PeerScore("peer", at)
    for deed in deeds:
        score = noted(score, deed, at)
    return score


def test_the_references_good_part_is_six_points():
    assert total(after(Deed.HELLO_BOTH, Deed.PROTOCOL), 0.0) == 6.0
    assert total(after(*[Deed.HELLO_BOTH] * 9), 0.0) == 5.0


def test_one_invalid_message_ends_gossip_and_the_second_bans():
    assert standing(after(Deed.INVALID), 0.0) is Standing.NO_GOSSIP
    score = after(Deed.INVALID, Deed.INVALID)
    assert standing(score, 0.0) is Standing.GRAYLISTED
    assert score.banned(NUMBERS.ban_s - 1)
    assert "wrongly signed: 2, worth -4000" in score.ban_reason


def test_a_ban_expires_and_the_next_one_is_longer():
    score = after(Deed.INVALID, Deed.INVALID)
    over = score.banned_until + 1
    assert standing(pardoned(score, over), over) is Standing.GOOD
    again = noted(noted(pardoned(score, over), Deed.INVALID, over), Deed.INVALID, over)
    assert again.bans == 2
    assert again.banned_until == over + 2 * NUMBERS.ban_s
    assert pardoned(score, 1.0) is score


def test_what_a_peer_did_fades_and_what_it_is_does_not():
    score = after(Deed.HELLO_BOTH, Deed.FLOOD)
    later = faded(score, NUMBERS.score_decay_s / 2)
    assert abs(later.counts[Deed.FLOOD] - 0.1) < 1e-9
    assert later.counts[Deed.HELLO_BOTH] == 1
    assert Deed.FLOOD not in faded(score, NUMBERS.score_decay_s * 1.01).counts


@settings(deadline=None)
@given(DEEDS)
def test_the_reasons_add_up_to_the_score(deeds):
    score, now = PeerScore("peer", 0.0), 0.0
    for deed, count, pause in deeds:
        score = noted(score, deed, now, count)
        now += pause
    lines = explained(score, now)
    good = min(NUMBERS.score_topics_max, sum(line.worth for line in lines if line.worth > 0))
    assert abs(total(score, now) - good - sum(line.worth for line in lines if line.worth < 0)) < 1e-6
    assert all(line.words for line in lines)
    assert [line.worth for line in lines] == sorted(line.worth for line in lines)


@settings(deadline=None)
@given(DEEDS, st.floats(0, 1e5), st.floats(0, 1e5))
def test_fading_twice_is_fading_once(deeds, one, two):
    score = PeerScore("peer", 0.0)
    for deed, count, _ in deeds:
        score = noted(score, deed, 0.0, count)
    stepwise, once = faded(faded(score, one), one + two), faded(score, one + two)
    for deed in Deed:
        # What has almost gone may go a step earlier.
        assert abs(stepwise.counts.get(deed, 0.0) - once.counts.get(deed, 0.0)) < 0.0101


@settings(deadline=None)
@given(DEEDS)
def test_good_deeds_never_lower_a_score_and_bad_ones_never_raise_it(deeds):
    score, now = PeerScore("peer", 0.0), 0.0
    for deed, count, pause in deeds:
        before = total(score, now)
        score = noted(score, deed, now, count)
        change = total(score, now) - before
        assert change >= -1e-6 if WEIGHTS[deed].weight > 0 else change <= 1e-6
        now += pause


def test_many_peers_are_bounded_and_the_banned_are_forgotten_last():
    scores = Scores(3)
    for _ in range(2):
        scores.note("bad", Deed.INVALID, 0.0)
    for number in range(10):
        scores.note(f"peer{number}", Deed.FLOOD, 1.0 + number)
    assert len(scores) == 3
    assert scores.of("bad", 20.0).banned(20.0)


def test_a_peer_does_not_lose_its_score_by_going_away():
    scores = Scores()
    scores.judged("peer", "signature", True, 0.0)
    scores.judged("peer", "duplicate", False, 0.0)
    rows = scores.rows(60.0)
    other = Scores()
    other.restore(rows)
    assert total(other.of("peer", 60.0), 60.0) == total(scores.of("peer", 60.0), 60.0) < -500
    assert scores.rows(NUMBERS.score_kept_s + 1) == []
