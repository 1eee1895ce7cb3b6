"""Scores of peers: the reference's thresholds, reasons that add up, bans that expire."""

from hypothesis import given, settings
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from node.p2p.scores import (
    WEIGHTS,
    PeerScore,
    PeerScores,
    ScoreEvent,
    ScoreStatus,
    apply_score_event,
    classify_score,
    clear_expired_ban,
    compute_total_score,
    decay_score,
    list_score_components,
)

DEEDS = st.lists(st.tuples(st.sampled_from(ScoreEvent), st.floats(0, 50), st.floats(0, 600)), max_size=30)


def after(*deeds: ScoreEvent, at: float = 0.0) -> PeerScore:
    score = PeerScore("peer", at)
    for deed in deeds:
        score = apply_score_event(score, deed, at)
    return score


def test_positive_score_is_capped_at_six_points_as_in_the_reference():
    assert compute_total_score(after(ScoreEvent.HELLO_BOTH, ScoreEvent.PROTOCOL), 0.0) == 6.0
    assert compute_total_score(after(*[ScoreEvent.HELLO_BOTH] * 9), 0.0) == 5.0


def test_one_invalid_message_ends_gossip_and_the_second_bans():
    assert classify_score(after(ScoreEvent.INVALID), 0.0) is ScoreStatus.NO_GOSSIP
    score = after(ScoreEvent.INVALID, ScoreEvent.INVALID)
    assert classify_score(score, 0.0) is ScoreStatus.GRAYLISTED
    assert score.is_banned(NUMBERS.ban_s - 1)
    assert "wrongly signed: 2, worth -4000" in score.ban_reason


def test_a_ban_expires_and_the_next_one_is_longer():
    score = after(ScoreEvent.INVALID, ScoreEvent.INVALID)
    over = score.banned_until + 1
    assert classify_score(clear_expired_ban(score, over), over) is ScoreStatus.GOOD
    again = apply_score_event(
        apply_score_event(clear_expired_ban(score, over), ScoreEvent.INVALID, over), ScoreEvent.INVALID, over
    )
    assert again.bans == 2
    assert again.banned_until == over + 2 * NUMBERS.ban_s
    assert clear_expired_ban(score, 1.0) is score


def test_misbehavior_decays_while_the_hello_score_stays():
    score = after(ScoreEvent.HELLO_BOTH, ScoreEvent.FLOOD)
    later = decay_score(score, NUMBERS.score_decay_s / 2)
    assert abs(later.counts[ScoreEvent.FLOOD] - 0.1) < 1e-9
    assert later.counts[ScoreEvent.HELLO_BOTH] == 1
    assert ScoreEvent.FLOOD not in decay_score(score, NUMBERS.score_decay_s * 1.01).counts


@settings(deadline=None)
@given(DEEDS)
def test_the_reasons_add_up_to_the_score(deeds):
    score, now = PeerScore("peer", 0.0), 0.0
    for deed, count, pause in deeds:
        score = apply_score_event(score, deed, now, count)
        now += pause
    lines = list_score_components(score, now)
    good = min(NUMBERS.score_topics_max, sum(line.worth for line in lines if line.worth > 0))
    assert (
        abs(compute_total_score(score, now) - good - sum(line.worth for line in lines if line.worth < 0))
        < 1e-6
    )
    assert all(line.words for line in lines)
    assert [line.worth for line in lines] == sorted(line.worth for line in lines)


@settings(deadline=None)
@given(DEEDS, st.floats(0, 1e5), st.floats(0, 1e5))
def test_decay_in_two_steps_equals_decay_in_one(deeds, one, two):
    score = PeerScore("peer", 0.0)
    for deed, count, _ in deeds:
        score = apply_score_event(score, deed, 0.0, count)
    stepwise, once = decay_score(decay_score(score, one), one + two), decay_score(score, one + two)
    for deed in ScoreEvent:
        # What has almost gone may go a step earlier.
        assert abs(stepwise.counts.get(deed, 0.0) - once.counts.get(deed, 0.0)) < 0.0101


@settings(deadline=None)
@given(DEEDS)
def test_good_events_never_lower_a_score_and_bad_events_never_raise_it(deeds):
    score, now = PeerScore("peer", 0.0), 0.0
    for deed, count, pause in deeds:
        before = compute_total_score(score, now)
        score = apply_score_event(score, deed, now, count)
        change = compute_total_score(score, now) - before
        assert change >= -1e-6 if WEIGHTS[deed].weight > 0 else change <= 1e-6
        now += pause


def test_score_table_is_bounded_and_evicts_banned_peers_last():
    scores = PeerScores(3)
    for _ in range(2):
        scores.record_event("bad", ScoreEvent.INVALID, 0.0)
    for number in range(10):
        scores.record_event(f"peer{number}", ScoreEvent.FLOOD, 1.0 + number)
    assert len(scores) == 3
    assert scores.get_score("bad", 20.0).is_banned(20.0)


def test_peer_score_persists_across_a_disconnect():
    scores = PeerScores()
    scores.record_verdict("peer", "signature", True, 0.0)
    scores.record_verdict("peer", "duplicate", False, 0.0)
    rows = scores.list_scores_to_store(60.0)
    other = PeerScores()
    other.restore(rows)
    assert (
        compute_total_score(other.get_score("peer", 60.0), 60.0)
        == compute_total_score(scores.get_score("peer", 60.0), 60.0)
        < -500
    )
    assert scores.list_scores_to_store(NUMBERS.score_kept_s + 1) == []
