"""When a host may take the lead."""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS, Numbers
from node.hosts.rules import MIN_POLLS_BEFORE_TAKEOVER, LeaderCandidate, LeaderLease

HELD = LeaderLease(term=3, counter=7, holder="one")


def takes_at(candidate, lease, times):
    return next((at_s for at_s in times if candidate.can_take_lease(lease, at_s)), None)


def test_unrenewed_lease_is_taken_over_only_after_its_holder_must_have_stopped():
    assert takes_at(LeaderCandidate("two"), HELD, range(100, 200)) == 100 + NUMBERS.takeover_s
    assert NUMBERS.takeover_s > NUMBERS.lead_s


def test_after_an_outage_the_holder_may_renew_first():
    candidate = LeaderCandidate("two")
    candidate.can_take_lease(HELD, 0)
    candidate.record_failed_poll()
    assert takes_at(candidate, HELD, range(100, 200)) == 100 + MIN_POLLS_BEFORE_TAKEOVER - 1


def test_a_released_lease_goes_to_its_successor_and_to_others_only_if_that_one_fails():
    released = replace(HELD, released=True, successor="three")
    assert takes_at(LeaderCandidate("three"), released, range(100)) == 0
    assert takes_at(LeaderCandidate("two"), released, range(100)) == NUMBERS.takeover_s
    assert takes_at(LeaderCandidate("one"), released, range(100)) == NUMBERS.takeover_s
    assert takes_at(LeaderCandidate("two"), replace(released, successor=""), range(100)) == 0


def test_restarted_leader_retakes_its_own_lease_immediately():
    assert takes_at(LeaderCandidate("one"), HELD, range(100)) == 0


@given(st.lists(st.tuples(st.floats(0, 30), st.sampled_from(["renewal", "look", "miss"])), max_size=60))
def test_no_candidate_takes_the_lease_while_its_holder_may_still_act(events):
    candidate, lease, now_s, until_s = LeaderCandidate("two"), HELD, 0.0, NUMBERS.lead_s
    for pause_s, event in events:
        now_s += pause_s
        if event == "renewal":
            lease, until_s = replace(lease, counter=lease.counter + 1), now_s + NUMBERS.lead_s
        elif event == "miss":
            candidate.record_failed_poll()
        else:
            assert not candidate.can_take_lease(lease, now_s) or now_s > until_s


def test_failover_extends_job_lease_and_loss_timeout_together_or_not_at_all():
    longer = Numbers.from_environment({"DMS_FAILOVER": "1"})
    assert (longer.job_lease_s, longer.part_lost_s) == (90, 98)
    own = Numbers.from_environment({"DMS_FAILOVER": "1", "DMS_PART_LOST_S": "30"})
    assert (own.job_lease_s, own.part_lost_s) == (Numbers.job_lease_s, 30)
