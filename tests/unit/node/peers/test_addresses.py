"""Addresses of sites, and the record in which a site signs its own."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from node.peers.rules.addresses import (
    AddressRecord,
    describe_clock_offset,
    estimate_clock_offset_ns,
    validate_site_url,
)

KEY = PrivateKey.generate()
NOW = 1_700_000_000_000_000_000
DAY = 86_400 * 1_000_000_000


def record() -> AddressRecord:
    return AddressRecord.issue(
        KEY, name="here", peers={"12D3KooW": "did:key:z"}, addresses=["https://dms.example.org"], now_ns=NOW
    )


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("https://DMS.example.org/", "https://dms.example.org"),
        ("https://dms.example.org:8443/dms/?x=1#y", "https://dms.example.org:8443/dms"),
        ("http://127.0.0.1:8765", "http://127.0.0.1:8765"),
        ("http://[::1]:8765/", "http://[::1]:8765"),
        ("http://localhost:1", "http://localhost:1"),
    ],
)
def test_site_url_is_normalized(text, address):
    assert validate_site_url(text) == address


@pytest.mark.parametrize(
    "text",
    [
        "",
        "dms.example.org",
        "ftp://dms.example.org",
        "https://",
        "https://user:pw@dms.example.org",
        "https://dms.example.org:port",
        "https://dms.example.org:99999",
        "https://d\u00e4ms.example.org",
        "https://dms.example.org/\nx",
        "https://" + "x" * 600,
    ],
)
def test_invalid_site_url_is_refused(text):
    with pytest.raises(Refusal) as refused:
        validate_site_url(text)
    assert refused.value.code == "bad_address"


def test_plain_http_to_other_machines_is_refused_unless_allowed():
    with pytest.raises(Refusal) as refused:
        validate_site_url("http://192.0.2.1:8765")
    assert refused.value.code == "plain_http"
    assert "DMS_PEER_PLAIN_HTTP" in refused.value.hint
    assert validate_site_url("http://192.0.2.1:8765", allow_http=True) == "http://192.0.2.1:8765"


def test_signed_address_record_survives_a_round_trip():
    made = record()
    assert AddressRecord.parse(made.document(), now_ns=NOW) == made


@pytest.mark.parametrize(
    ("member", "value"),
    [
        ("name", "elsewhere"),
        ("addresses", ["https://evil.example.org"]),
        ("addresses", []),
        ("peers", {}),
        ("issued", NOW + 1),
        ("exp", NOW + 400 * DAY),
        ("did", {"uri": "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"}),
        ("sig", ""),
    ],
)
def test_address_record_with_any_altered_field_is_refused(member, value):
    with pytest.raises(Refusal) as refused:
        AddressRecord.parse(record().document() | {member: value}, now_ns=NOW)
    assert "signature" in refused.value.detail


@pytest.mark.parametrize("document", [None, [], "x", {}, {"did": {"uri": "did:key:x"}}, {"addresses": [1]}])
def test_malformed_address_record_is_refused(document):
    with pytest.raises(Refusal) as refused:
        AddressRecord.parse(document, now_ns=NOW)
    assert refused.value.code == "bad_address_record"


def test_expired_and_future_records_are_refused_using_the_signers_clock():
    with pytest.raises(Refusal, match="expired"):
        AddressRecord.parse(record().document(), now_ns=NOW + 31 * DAY)
    with pytest.raises(Refusal, match="future"):
        AddressRecord.parse(record().document(), now_ns=NOW - DAY)
    assert AddressRecord.parse(record().document(), now_ns=NOW - DAY, clock_off_ns=DAY)


@given(st.integers(0, 2**62), st.integers(-(2**40), 2**40), st.integers(0, 2**33), st.integers(0, 2**33))
def test_clock_offset_error_is_at_most_half_the_latency_asymmetry(sent, offset, there, back):
    read_there = sent + there + offset
    found = estimate_clock_offset_ns(sent, read_there, sent + there + back)
    assert abs(found - offset) <= abs(there - back) / 2 + 1


def test_clock_offset_is_described_only_when_significant():
    assert describe_clock_offset(None) == describe_clock_offset(9_000) == describe_clock_offset(-10_000) == ""
    assert describe_clock_offset(12_400) == "its clock is 12 s ahead of ours"
    assert describe_clock_offset(-90_000) == "its clock is 90 s behind ours"


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=20),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=8), inner, max_size=4),
    max_leaves=12,
)
MEMBER = st.sampled_from(["did", "name", "peers", "addresses", "issued", "exp", "sig"])


@given(st.dictionaries(MEMBER, JSON, max_size=4))
def test_record_with_arbitrary_content_is_refused_without_crashing(changes):
    with pytest.raises(Refusal):
        AddressRecord.parse(record().document() | {"sig": ""} | changes, now_ns=NOW)
