"""Verdicts on gossiped messages: as the reference's, cheapest check first, nothing that grows without bound."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from node.p2p.admission import (
    DEPLOYMENT,
    HELLO,
    REVOCATION,
    AdmissionLimits,
    BroadcastHeader,
    GossipAdmission,
    GossipVerdict,
    SeenCache,
    compute_message_id,
)

ACCEPT, IGNORE, REJECT = GossipVerdict


class Reader:
    """Messages in JSON; `signed` and `token` say whether they are. Counts how often a signature was verified."""

    def __init__(self) -> None:
        self.verified_count = 0

    def read(self, data: bytes) -> BroadcastHeader:
        """Read."""
        body = json.loads(data)
        if not isinstance(body, dict) or "topic" not in body:
            raise ValueError("not a broadcast")
        return BroadcastHeader(body.get("author", "author"), body["topic"], body.get("expires", 100.0))

    def describe_missing_capability(self, data: bytes, header: BroadcastHeader) -> str:
        """Look for a token."""
        return "" if json.loads(data).get("token", True) else "no token for the topic"

    def has_valid_signature(self, data: bytes, header: BroadcastHeader) -> bool:
        """Verify."""
        self.verified_count += 1
        return bool(json.loads(data).get("signed", True))

    def describe_invalid_content(self, data: bytes, header: BroadcastHeader) -> str:
        """Look at what it says."""
        return str(json.loads(data).get("wrong", ""))


def message(topic: str = HELLO, **members) -> bytes:
    return json.dumps({"topic": topic, **members}).encode()


@pytest.mark.parametrize(
    ("topic", "data", "verdict", "check", "verified"),
    [
        (HELLO, message(), ACCEPT, "", 1),
        ("/other", message("/other"), REJECT, "topic", 0),
        (HELLO, b"x" * (1 << 21), REJECT, "size", 0),
        (HELLO, b"{", REJECT, "format", 0),
        (HELLO, b"[]", REJECT, "format", 0),
        (HELLO, message(DEPLOYMENT), REJECT, "topic", 0),
        (HELLO, message(expires=9.0), IGNORE, "expired", 0),
        (HELLO, message(expires=10_000.0), IGNORE, "expiry", 0),
        (HELLO, message(token=False), IGNORE, "capability", 0),
        (HELLO, message(token=False, signed=False), IGNORE, "capability", 0),
        (HELLO, message(signed=False), REJECT, "signature", 1),
        (HELLO, message(wrong="no revocation"), REJECT, "content", 1),
    ],
)
def test_verdict_names_the_failed_check_and_signature_is_checked_last(topic, data, verdict, check, verified):
    reader = Reader()
    judged = GossipAdmission(reader).judge_message("peer", topic, data, 10.0)
    assert (judged.verdict, judged.check, reader.verified_count) == (verdict, check, verified)
    assert judged.message or verdict is ACCEPT


def test_duplicate_message_is_not_verified_again():
    reader = Reader()
    admission = GossipAdmission(reader)
    for data, again in ((message(), IGNORE), (message(signed=False), REJECT)):
        admission.judge_message("a", HELLO, data, 10.0)
        reader.verified_count = 0
        judged = admission.judge_message("b", HELLO, data, 11.0)
        assert (judged.verdict, judged.check) == (again, "duplicate")
        assert reader.verified_count == 0


def test_time_dependent_verdict_is_not_cached():
    admission = GossipAdmission(Reader())
    data = message(expires=700.0)
    assert admission.judge_message("a", HELLO, data, 10.0).check == "expiry"
    assert admission.judge_message("a", HELLO, data, 200.0).verdict is ACCEPT


def test_flood_on_one_topic_does_not_starve_other_topics_or_revocations():
    admission = GossipAdmission(Reader())
    found = [
        admission.judge_message("flooder", DEPLOYMENT, message(DEPLOYMENT, n=n), 10.0).check
        for n in range(2_000)
    ]
    assert found.count("rate") > 1_500
    assert admission.judge_message("flooder", REVOCATION, message(REVOCATION), 10.0).verdict is ACCEPT
    assert (
        admission.judge_message("other", DEPLOYMENT, message(DEPLOYMENT, author="other"), 10.0).verdict
        is ACCEPT
    )


def test_author_rate_limit_applies_across_all_neighbours():
    admission = GossipAdmission(Reader())
    found = [
        admission.judge_message(f"neighbour{n}", HELLO, message(author="loud", n=n), 10.0).check
        for n in range(100)
    ]
    assert found.count("author_rate") == 80
    # Nobody takes another's tokens with messages that the other has not signed.
    for n in range(100):
        admission.judge_message(f"neighbour{n}", HELLO, message(author="victim", n=n, signed=False), 10.0)
    assert admission.judge_message("x", HELLO, message(author="victim"), 10.0).verdict is ACCEPT


def test_combined_neighbour_rate_limit_applies_before_verification():
    reader = Reader()
    admission = GossipAdmission(reader)
    for n in range(5_000):
        admission.judge_message(f"sybil{n}", DEPLOYMENT, message(DEPLOYMENT, author=f"sybil{n}"), 10.0)
    assert reader.verified_count == AdmissionLimits().burst * AdmissionLimits().everybody


def test_revocation_messages_have_a_low_verification_limit_for_any_signer():
    reader = Reader()
    admission = GossipAdmission(reader)
    limits = AdmissionLimits()
    for n in range(1_000):
        admission.judge_message("one", REVOCATION, message(REVOCATION, author=f"key{n}"), 10.0)
    assert reader.verified_count == limits.revocation_burst
    judged = admission.judge_message("one", REVOCATION, message(REVOCATION, author="late"), 10.0)
    assert (judged.verdict, judged.check) == (IGNORE, "crowd")  # which is held against nobody
    for n in range(1_000):
        admission.judge_message(f"sybil{n}", REVOCATION, message(REVOCATION, author=f"sybil{n}"), 10.0)
    assert reader.verified_count == limits.revocation_burst * limits.everybody


@settings(deadline=None)
@given(st.lists(st.tuples(st.integers(0, 50), st.binary(max_size=4), st.integers(0, 3)), max_size=80))
def test_admission_tables_are_bounded(told):
    admission = GossipAdmission(Reader(), AdmissionLimits(seen_max=10, buckets_max=5))
    now = 0.0
    for neighbour, data, pause in told:
        admission.judge_message(f"n{neighbour}", HELLO, data, now)
        now += pause
        assert admission.count_table_entries()["seen"] <= 10
        assert admission.count_table_entries()["neighbours"] <= 5 * 4
        assert admission.count_table_entries()["authors"] <= 5


@settings(deadline=None)
@given(st.lists(st.tuples(st.binary(max_size=1), st.integers(0, 9), st.floats(0, 5)), max_size=60))
def test_seen_cache_is_bounded_in_size_and_age(told):
    seen, now, put = SeenCache[int](8, 10.0), 0.0, dict[bytes, float]()
    for key, value, pause in told:
        now += pause
        if seen.get(key, now) is None:
            put.pop(key, None)
        seen.put(key, value, now)
        put.setdefault(key, now)
        assert len(seen) <= 8
        if seen.get(key, now) is not None:
            assert now - put[key] <= 10.0


def test_repeated_entry_in_a_full_seen_cache_keeps_its_age_and_evicts_nothing():
    seen = SeenCache[int](2, 10.0)
    for key, now in ((b"a", 0.0), (b"b", 1.0), (b"a", 5.0), (b"b", 5.0)):
        seen.put(key, 1, now)
    assert (seen.get(b"a", 10.0), seen.get(b"a", 10.5), seen.get(b"b", 10.5)) == (1, None, 1)


def test_message_id_depends_on_topic_and_content():
    assert compute_message_id("ab", b"c") != compute_message_id("a", b"bc")
    assert compute_message_id("a", b"x") == compute_message_id("a", b"x")
