"""The simulator: the same seed gives the same run, and its shared tables are what tables of one's own would be."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bench.sim.roster import Common, SharedRoster
from bench.sim.spreading import death, spread
from node.network.claims import MemberClaim, MemberState
from node.network.members import RosterMember
from node.network.roster import Roster

pytestmark = pytest.mark.slow


def test_same_seed_gives_the_same_run_and_updates_reach_all_members():
    one = spread(150, 7)
    assert one == spread(150, 7)
    assert one != spread(150, 8)
    assert one.missing == 0
    assert one.all_s is not None
    assert one.all_s < 2.0


def test_death_is_detected_by_all_members_without_false_positives():
    found = death(60, 3)
    assert found.all_s < 30.0
    assert found.wrongly == 0


ENTRIES = st.lists(st.tuples(st.integers(0, 9), st.integers(0, 3), st.sampled_from(MemberState)), max_size=20)


@settings(deadline=None)
@given(ENTRIES)
def test_shared_roster_behaves_like_a_private_roster(entries):
    members = [RosterMember(MemberClaim(f"m{number}", 0), 0.0, "") for number in range(6)]
    shared = SharedRoster(Common(members), "m0")
    own = Roster(members[1:])
    me = MemberClaim("m0", 2)
    for number, incarnation, state in entries:
        if number:
            for roster in (shared, own):
                roster.put(RosterMember(MemberClaim(f"m{number}", incarnation, state), 1.0, ""))
    assert shared.there == own.there
    assert shared.compute_digests_including(me) == own.compute_digests_including(me)
    assert {member.id: member for member in shared} == {member.id: member for member in own}
    assert (set(shared.away), set(shared.suspected)) == (set(own.away), set(own.suspected))
    assert {shared.get_id_by_index(index) for index in range(len(shared))} == {
        "m0",
        *(member.id for member in own),
    }
