"""Multiaddrs: what is one, whose it is, and what is wrong with those that are none."""

import pytest

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import KeyType, PrivateKey
from capabilities.rules.refusal import Refusal
from node.peers.rules.addresses import AddressRecord, validate_peer_address
from node.peers.rules.multiaddr import extract_peer_id, get_transport_name, multiaddr_check

# A fixed one: it is in the names of the cases, which every worker must find alike.
KEY = PrivateKey(KeyType.Ed25519, bytes(32))
PEER = KEY.public.peer_id()


@pytest.mark.parametrize(
    "text",
    [
        f"/ip4/192.0.2.1/tcp/9000/p2p/{PEER}",
        f"/ip6/2001:db8::1/udp/9000/quic-v1/p2p/{PEER}",
        f"/dns4/dms.example.org/tcp/9000/p2p/{PEER}",
        f"/dnsaddr/dms.example.org/p2p/{PEER}",
        f"/p2p/{PEER}",
    ],
)
def test_valid_peer_multiaddr_is_accepted(text):
    assert multiaddr_check(f" {text}/ ", peer=True) == text
    assert extract_peer_id(text) == PEER
    assert get_transport_name(text) == "libp2p"


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "does not begin with /"),
        (f"/ip4/192.0.2.300/tcp/1/p2p/{PEER}", "is not an ip4 address"),
        (f"/ip4/2001:db8::1/tcp/1/p2p/{PEER}", "is not an ip4 address"),
        (f"/ip4/192.0.2.1/p2p/{PEER}", "neither tcp nor udp"),
        (f"/ip4/192.0.2.1/tcp/70000/p2p/{PEER}", "a port must follow tcp"),
        (f"/ip4/192.0.2.1/udp/9000/p2p/{PEER}", "quic-v1"),
        (f"/ip4/192.0.2.1/tcp/9000/ws/p2p/{PEER}", "/ws is not supported"),
        (f"/ip4/192.0.2.1/tcp/9000/p2p/{PEER}/p2p-circuit", "only a peer id may follow"),
        ("/ip4/192.0.2.1/tcp/9000/p2p/12D3KooW", "peer id cannot be read"),
        ("/ip4/192.0.2.1/tcp/9000", "it names no peer"),
        (f"/onion3/abc:1/p2p/{PEER}", "which is not supported"),
        (f"/dns4/a b/tcp/1/p2p/{PEER}", "which is not supported"),
    ],
)
def test_invalid_multiaddr_is_refused_with_a_reason(text, why):
    with pytest.raises(Refusal) as fault:
        multiaddr_check(text, peer=True)
    assert why in fault.value.detail


def test_address_record_rejects_multiaddrs_of_other_sites():
    record = AddressRecord.issue(
        KEY, name="x", peers={}, addresses=[f"/ip4/192.0.2.1/tcp/9000/p2p/{PEER}"], now_ns=1
    )
    assert AddressRecord.parse(record.document(), now_ns=1).addresses == record.addresses
    other = PrivateKey.generate().public.peer_id()
    wrong = AddressRecord.issue(
        KEY, name="x", peers={}, addresses=[f"/ip4/192.0.2.1/tcp/9000/p2p/{other}"], now_ns=1
    )
    with pytest.raises(Refusal, match="is not an address of"):
        AddressRecord.parse(wrong.document(), now_ns=1)
    assert (
        validate_peer_address("https://dms.example.org/", site_did=encode_did_key(KEY.public))
        == "https://dms.example.org"
    )
