"""The address of an iroh endpoint, alone and in an invitation link."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from node.peers.rules.endpoint import EndpointAddress, order_with_endpoint, parse_relay_urls
from node.peers.rules.invitations import BASE_CAPABILITIES, InvitationLink

KEY = "ab" * 32
ENDPOINT = EndpointAddress(KEY, "https://relay.example.org", ("192.0.2.7:9765", "[2001:db8::7]:9765"))

ports = st.integers(1, 65_535)
socket_addresses = st.one_of(
    st.builds("{}:{}".format, st.ip_addresses(network="192.0.2.0/24"), ports),
    st.builds("[{}]:{}".format, st.ip_addresses(network="2001:db8::/32"), ports),
)
endpoint_addresses = st.builds(
    EndpointAddress,
    st.binary(min_size=32, max_size=32).map(bytes.hex),
    st.sampled_from(["", "https://relay.example.org", "http://192.0.2.1:3340"]),
    st.lists(socket_addresses, max_size=6).map(tuple),
)


def make_link(addresses: tuple[str, ...], endpoint: EndpointAddress | None) -> InvitationLink:
    site_key = PrivateKey.generate()
    link = InvitationLink(
        encode_did_key(site_key.public),
        "lab",
        addresses,
        PrivateKey.generate(),
        1_700_000_000_000_000_000,
        1_800_000_000_000_000_000,
        BASE_CAPABILITIES,
        BASE_CAPABILITIES,
        endpoint=endpoint,
    )
    return link.sign(site_key)


@given(endpoint_addresses)
def test_address_survives_formatting_and_parsing(address):
    assert EndpointAddress.parse(str(address)) == address


@given(
    st.sampled_from(["", "iroh://", f"iroh://{KEY}?", f"iroh://{KEY}?at=", f"iroh://{KEY}?relay="]), st.text()
)
def test_any_text_is_parsed_or_refused(prefix, rest):
    try:
        address = EndpointAddress.parse(prefix + rest)
    except Refusal as refusal:
        assert refusal.code == "bad_address"
    else:
        assert EndpointAddress.parse(str(address)) == address


def test_unknown_hints_of_a_later_release_are_ignored():
    assert EndpointAddress.parse(f"{ENDPOINT}&later=1") == ENDPOINT


@pytest.mark.parametrize("hint", ["example.org:9765", "192.0.2.7", "192.0.2.7:0", "0.0.0.0:1", "224.0.0.1:1"])
def test_hint_must_be_the_ip_address_and_port_of_one_machine(hint):
    with pytest.raises(Refusal, match="is not an IP address with a port"):
        EndpointAddress.parse(f"iroh://{KEY}?at={hint}")


def test_relay_list_accepts_commas_and_spaces_and_names_a_wrong_entry():
    assert parse_relay_urls("https://a.example/, https://b.example https://a.example") == (
        "https://a.example",
        "https://b.example",
    )
    with pytest.raises(Refusal, match=r"'ftp://b\.example' is not the URL of a relay"):
        parse_relay_urls("https://a.example,ftp://b.example")


def test_endpoint_comes_after_https_and_replaces_loopback_and_plain_http():
    published = [
        "/ip4/192.0.2.7/tcp/9000",
        "/ip4/127.0.0.1/tcp/9000",
        "http://192.0.2.7:8765",
        "https://127.0.0.1:8765",
        "https://dms.example.org",
    ]
    assert order_with_endpoint(published, ENDPOINT) == [
        "https://dms.example.org",
        str(ENDPOINT),
        "/ip4/192.0.2.7/tcp/9000",
    ]


@given(endpoint_addresses, st.sampled_from([(), ("https://dms.example.org",)]))
def test_link_carries_the_endpoint_with_or_without_a_web_address(endpoint, addresses):
    parsed = InvitationLink.parse(make_link(addresses, endpoint).text())
    assert (parsed.endpoint, parsed.addresses) == (endpoint, addresses)


def test_endpoint_leaves_the_part_that_release_0_5_reads_unchanged():
    link = make_link(("https://dms.example.org",), ENDPOINT)
    assert link.text().partition("#")[2] == replace(link, endpoint=None).text().partition("#")[2]


def test_link_whose_only_address_is_cut_off_is_refused():
    signed_part = make_link((), ENDPOINT).text().partition("#")[2]
    with pytest.raises(Refusal, match="it names no address"):
        InvitationLink.parse(f"#{signed_part}")
