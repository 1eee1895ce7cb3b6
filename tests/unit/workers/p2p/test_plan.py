"""What the libp2p host is to be, from the settings; and the small pure parts beside it."""

import socket

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from workers.p2p.loop.backoff import Backoff
from workers.p2p.port import choose_p2p_port
from workers.p2p.rules import (
    FrameError,
    list_announced_addresses,
    load_host_settings,
    prefix_with_length,
    read_prefixed_frame,
)

PEER = PrivateKey.generate().public.peer_id()
KEY = "/key/swarm/psk/1.0.0/\n/base16/\n" + "0a" * 32 + "\n"


def plan(tmp_path, bind="127.0.0.1", **environ):
    return load_host_settings(environ, b"1" * 32, bind=bind, port=9000, swarm_key=tmp_path / "swarm.key")


def test_host_listens_on_the_site_address_over_tcp_and_quic(tmp_path):
    assert plan(tmp_path).listen == ("/ip4/127.0.0.1/tcp/9000", "/ip4/127.0.0.1/udp/9000/quic-v1")
    assert plan(tmp_path, bind="::").listen[0] == "/ip6/::/tcp/9000"
    assert plan(tmp_path, bind="dms.example.org").listen[0] == "/ip4/0.0.0.0/tcp/9000"
    assert plan(tmp_path, DMS_P2P_LISTEN="/ip4/192.0.2.1/tcp/1").listen == ("/ip4/192.0.2.1/tcp/1",)


def test_private_network_uses_only_tcp(tmp_path):
    (tmp_path / "swarm.key").write_text(KEY)
    found = plan(tmp_path)
    assert (found.psk, found.listen) == ("0a" * 32, ("/ip4/127.0.0.1/tcp/9000",))
    (tmp_path / "swarm.key").write_text(KEY.replace("0a", "0x", 1))
    with pytest.raises(Refusal, match="not the key of a private network"):
        plan(tmp_path)


def test_invalid_address_error_names_its_variable(tmp_path):
    with pytest.raises(Refusal, match="DMS_P2P_BOOTSTRAP: '/ip4/x'"):
        plan(tmp_path, DMS_P2P_BOOTSTRAP=f"/ip4/192.0.2.1/tcp/1/p2p/{PEER}, /ip4/x")
    assert plan(tmp_path, BOOTSTRAP_PEERS=f"/p2p/{PEER}").bootstrap == (f"/p2p/{PEER}",)


def test_mdns_can_be_turned_off(tmp_path):
    assert plan(tmp_path, bind="0.0.0.0").mdns
    assert not plan(tmp_path, bind="0.0.0.0", DMS_P2P_MDNS="off").mdns
    # Who is reached from this machine alone has nobody to find on its network, unless somebody says so.
    assert not plan(tmp_path).mdns
    assert plan(tmp_path, DMS_P2P_MDNS="on").mdns


def test_only_non_loopback_interfaces_are_announced_if_there_are_any():
    interfaces = [
        ("lo", "127.0.0.1"),
        ("eth0", "192.0.2.7"),
        ("docker0", "172.17.0.1"),
        ("eth0", "2001:db8::7"),
    ]
    listening = ("/ip4/0.0.0.0/tcp/9000", "/ip6/::/udp/9000/quic-v1")
    assert list_announced_addresses(listening, PEER, interfaces) == (
        f"/ip4/192.0.2.7/tcp/9000/p2p/{PEER}",
        f"/ip6/2001:db8::7/udp/9000/quic-v1/p2p/{PEER}",
    )
    assert list_announced_addresses(listening[:1], PEER, interfaces[:1]) == (
        f"/ip4/127.0.0.1/tcp/9000/p2p/{PEER}",
    )


def test_busy_port_is_replaced_by_a_free_one_that_is_remembered(tmp_path):
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        usual = taken.getsockname()[1]
        first = choose_p2p_port(tmp_path / "port", "127.0.0.1", usual)
        assert first not in (0, usual)
    assert choose_p2p_port(tmp_path / "port", "127.0.0.1", usual) == first


async def read(data, most, parts=7):
    rest = bytearray(data)

    async def some(count):
        found = bytes(rest[: min(count, parts)])
        del rest[: len(found)]
        return found

    return await read_prefixed_frame(some, most)


@given(st.binary(max_size=300))
async def test_length_prefixed_message_round_trips(data):
    assert await read(prefix_with_length(data), 300) == data


async def test_oversized_or_truncated_frame_is_rejected():
    assert await read(b"", 10) is None
    for data, reason in (
        (prefix_with_length(b"x" * 11), "too large"),
        (prefix_with_length(b"x" * 10)[:-1], "after 9 of 10"),
        (b"\x01\x00", "within a length"),
        ((2**63).to_bytes(8, "little"), "too large"),
    ):
        with pytest.raises(FrameError, match=reason):
            await read(data, 10)


def test_backoff_grows_to_a_limit_and_resets():
    backoff = Backoff(1.0, 8.0)
    pauses = []
    for _ in range(6):
        backoff.record_failure(0.0, 1.0)
        pauses.append(backoff.due_at)
    assert pauses == [1, 2, 4, 8, 8, 8]
    backoff.reset()
    assert backoff.due_at == 0
