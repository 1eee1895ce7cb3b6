"""Invitation links: read as they were written, refused when anything was changed."""

import base64
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from node.peers.rules.invitations import (
    BASE_CAPABILITIES,
    InvitationLink,
    describe_site_capability,
    validate_invitation_paths,
)

HOST, SECRET = PrivateKey.generate(), PrivateKey.generate()
LINK = InvitationLink(
    encode_did_key(HOST.public),
    "lab",
    ("https://dms.example.org", "http://127.0.0.1:8765"),
    SECRET,
    1_700_000_000_000_000_000,
    1_800_000_000_000_000_000,
    BASE_CAPABILITIES,
    (*BASE_CAPABILITIES, "/dms/node/resources"),
).sign(HOST)
TEXT = LINK.text()


def test_link_round_trips_even_when_broken_across_lines():
    assert InvitationLink.parse(TEXT).text() == TEXT
    assert InvitationLink.parse(f"  {TEXT[:80]}\n{TEXT[80:]} ").text() == TEXT
    assert TEXT.startswith("https://dms.example.org/join/#")
    assert LINK.holder == encode_did_key(SECRET.public)


@given(st.integers(0, len(TEXT) - 1), st.characters(codec="ascii"))
def test_link_with_any_changed_character_is_refused(position, letter):
    changed = TEXT[:position] + letter + TEXT[position + 1 :]
    try:
        found = InvitationLink.parse(changed)
    except Refusal as refused:
        assert refused.code in ("bad_invitation", "bad_address", "plain_http")
    else:
        assert found.text() == TEXT


@given(st.text(max_size=400))
def test_arbitrary_text_is_refused_without_crashing(text):
    for candidate in (
        text,
        f"https://x/join/#{text}",
        "#" + base64.urlsafe_b64encode(text.encode()).decode(),
    ):
        with pytest.raises(Refusal):
            InvitationLink.parse(candidate)


@given(
    st.recursive(st.none() | st.integers() | st.text(max_size=8), lambda inner: st.lists(inner, max_size=3))
)
def test_link_with_a_malformed_field_is_refused(value):
    packed = TEXT.partition("#")[2]
    document = json.loads(base64.urlsafe_b64decode(packed + "=" * (-len(packed) % 4)))
    for member in document:
        changed = document | {member: value}
        if changed == document:
            continue
        text = "#" + base64.urlsafe_b64encode(json.dumps(changed).encode()).decode()
        with pytest.raises(Refusal):
            InvitationLink.parse(text)


def test_invitation_paths_start_with_base_capabilities_and_have_no_duplicates():
    assert validate_invitation_paths([]) == BASE_CAPABILITIES
    assert validate_invitation_paths(["/dms/node/resources", "/public/hello", "/public"]) == (
        *BASE_CAPABILITIES,
        "/dms/node/resources",
    )
    for path in ("dms", "/dms/", ""):
        with pytest.raises(Refusal):
            validate_invitation_paths([path])
    with pytest.raises(Refusal):
        validate_invitation_paths([f"/x{number}" for number in range(40)])
    with pytest.raises(Refusal, match="slash") as refused:
        validate_invitation_paths(["dms/node"], "Want")
    assert (refused.value.code, refused.value.reasons[0].path) == ("invalid_request", "Want")


@pytest.mark.parametrize(
    "path",
    [
        "/",
        "/dms",
        "/dms/cap",
        "/dms/cap/anchor",
        "/dms/cap/require/anchor",
        "/dms/cap/remove",
        "/dms/cap/grant",
        "/dms/cap/revoke",
        "/dms/user",
        "/dms/user/role",
        "/dms/role/set",
    ],
)
def test_invitation_cannot_grant_capability_administration(path):
    with pytest.raises(Refusal) as refused:
        validate_invitation_paths([path])
    assert refused.value.code == "too_much"


def test_every_site_capability_has_a_description():
    for path in (*BASE_CAPABILITIES, "/dms/node/resources"):
        assert path not in describe_site_capability(path)
    assert "/somewhere" in describe_site_capability("/somewhere")
