"""Where there are many members, each keeps in touch with some, and all still know who is there."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

import pytest

from bench.sim.members import Members
from node.network.claims import PRESENT_STATES, MemberClaim, MemberState
from node.network.members import MembershipConfig, RosterMember
from node.network.membership import MembershipProtocol
from node.network.neighbours import MemberPredicates, NeighbourView
from node.network.roster import Roster

pytestmark = pytest.mark.slow

PACE = MembershipConfig(view=20)


def roster(count: int) -> Roster:
    return Roster(RosterMember(MemberClaim(f"m{number}", 0, address="a"), 0.0, "") for number in range(count))


def view(members: Roster, seed: int, reached: Callable[[str], bool] = lambda _: True) -> NeighbourView:
    there = MemberPredicates(lambda member: member.claim.state in PRESENT_STATES, reached)
    return NeighbourView(members, PACE, random.Random(seed), there)


def ids(found: list[RosterMember]) -> set[str]:
    return {member.id for member in found}


def test_view_holds_all_of_few_members_and_a_spread_subset_of_many():
    assert len(view(roster(20), 1).list_neighbours(0.0)) == 20
    members = roster(400)
    chosen = Counter(one for seed in range(400) for one in ids(view(members, seed).list_neighbours(0.0)))
    assert sum(chosen.values()) == 400 * 20
    assert len(chosen) == 400
    assert max(chosen.values()) < 60


def test_view_is_stable_except_for_occasional_rotation_of_one_member():
    one = view(roster(400), 1)
    before = ids(one.list_neighbours(0.0))
    assert ids(one.list_neighbours(PACE.view_look_s + 1)) == before
    after = ids(one.list_neighbours(PACE.view_swap_s * 1.3))
    assert len(after) == 20
    assert before - after == set(one.take_evicted())
    assert len(before - after) == 1
    assert one.take_evicted() == []


def test_member_that_is_chosen_again_immediately_is_not_evicted():
    one, now, left = view(roster(21), 1), 0.0, 0
    for _ in range(20):
        now += PACE.view_swap_s * 1.3
        found = ids(one.list_neighbours(now))
        room = one.take_evicted()
        assert not found & set(room)
        left += len(room)
    assert 0 < left < 19


def test_unreachable_member_is_not_probed_and_is_replaced_in_the_view():
    one = view(roster(400), 1, reached=lambda member_id: member_id.endswith(("1", "2", "3")))
    for _ in range(40):
        asked = one.choose_probe_target(0.0)
        assert asked is not None
        assert asked.id.endswith(("1", "2", "3"))
    now = 0.0
    while now < 20 * PACE.view_patience_s:
        now += PACE.view_look_s
        found = one.list_neighbours(now)
    assert sum(member.id.endswith(("1", "2", "3")) for member in found) > 15


def test_member_that_refutes_its_loss_is_not_suspected_again():
    lost: set[str] = set()
    one = view(roster(400), 1, reached=lambda member_id: member_id not in lost)
    victim = next(iter(ids(one.list_neighbours(0.0))))
    lost.add(victim)
    asked = {found.id for _ in range(20) if (found := one.choose_probe_target(1.0))}
    assert victim in asked
    one.record_silence(victim, 1.0)
    assert victim not in {found.id for _ in range(60) if (found := one.choose_probe_target(1.0))}


def test_updates_and_deaths_spread_in_a_partially_connected_network():
    world = Members(150, 5, loss=0.1, pace=PACE)
    world.loop.run(1.0)
    assert not world.connected("m0", "m1") or not world.connected("m0", "m2")
    world.post("m0", world.nodes["m0"].announce(world.loop.now))
    told = world.nodes["m0"].me.incarnation
    world.loop.run(4.0)
    others = [name for name in world.nodes if name != "m0"]
    known = [world.nodes[name].roster.get("m0") for name in others]
    assert all(member is not None and member.claim.incarnation >= told for member in known)
    world.dead.add("m1")
    world.loop.run(60.0)
    watching = [name for name in world.nodes if name != "m1"]
    assert {world.holds(name, "m1") for name in watching} == {MemberState.GONE}
    assert {key for name in watching for key in world.nodes[name].roster.away} == {"m1"}


class Cut(Members):
    """Members that no connection leads to once they are dead."""

    def connected(self, member: str, other: str) -> bool:
        return not self.dead & {member, other} and super().connected(member, other)


def test_dead_member_that_is_in_no_view_is_still_marked_gone_everywhere():
    world = Cut(24, 1, pace=MembershipConfig(view=6))
    world.loop.run(5.0)
    world.post("new", world.start("new").join("m0", 5.0))
    world.loop.run(15.0)
    others = [name for name in world.nodes if name != "new"]
    assert {world.holds(name, "new") for name in others} == {MemberState.ALIVE}
    assert not any("new" in world.nodes[name].view for name in others)
    world.dead.add("new")
    world.loop.run(300.0, lambda: all(world.holds(name, "new") is MemberState.GONE for name in others))
    assert {world.holds(name, "new") for name in others} == {MemberState.GONE}
    assert not any(world.nodes[name].roster.away.keys() - {"new"} for name in others)


def test_unsendable_claims_do_not_count_as_sent():
    there: set[str] = set()
    one = MembershipProtocol(
        MemberClaim("me", 1),
        random.Random(1),
        0.0,
        roster=roster(3),
        reached=lambda member_id: member_id in there,
    )
    one.announce(0.0)
    now = 0.0
    while now < 30.0:
        now += 0.1
        assert not [send for send in one.tick(now) if send.message.claims and send.to not in there]
    there.add("m2")
    told = set()
    for _ in range(20):
        now += 0.2
        told |= {send.to for send in one.tick(now) if one.me in send.message.claims}
    assert told == {"m2"}


def test_neighbours_are_still_probed_despite_many_fake_members():
    members, kept = roster(5_000), {"m7", "m4711"}
    for one in kept:
        members.touch(one, 0.0)
    there = MemberPredicates(
        lambda member: member.claim.state in PRESENT_STATES, lambda member_id: member_id in kept, lambda: kept
    )
    large = NeighbourView(members, PACE, random.Random(1), there)
    asked = {
        member.id
        for member in (large.choose_probe_target(0.0) for _ in range(PACE.view + len(kept)))
        if member
    }
    assert asked >= kept


def test_unreachable_neighbour_is_suspected_once_and_probed_again_on_return():
    members, reached = roster(5_000), {"m7"}
    members.touch("m7", 0.0)
    there = MemberPredicates(
        lambda member: member.claim.state in PRESENT_STATES, lambda one: one in reached, lambda: {"m7"}
    )
    large = NeighbourView(members, PACE, random.Random(1), there)

    def asked() -> bool:
        return "m7" in {
            member.id for member in (large.choose_probe_target(0.0) for _ in range(PACE.view + 1)) if member
        }

    assert asked()
    reached.clear()
    assert asked()
    large.record_silence("m7", 0.0)
    assert not asked()
    reached.add("m7")
    assert asked()
