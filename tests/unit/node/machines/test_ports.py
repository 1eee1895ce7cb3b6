"""Ports: range, all or nothing, random draws; the shapes of the reference's tests."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.refusal import Refusal
from node.machines.rules.ports import (
    PortRange,
    PortRanges,
    choose_dynamic_ports,
    extract_local_port,
    list_static_port_conflicts,
)

RANDOM = Random(7)


def nothing_busy(port: int) -> bool:
    return False


def take(count: int, allowed: PortRange, held: set[int]) -> list[int]:
    ports = choose_dynamic_ports(count, held=held, busy=nothing_busy, allowed=allowed, random=RANDOM)
    held.update(ports)
    return ports


def test_the_range_is_clamped_to_legal_ports() -> None:
    assert str(PortRange(16_384, 65_536)) == "16384-65535"
    assert 65_535 in PortRange(16_384, 65_536)
    assert 65_536 not in PortRange(16_384, 65_536)
    with pytest.raises(ValueError, match="empty"):
        PortRange(65_536, 65_536)


@given(st.sets(st.integers(1, 65_535), max_size=50), st.integers(1, 65_535), st.integers(0, 300))
def test_free_port_count_matches_free_port_list(held: set[int], low: int, more: int) -> None:
    allowed = PortRange(low, low + more)
    assert allowed.count_free(list(held)) == len(allowed.list_free(held))


def test_successive_requests_get_distinct_ports_in_range() -> None:
    allowed, held = PortRange(8000, 8100), set[int]()
    first, second = take(5, allowed, held), take(3, allowed, held)
    assert len(set(first) | set(second)) == 8
    assert all(port in allowed for port in held)


def test_range_of_n_ports_allocates_exactly_n() -> None:
    allowed, held = PortRange(8001, 8005), set[int]()
    assert sorted(take(5, allowed, held)) == [8001, 8002, 8003, 8004, 8005]
    with pytest.raises(Refusal, match="failed to allocate 1 ports"):
        take(1, allowed, held)


def test_failed_request_leaves_remaining_ports_free() -> None:
    allowed, held = PortRange(8000, 8005), set[int]()
    take(4, allowed, held)
    with pytest.raises(Refusal, match="failed to allocate 3 ports: 2 of"):
        take(3, allowed, held)
    assert len(allowed.list_free(held)) == 2


def test_request_for_zero_ports_is_refused() -> None:
    with pytest.raises(Refusal, match="cannot allocate 0 ports"):
        take(0, PortRange(8000, 8005), set())


def test_all_port_conflicts_are_reported_together() -> None:
    reasons = list_static_port_conflicts(
        [80, 8001, 8002, 8003, 8003, 8004],
        allocation_id="mine",
        held={8001: "other", 8004: "mine"},
        busy=lambda port: port == 8002,
        allowed=PortRange(8000, 8010),
    )
    assert [reason.message.partition(": ")[2] for reason in reasons] == [
        "port 80 is outside allowed range [8000-8010]",
        "port 8001 is already reserved",
        "port 8002 is not free: something on this machine uses it",
        "port 8003 is asked for twice",
    ]


@given(st.integers(1, 20), st.sets(st.integers(8000, 8020)), st.sets(st.integers(8000, 8020)), st.integers())
def test_dynamic_ports_are_free_and_distinct_unless_too_few_remain(
    count: int, held: set[int], busy: set[int], seed: int
) -> None:
    allowed = PortRange(8000, 8020)
    usable = set(range(8000, 8021)) - held - busy
    try:
        ports = choose_dynamic_ports(
            count, held=held, busy=busy.__contains__, allowed=allowed, random=Random(seed)
        )
    except Refusal as refusal:
        assert count > len(usable)
        assert refusal.reasons
    else:
        assert len(set(ports)) == count
        assert set(ports) <= usable


def test_dynamic_ports_are_spread_over_the_whole_range() -> None:
    allowed = PortRange(16_384, 65_535)
    drawn = [
        choose_dynamic_ports(1, held=(), busy=nothing_busy, allowed=allowed, random=RANDOM)[0]
        for _ in range(50)
    ]
    assert len(set(drawn)) > 40
    assert max(drawn) - min(drawn) > 20_000


@given(st.text(min_size=1), st.integers(1, 60_000), st.integers(0, 5_000))
def test_same_name_gets_the_same_dynamic_port_while_it_is_free(name: str, low: int, more: int) -> None:
    allowed = PortRange(low, low + more)

    def drawn(held: set[int], seed: int) -> int:
        one = choose_dynamic_ports(
            1, held=held, busy=nothing_busy, allowed=allowed, random=Random(seed), names=[name]
        )
        return one[0]

    first = drawn(set(), 1)
    assert drawn(set(), 2) == first
    if more:
        assert drawn({first}, 3) != first


def test_two_dynamic_ports_for_one_name_differ() -> None:
    ports = choose_dynamic_ports(
        2, held=(), busy=nothing_busy, allowed=PortRange(8000, 8001), random=RANDOM, names=["a", "a"]
    )
    assert sorted(ports) == [8000, 8001]


@pytest.mark.parametrize(
    ("preferences", "own", "named", "drawn"),
    [
        ({}, True, "1024-65535", "16384-65535"),
        ({}, False, "16384-65535", "16384-65535"),
        ({"ports_own_site": "80-65535"}, True, "80-65535", "16384-65535"),
        ({"ports_own_site": "3000-3999"}, True, "3000-3999", "3000-3999"),
        ({"ports_own_site": "30000-30009"}, True, "30000-30009", "30000-30009"),
        ({"ports_other_sites": "20000-20009"}, True, "1024-65535", "16384-65535"),
        ({"ports_other_sites": "20000-20009"}, False, "20000-20009", "20000-20009"),
    ],
)
def test_port_ranges_come_from_the_owners_settings(
    preferences: dict[str, str], own: bool, named: str, drawn: str
) -> None:
    ranges = PortRanges.from_preferences(preferences, own, PortRange(16_384, 65_535), 1_024)
    assert (str(ranges.named), str(ranges.drawn)) == (named, drawn)


@pytest.mark.parametrize("text", ["", "a-b", "0-10", "20-10", "1-65536", "-5"])
def test_invalid_port_range_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="no range of ports"):
        PortRange.parse(text)


def test_port_is_extracted_from_a_local_site_address() -> None:
    here = ("127.0.0.1", "[::1]", "10.0.0.7")
    assert extract_local_port("http://127.0.0.1:8765", here) == 8765
    assert extract_local_port("https://[::1]:8443/path#sha256=ab", here) == 8443
    assert extract_local_port("/ip4/10.0.0.7/udp/9010/quic-v1/p2p/12D3", here) == 9010
    assert (
        extract_local_port("https://10.0.0.70:8765", here)
        == extract_local_port("https://example.org", here)
        == 0
    )
