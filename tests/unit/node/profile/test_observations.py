"""Which address of the site others agree on: several, in different networks, and nothing that no stranger sees."""

from hypothesis import given
from hypothesis import strategies as st

from node.profile.rules.location import (
    AddressObservation,
    AgreedAddress,
    compute_observer_network,
    find_agreed_address,
    parse_public_address,
)

HERE, ELSEWHERE = "9.9.9.9", "8.8.8.8"


def seen(*addresses: str, at: str = "1.{}.0.1") -> list[AddressObservation]:
    return [AddressObservation(f"peer{index}", at.format(index), one) for index, one in enumerate(addresses)]


def test_agreed_address_needs_three_observers_in_different_networks():
    assert find_agreed_address(seen(HERE, HERE), 3) is None
    assert find_agreed_address(seen(HERE, HERE, HERE), 3) == AgreedAddress(HERE, 3)
    assert find_agreed_address(seen(HERE, HERE, HERE, ELSEWHERE), 3) == AgreedAddress(HERE, 3)


def test_tie_between_two_addresses_gives_no_agreed_address():
    assert find_agreed_address(seen(HERE, HERE, HERE, ELSEWHERE, ELSEWHERE, ELSEWHERE), 3) is None
    assert find_agreed_address(seen(*[HERE] * 4, *[ELSEWHERE] * 3), 3) == AgreedAddress(HERE, 4)


def test_ipv6_observations_do_not_contradict_an_ipv4_address():
    six = "2606:4700::1111"
    assert find_agreed_address(seen(HERE, HERE, HERE, six, six, six), 3) == AgreedAddress(HERE, 3)


def test_observations_from_one_network_or_peer_count_once():
    assert find_agreed_address(seen(HERE, HERE, HERE, HERE, at="1.2.3.{}"), 3) is None
    one = [AddressObservation("peer", f"1.{index}.0.1", HERE) for index in range(9)]
    assert find_agreed_address(one, 3) is None


def test_non_public_addresses_are_ignored():
    for text in (
        *("127.0.0.1", "10.1.2.3", "192.168.1.1", "172.16.0.1", "100.64.0.1", "169.254.1.1", "0.0.0.0"),
        *("::1", "fe80::1", "fd00::1", "::ffff:10.0.0.1", "224.0.0.1", "nonsense", ""),
    ):
        assert parse_public_address(text) is None
        assert find_agreed_address(seen(text, text, text), 3) is None
    assert str(parse_public_address("::ffff:9.9.9.9")) == HERE


ADDRESSES = st.ip_addresses().map(str)
OBSERVATIONS = st.lists(
    st.builds(
        AddressObservation,
        peer=st.sampled_from("abcdef"),
        at=ADDRESSES,
        seen=st.sampled_from([HERE, ELSEWHERE]),
    )
)


@given(OBSERVATIONS, st.integers(1, 5))
def test_agreed_address_has_the_minimum_number_of_peers_and_networks(observations, least):
    found = find_agreed_address(observations, least)
    if found is None:
        return
    mine = [one for one in observations if one.seen == found.address]
    assert len({one.peer for one in mine}) >= found.observers >= least
    assert len({compute_observer_network(one.at) for one in mine}) >= found.observers


@given(OBSERVATIONS, st.integers(1, 5), st.randoms())
def test_order_of_observations_does_not_matter(observations, least, random):
    shuffled = list(observations)
    random.shuffle(shuffled)
    assert find_agreed_address(shuffled, least) == find_agreed_address(observations, least)


@given(OBSERVATIONS, st.lists(ADDRESSES, min_size=1, max_size=20))
def test_single_peer_cannot_change_the_agreed_address(observations, liars):
    least = 3
    before = find_agreed_address(observations, least)
    lies = [AddressObservation("liar", at, ELSEWHERE) for at in liars]
    after = find_agreed_address([*observations, *lies], least)
    if before is not None and after is not None and before.address == HERE:
        votes = {one.address for one in (before, after)}
        assert votes == {HERE} or after.observers > before.observers - 1
