"""What is said of a member: in whatever order and however often it comes, the same is known in the end."""

from __future__ import annotations

import functools
import itertools

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.network.claims import (
    OBSERVERS_MAX,
    MemberClaim,
    MemberState,
    compute_partition_index,
    hash_claim,
    is_newer_claim,
    merge_claims,
)

IDS = st.sampled_from(["a", "b", "c", "d", "e", "f"])
CLAIMS = st.builds(
    MemberClaim,
    st.just("x"),
    st.integers(0, 3),
    st.sampled_from(MemberState),
    st.sampled_from(["", "here", "there"]),
    st.sampled_from(["", "proof"]),
    st.lists(IDS, max_size=OBSERVERS_MAX, unique=True).map(sorted).map(tuple),
)


@settings(deadline=None)
@given(CLAIMS, CLAIMS)
def test_merge_commutes(one, other):
    assert merge_claims(one, other) == merge_claims(other, one)


@settings(deadline=None)
@given(CLAIMS, CLAIMS, CLAIMS)
def test_merge_associates(one, two, three):
    assert merge_claims(one, merge_claims(two, three)) == merge_claims(merge_claims(one, two), three)


@settings(deadline=None)
@given(CLAIMS, CLAIMS)
def test_merge_is_idempotent(one, other):
    both = merge_claims(one, other)
    assert merge_claims(one, one) == one
    assert merge_claims(both, one) == both
    assert merge_claims(both, other) == both


@settings(deadline=None)
@given(st.lists(CLAIMS, min_size=1, max_size=5))
def test_the_order_of_claims_does_not_matter(claims):
    found = {functools.reduce(merge_claims, order) for order in itertools.permutations(claims)}
    assert len(found) == 1


@settings(deadline=None)
@given(CLAIMS, CLAIMS)
def test_incarnations_and_ranks_only_grow(one, other):
    both = merge_claims(one, other)
    assert both.rank == max(one.rank, other.rank)
    assert len(both.by) <= OBSERVERS_MAX


@settings(deadline=None)
@given(CLAIMS, CLAIMS)
def test_claim_is_newer_exactly_when_it_raises_the_rank(known, told):
    assert is_newer_claim(known, told) == (merge_claims(known, told).rank > known.rank)


@settings(deadline=None)
@given(CLAIMS)
def test_claim_survives_a_json_round_trip(claim):
    assert MemberClaim.parse(claim.document()) == claim


@pytest.mark.parametrize(
    "body",
    [
        None,
        [],
        {},
        {"id": "x", "inc": 1.0, "state": "alive"},
        {"id": "x", "inc": True, "state": "alive"},
        {"id": "x", "inc": -1, "state": "alive"},
        {"id": "x", "inc": 2**53, "state": "alive"},
        {"id": "x", "inc": 1, "state": "dead"},
        {"id": "x" * 161, "inc": 1, "state": "alive"},
        {"id": "", "inc": 1, "state": "alive"},
        {"id": "x", "inc": 1, "state": "alive", "by": ["a"] * 5},
        {"id": "x", "inc": 1, "state": "alive", "by": [1]},
        {"id": "x", "inc": 1, "state": "alive", "addr": "a" * 513},
        {"id": "x", "inc": 1, "state": "alive", "addr": "\N{OWL}"},
        {"id": "x", "inc": 1, "state": "alive", "by": ["\x00"]},
    ],
)
def test_malformed_claim_is_refused(body):
    with pytest.raises(ValueError, match=r"."):
        MemberClaim.parse(body)


def test_claims_about_two_members_do_not_merge():
    with pytest.raises(ValueError, match="two members"):
        merge_claims(MemberClaim("a", 0), MemberClaim("b", 0))


@settings(deadline=None)
@given(CLAIMS)
def test_claim_hash_covers_only_fields_that_rosters_must_agree_on(claim):
    assert hash_claim(claim) == hash_claim(MemberClaim(claim.id, claim.incarnation, claim.state))
    assert 0 <= hash_claim(claim) < 2**64
    assert 0 <= compute_partition_index(claim.id, 64) < 64
