"""The text of an address that an owner allows."""

from ipaddress import IPv4Network

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from node.firewall.rules.policy import FirewallOpening, format_opening, parse_opening

NETWORKS = st.builds(IPv4Network, st.tuples(st.integers(0, 2**32 - 1), st.integers(0, 32)), st.just(False))
OPENINGS = st.builds(FirewallOpening, NETWORKS) | st.builds(
    FirewallOpening, NETWORKS, st.integers(1, 65535), st.sampled_from(["", "tcp", "udp"])
)


@seed(1)
@given(OPENINGS.filter(lambda one: not one.addresses.is_loopback))
def test_opening_survives_formatting_and_parsing(opening):
    assert parse_opening(format_opening(opening)) == opening


@seed(2)
@given(
    st.text(max_size=30) | st.from_regex(r"([0-9]{1,3}\.){3}[0-9]{1,3}[0-9:/tcpud ;]{0,12}", fullmatch=True)
)
def test_any_text_parses_as_an_opening_or_is_refused(text):
    try:
        opening = parse_opening(text)
    except ValueError as error:
        said = str(error)
    else:
        said = repr(text) if parse_opening(format_opening(opening)) == opening else ""
    assert repr(text) in said


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("nas.local", "not an IPv4 address"),
        ("fd00::1", "not an IPv4 address"),
        ("10.0.0.1; flush ruleset", "not an IPv4 address"),
        ("192.168.1.20/24", "the address 192.168.1.20 or the network 192.168.1.0/24"),
        ("127.0.0.1:5000", "own loopback"),
        ("10.0.0.1:0", "not between 1 and 65535"),
        ("10.0.0.1:65536", "not between 1 and 65535"),
    ],
)
def test_invalid_opening_is_refused_with_its_reason(text, said):
    with pytest.raises(ValueError, match=said):
        parse_opening(text)
