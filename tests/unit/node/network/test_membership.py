"""Members in one process: they find each other, notice deaths, refute, heal, and doubt themselves first."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.network.claims import INCARNATION_MAX, MemberClaim, MemberState
from node.network.members import MembershipConfig, RosterMember
from node.network.membership import MembershipProtocol
from node.network.messages import MemberMessage, MemberMessageKind
from node.network.roster import Roster
from node.network.updates import MembershipState
from tests.support.examples import count_examples
from tests.unit.node.network.net import Net

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("loss", [0.0, 0.2])
def test_all_members_discover_each_other_through_one_address(loss):
    assert Net(20, loss=loss).joined().agreed()


def test_new_member_is_known_to_twenty_others_within_three_seconds():
    net = Net(20).joined()
    net.post("new", net.add("new").join("m7", net.now))
    net.run(3.0)
    assert net.agreed()


def test_full_roster_is_requested_only_from_an_unknown_new_connection():
    net = Net(5).joined()
    one = net.nodes["m0"]
    (again,) = one.met("m1", net.now)
    assert (again.to, again.message.kind) == ("m1", MemberMessageKind.DIGESTS)
    assert one.me in again.message.claims
    assert not net.nodes["m1"].receive("m0", again.message, net.now)
    (first,) = one.met("stranger", net.now)
    assert (first.address, first.message.kind) == ("stranger", MemberMessageKind.JOIN)
    # Nor is one that was gone: what it knows may be old.
    net.dead.add("m2")
    net.run(30.0)
    assert one.met("m2", net.now)[0].message.kind is MemberMessageKind.JOIN


def test_dead_member_is_suspected_then_gone_and_rejoins_after_restart():
    net = Net(5).joined()
    net.dead.add("m3")
    others = [f"m{number}" for number in (0, 1, 2, 4)]
    seen = set()
    for _ in range(40):
        net.run(0.5)
        seen.add(net.sees("m0", "m3"))
    assert seen == {MemberState.ALIVE, MemberState.SUSPECTED, MemberState.GONE}
    member = net.nodes["m0"].roster.get("m3")
    assert all(net.sees(name, "m3") is MemberState.GONE for name in others)
    assert member is not None
    assert "answer" in member.evidence
    assert net.now - 20 < member.since < net.now
    # It starts again, and knows nothing of its earlier life.
    net.dead.discard("m3")
    net.post("m3", net.add("m3").join("m0", net.now))
    net.run(10.0)
    assert net.agreed()


def test_member_that_says_goodbye_stays_marked_as_left():
    net = Net(6).joined()
    net.post("m2", net.nodes["m2"].leave(net.now))
    net.run(2.0)
    net.dead.add("m2")
    assert {net.sees(name, "m2") for name in net.nodes if name != "m2"} == {MemberState.LEFT}
    net.run(40.0)
    assert {net.sees(name, "m2") for name in net.nodes if name != "m2"} == {MemberState.LEFT}


def test_partitioned_halves_mark_each_other_gone_and_then_heal():
    net = Net(6).joined()
    left = {"m0", "m1", "m2"}
    net.cut = lambda one, other: (one in left) != (other in left)
    net.run(120.0)
    assert net.agreed(left)
    assert net.agreed(set(net.nodes) - left)
    assert net.sees("m0", "m4") is MemberState.GONE
    net.cut = lambda one, other: False
    net.run(15.0)
    assert net.agreed()


def test_slow_observer_marks_no_member_as_gone():
    net = Net(8, loss=0.05).joined()
    for _ in range(12):
        net.stalled["m5"] = net.now + 9.0
        net.run(10.0)
        seen = {net.sees("m5", name) for name in net.nodes if name != "m5"}
        assert MemberState.GONE not in seen
    assert net.nodes["m5"].knowledge.health.score > 0


def test_live_members_are_never_marked_gone_at_20_percent_packet_loss():
    net = Net(12, loss=0.2, seed=3).joined()
    for _ in range(60):
        net.run(2.0)
        for one in net.nodes:
            assert MemberState.GONE not in {net.sees(one, other) for other in net.nodes if other != one}


def test_lying_member_cannot_get_a_live_member_marked_gone():
    net = Net(6).joined()
    for _ in range(30):
        for victim in ("m1", "m2"):
            known = net.nodes["m5"].roster.get(victim)
            assert known is not None
            lie = MemberClaim(victim, known.claim.incarnation, MemberState.GONE)
            for name in ("m0", "m3", "m4"):
                net.post(
                    name,
                    net.nodes[name].receive(
                        "m5", MemberMessage(MemberMessageKind.GOSSIP, claims=(lie,)), net.now
                    ),
                )
        net.run(1.0)
        for name in ("m0", "m3", "m4"):
            assert net.sees(name, "m1") is not MemberState.GONE
            assert net.sees(name, "m2") is not MemberState.GONE


def knowledge(proven=None, known: MemberState = MemberState.ALIVE, incarnation: int = 5) -> MembershipState:
    roster = Roster([RosterMember(MemberClaim("x", incarnation, known), 0.0, "")])
    for number in range(8):
        roster.put(RosterMember(MemberClaim(f"o{number}", 0), 0.0, ""))
    return MembershipState(MemberClaim("me", 3), roster, MembershipConfig(), verify=proven)


CLAIMS = st.builds(
    MemberClaim,
    st.sampled_from(["x", "me", "o1", "strange"]),
    st.integers(0, 9),
    st.sampled_from(MemberState),
    by=st.lists(st.sampled_from(["o1", "o2", "o3"]), max_size=3, unique=True).map(sorted).map(tuple),
)


@settings(deadline=None)
@given(st.lists(st.tuples(CLAIMS, st.floats(0, 5)), max_size=40))
def test_incarnations_only_grow_and_a_refuted_suspicion_never_ends_in_gone(told):
    one = knowledge()
    now = 0.0
    for claim, pause in told:
        before, me = one.roster.get("x"), one.me
        one.handle_claim(claim, "o1", now)
        one.expire_suspicions(now)
        after = one.roster.get("x")
        assert before is not None
        assert after is not None
        assert after.claim.rank >= before.claim.rank
        assert one.me.incarnation >= me.incarnation
        assert one.me.state is MemberState.ALIVE
        now += pause
    # Refuted: whatever is said of the older incarnation, it is there.
    known = one.roster.get("x")
    assert known is not None
    alive = MemberClaim("x", known.claim.incarnation + 1)
    one.handle_claim(alive, "x", now)
    for claim, pause in told:
        if claim.id == "x" and claim.incarnation <= known.claim.incarnation:
            one.handle_claim(claim, "o1", now)
            one.expire_suspicions(now + 1e6)
            now += pause
    after = one.roster.get("x")
    assert after is not None
    assert after.claim.state is MemberState.ALIVE


@settings(deadline=None)
@given(st.lists(CLAIMS, max_size=30))
def test_repeated_claims_do_not_change_the_roster(told):
    one = knowledge()
    for claim in told:
        one.handle_claim(claim, "o1", 0.0)
        state = {member.id: member.claim for member in one.roster}
        one.handle_claim(claim, "o1", 0.0)
        assert {member.id: member.claim for member in one.roster} == state


@settings(deadline=None)
@given(st.lists(CLAIMS, max_size=12), st.randoms(use_true_random=False))
def test_rosters_agree_regardless_of_the_order_of_claims(told, chance):
    shuffled = list(told)
    chance.shuffle(shuffled)
    tables = []
    for order in (told, shuffled):
        one = knowledge()
        for claim in order:
            if claim.state in (MemberState.ALIVE, MemberState.SUSPECTED) and claim.id != "me":
                one.handle_claim(claim, "o1", 0.0)
        tables.append({member.id: member.claim for member in one.roster})
    assert tables[0] == tables[1]


def test_incarnation_cannot_be_raised_without_proof():
    one = knowledge(proven=lambda claim: claim.proof == "good")
    for state in MemberState:
        assert not one.handle_claim(MemberClaim("x", INCARNATION_MAX, state, proof="forged"), "o1", 0.0)
        assert not one.handle_claim(MemberClaim("stranger", 1, state, proof="forged"), "o1", 0.0)
    assert not one.handle_claim(MemberClaim("x", 5, MemberState.LEFT, proof="good"), "o1", 0.0)
    assert one.handle_claim(MemberClaim("x", 6, MemberState.LEFT, proof="good"), "o1", 0.0)
    assert not one.handle_claim(
        MemberClaim("me", INCARNATION_MAX, MemberState.SUSPECTED, proof="forged"), "o1", 0.0
    )
    assert one.me.incarnation == 3


def test_other_members_cannot_change_the_address_of_a_member():
    one = knowledge(proven=lambda claim: claim.proof == "good")
    one.handle_claim(MemberClaim("x", 6, address="here", proof="good"), "x", 0.0)
    for state in (MemberState.ALIVE, MemberState.SUSPECTED):
        one.handle_claim(MemberClaim("x", 6, state, address="other", proof="made up", by=("o1",)), "o1", 0.0)
    held = one.roster.get("x")
    assert held is not None
    assert (held.claim.state, held.claim.address, held.claim.proof) == (MemberState.SUSPECTED, "here", "good")


def test_a_suspicion_of_this_node_is_refuted_and_costs_health():
    one = knowledge()
    one.handle_claim(MemberClaim("me", 3, MemberState.SUSPECTED, by=("o1",)), "o1", 0.0)
    assert one.me == MemberClaim("me", 4)
    assert one.rumours.find_claim("me") == one.me
    assert one.health.score == 1


def test_members_are_bounded_and_those_long_gone_are_forgotten():
    pace = MembershipConfig(members_max=3, gone_kept_s=100.0)
    one = MembershipState(MemberClaim("me", 0), Roster(), pace)
    for number in range(10):
        one.handle_claim(MemberClaim(f"m{number}", 0), "o1", 0.0)
    assert len(one.roster) == 3
    one.suspect("m0", "no answer", 0.0)
    one.expire_suspicions(1e3)
    one.forget_departed_members(1e3 + 99)
    assert one.roster.get("m0") is not None
    one.forget_departed_members(1e3 + 101)
    assert one.roster.get("m0") is None


def test_fake_members_cannot_block_or_evict_directly_heard_members():
    one = MembershipState(MemberClaim("me", 0), Roster(), MembershipConfig(members_max=5))
    for name in ("a", "b"):
        assert one.handle_claim(MemberClaim(name, 0), name, 0.0)
    for number in range(10):
        assert one.handle_claim(MemberClaim(f"made up {number}", 0), "liar", 1.0) is (number < 3)
    changes = one.roster.changes
    assert one.handle_claim(MemberClaim("c", 0), "c", 2.0)
    assert {"a", "b", "c"} < {member.id for member in one.roster}
    assert len(one.roster) == 5
    assert one.roster.changes == changes + 2


def test_gone_member_is_evicted_for_a_newly_reported_member():
    one = MembershipState(MemberClaim("me", 0), Roster(), MembershipConfig(members_max=3))
    for name in ("a", "b", "c"):
        one.handle_claim(MemberClaim(name, 0), name, 0.0)
    assert not one.handle_claim(MemberClaim("d", 0), "a", 1.0)
    one.handle_claim(MemberClaim("b", 1, MemberState.LEFT), "b", 1.0)
    assert one.handle_claim(MemberClaim("d", 0), "a", 2.0)
    assert {member.id for member in one.roster} == {"a", "c", "d"}
    assert [one.roster.get_id_by_index(index) for index in range(3)] == ["a", "c", "d"]


@settings(max_examples=count_examples(200), deadline=None)
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["o1", "strange"]), st.sampled_from(MemberMessageKind), st.integers(0, 9), CLAIMS
        )
    )
)
def test_no_message_crashes_a_member(told):
    one = MembershipProtocol(MemberClaim("me", 3), random.Random(1), 0.0)
    for at, (sender, kind, sequence, claim) in enumerate(told):
        digests = (1,) * 64 if kind in (MemberMessageKind.DIGESTS, MemberMessageKind.TABLE) else ()
        one.receive(sender, MemberMessage(kind, sequence, "o1", claims=(claim,), digests=digests), float(at))
        one.tick(float(at))
        assert one.next_at > at


def test_message_rate_per_member_does_not_grow_with_network_size():
    rates = []
    for count in (10, 40):
        net = Net(count).joined()
        net.run(10.0)
        net.sent.clear()
        net.run(20.0)
        rates.append(sum(net.sent.values()) / count / 20)
    assert rates[1] <= rates[0] * 1.2
    assert rates[1] < 3
