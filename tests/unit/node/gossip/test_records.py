"""The records of sites: read as they were signed, and refused when another site has changed them."""

import json
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.gossip.messages import GossipResponse
from node.gossip.rules import SignedRecord, SiteRecord
from node.peers.rules.membership import CHAIN_MAX
from tests.support.node.fake_site import FakeSite
from tests.support.node.messaging import Sender
from tests.support.node.pools import admit_member, found_pool, sign_site_record

FOUNDER, SITE = FakeSite(name="founder"), FakeSite(name="ada's PC")
POOL = found_pool(FOUNDER)
MEMBERSHIP = admit_member(FOUNDER, POOL, SITE.did)
SIGNED = sign_site_record(SITE, MEMBERSHIP)
JSON_VALUES = st.recursive(
    st.none() | st.integers() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["dms", "did", "x"]), inner),
    max_leaves=5,
)


def parse(signed: SignedRecord) -> SiteRecord:
    return SiteRecord.parse(signed, now_ns=time.time_ns())


def sign_text(site: FakeSite, **changes) -> SignedRecord:
    text = json.dumps(json.loads(SIGNED.text) | changes)
    return SignedRecord(text=text, signature=site.key.sign(b"dms:site:" + text.encode()).hex())


def test_record_is_read_as_it_was_signed():
    record = parse(SIGNED)
    assert (record.did, record.address.name, record.release) == (SITE.did, "ada's PC", "0.7.0")
    assert (record.membership.pool_did, record.membership.inviter_did) == (POOL.issuer, FOUNDER.did)


def test_record_with_a_field_of_a_later_release_is_read():
    assert parse(sign_text(SITE, colour="green")).did == SITE.did


@given(st.integers(0, len(SIGNED.text) - 1), st.characters(codec="utf-8"))
def test_record_with_any_changed_character_is_refused(position, letter):
    text = SIGNED.text[:position] + letter + SIGNED.text[position + 1 :]
    if text != SIGNED.text:
        with pytest.raises(Refusal):
            parse(SignedRecord(text=text, signature=SIGNED.signature))


@given(st.sampled_from(["address", "membership"]), JSON_VALUES.filter(lambda value: value is not None))
def test_signed_record_with_a_malformed_field_is_refused(field, value):
    with pytest.raises(Refusal):
        parse(sign_text(SITE, **{field: value}))


def test_record_with_a_nul_or_without_a_signature_in_hex_is_refused():
    with pytest.raises(Refusal, match="NUL"):
        parse(sign_site_record(SITE, name="a\x00b"))
    with pytest.raises(Refusal, match="is not signed"):
        parse(SignedRecord(text=SIGNED.text, signature="xyz"))


def test_inviter_cannot_sign_the_record_of_its_member():
    with pytest.raises(Refusal, match="is not signed by that site"):
        parse(sign_text(FOUNDER, endpoint=f"iroh://{'0' * 64}"))


def test_site_cannot_claim_the_membership_of_another():
    with pytest.raises(Refusal, match="does not make .* a member"):
        parse(sign_site_record(FakeSite(), MEMBERSHIP))


def test_longest_chain_fits_a_record_and_a_longer_one_is_refused():
    inviter, token = FOUNDER, POOL
    for _ in range(CHAIN_MAX - 1):
        site = FakeSite()
        inviter, token = site, admit_member(inviter, token, site.did)
    assert not parse(sign_site_record(inviter, token)).membership.can_invite
    with pytest.raises(Refusal, match="does not make"):
        parse(sign_site_record(SITE, admit_member(inviter, token, SITE.did)))


def test_full_response_of_the_largest_records_fits_a_message():
    text = (SIGNED.text * 99)[: NUMBERS.site_record_max_length]
    records = [SignedRecord(text=text, signature=SIGNED.signature)] * (NUMBERS.gossip_records_max + 1)
    message = Sender().message(SITE.actor, "/reply", GossipResponse(records=records).wire())
    assert len(message.to_json()) < NUMBERS.peer_answer_max_bytes
