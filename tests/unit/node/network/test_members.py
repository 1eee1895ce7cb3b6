"""Suspicions: how long they last, and that liveness follows from timestamps alone."""

from __future__ import annotations

import math
import random

from hypothesis import given, settings
from hypothesis import strategies as st

from node.network.claims import MemberClaim, MemberState
from node.network.members import (
    MembershipConfig,
    RosterMember,
    compute_member_state,
    compute_min_suspicion_s,
    compute_suspicion_deadline,
    compute_suspicion_timeout_s,
)
from node.network.probing import LocalHealth
from node.network.roster import PARTS, Roster, ShuffledRoundRobin
from node.network.rumours import Rumours

PACE = MembershipConfig()
SIZES = st.integers(1, 100_000)


@settings(deadline=None)
@given(SIZES, SIZES, st.integers(0, 10))
def test_a_suspicion_lasts_longer_where_there_are_more_members(one, other, observers):
    few, many = sorted((one, other))
    assert compute_min_suspicion_s(PACE, few) <= compute_min_suspicion_s(PACE, many)
    assert compute_suspicion_timeout_s(PACE, many, observers) >= compute_min_suspicion_s(PACE, many) - 1e-9


@settings(deadline=None)
@given(st.integers(5, 100_000), st.integers(0, 10))
def test_suspicion_timeout_falls_with_observers_and_rises_with_bad_health(size, observers):
    assert compute_suspicion_timeout_s(PACE, size, observers + 1) <= compute_suspicion_timeout_s(
        PACE, size, observers
    )
    assert compute_suspicion_timeout_s(PACE, size, observers, 3) >= compute_suspicion_timeout_s(
        PACE, size, observers
    )
    assert math.isclose(
        compute_suspicion_timeout_s(PACE, size, 1, 3), 4 * compute_suspicion_timeout_s(PACE, size, 1)
    )
    # What enough others have seen is no fault of this node.
    assert math.isclose(compute_suspicion_timeout_s(PACE, size, size, 3), compute_min_suspicion_s(PACE, size))


@settings(deadline=None)
@given(st.floats(0, 1e6), st.floats(0, 1e3), st.floats(0, 100), st.integers(1, 10_000))
def test_liveness_is_computed_from_timestamps(since, passed, forgiven, size):
    member = RosterMember(MemberClaim("x", 1, MemberState.SUSPECTED), since, "no answer", forgiven_s=forgiven)
    over = since + passed >= compute_suspicion_deadline(member, PACE, size)
    assert (compute_member_state(member, since + passed, PACE, size) is MemberState.GONE) == over
    for state in (MemberState.ALIVE, MemberState.GONE, MemberState.LEFT):
        assert (
            compute_member_state(
                RosterMember(MemberClaim("x", 1, state), since, ""), since + passed, PACE, size
            )
            is state
        )


def test_directly_heard_member_gets_a_later_suspicion_deadline():
    quiet = RosterMember(MemberClaim("x", 1, MemberState.SUSPECTED), 10.0, "")
    heard = RosterMember(MemberClaim("x", 1, MemberState.SUSPECTED), 10.0, "", seen=15.0)
    assert compute_suspicion_deadline(heard, PACE, 5) == compute_suspicion_deadline(quiet, PACE, 5) + 5


@settings(deadline=None)
@given(st.lists(st.tuples(st.integers(0, 5), st.integers(0, 5)), max_size=50), st.integers(0, 10))
def test_health_stays_in_its_bounds(events, most):
    health = LocalHealth(most)
    for asked, told in events:
        health.record_unanswered_probe(asked, told)
        assert 0 <= health.score <= most
        health.record_refutation()
        health.record_answered_probe()
        health.record_stall()
        assert 1 <= health.factor <= most + 1


def test_failed_probe_costs_no_health_if_other_members_also_fail():
    health = LocalHealth(8)
    health.record_unanswered_probe(3, 3)
    health.record_unanswered_probe(3, 1)
    assert health.score == 0
    health.record_unanswered_probe(3, 0)
    assert health.score == 3


ENTRIES = st.lists(
    st.tuples(st.sampled_from("abcdefgh"), st.integers(0, 3), st.sampled_from(MemberState)), max_size=30
)


@settings(deadline=None)
@given(ENTRIES)
def test_rosters_with_the_same_members_have_the_same_digests(entries):
    last = {
        name: RosterMember(MemberClaim(name, incarnation, state), 0.0, "")
        for name, incarnation, state in entries
    }
    grown, fresh = Roster(), Roster(last.values())
    for name, incarnation, state in entries:
        grown.put(RosterMember(MemberClaim(name, incarnation, state), 0.0, ""))
    assert grown.digests() == fresh.digests()
    assert grown.there == sum(
        member.claim.state in (MemberState.ALIVE, MemberState.SUSPECTED) for member in last.values()
    )
    assert set(grown.away) == {
        key for key, one in last.items() if one.claim.state in (MemberState.GONE, MemberState.LEFT)
    }
    for name in last:
        grown.drop(name)
    assert (len(grown), grown.there, set(grown.digests())) == (0, 0, {0})


def test_partitions_cover_the_whole_roster():
    roster = Roster(RosterMember(MemberClaim(f"m{number}", 0), 0.0, "") for number in range(500))
    assert len(roster.list_partition_members(set(range(PARTS)))) == 500
    assert len(roster.list_partition_members({3})) < 50


@settings(deadline=None)
@given(st.integers(0, 200), st.integers(0, 10), st.integers(0, 2**32))
def test_random_member_picks_are_distinct_and_match_the_filter(size, count, seed):
    roster = Roster(RosterMember(MemberClaim(f"m{number}", number), 0.0, "") for number in range(size))
    found = roster.pick(count, random.Random(seed), lambda member: member.claim.incarnation % 2 == 0)
    assert len({member.id for member in found}) == len(found) <= count
    assert all(member.claim.incarnation % 2 == 0 for member in found)
    if size <= 64:
        assert len(found) == min(count, (size + 1) // 2)


@settings(deadline=None)
@given(st.integers(1, 300), st.integers(0, 2**32))
def test_every_member_gets_one_turn_per_round(size, seed):
    turns = ShuffledRoundRobin(random.Random(seed))
    for _ in range(2):
        assert sorted(turns.next(size) for _ in range(size)) == list(range(size))


@settings(deadline=None)
@given(
    st.lists(st.tuples(st.sampled_from("abcdefghijkl"), st.integers(0, 9)), max_size=60), st.integers(1, 6)
)
def test_rumours_are_bounded_and_each_is_sent_a_fixed_number_of_times(told, most):
    rumours = Rumours(3, most)
    for name, incarnation in told:
        rumours.add(MemberClaim(name, incarnation))
        assert len(rumours) <= most
    sent: dict[str, int] = {}
    while found := rumours.take(2):
        assert len(found) <= 2
        for claim in found:
            sent[claim.id] = sent.get(claim.id, 0) + 1
    assert all(count == 3 for count in sent.values())
