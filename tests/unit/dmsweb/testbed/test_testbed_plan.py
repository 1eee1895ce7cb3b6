"""Names and addresses of a test-bed: they follow from its folder, and nobody has one twice."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dmsweb.testbed.rules.plan import (
    HUB,
    MACHINE,
    NETWORKS,
    POOLS,
    SITES_MAX,
    WORKERS_MAX,
    Plan,
    nats_parse,
    network_free,
)

FOLDERS = st.text("abcdefgh/", min_size=1, max_size=60).map(lambda text: Path("/", text.strip("/") or "a"))
NETWORK = st.integers(0, 2**14 - 1).map(
    lambda number: str(IPv4Network((int(NETWORKS.network_address) + number * 256, 24)))
)


@given(FOLDERS, NETWORK, st.integers(1, SITES_MAX), st.integers(0, WORKERS_MAX))
def test_everything_is_called_and_addressed_once(folder, network, count, further):
    plan = Plan(folder, count, network, further)
    assert [site.name for site in plan.sites] == [f"site{number}" for number in range(1, count + 1)]
    assert [one.name for one in plan.workers] == [f"worker{number}" for number in range(1, further + 1)]
    addresses = [*(one.address for one in plan.machines), plan.host(HUB), plan.host(MACHINE)]
    assert len(set(addresses)) == count + further + 2
    assert all(IPv4Address(address) in IPv4Network(network) for address in addresses)
    for part in ("netns", "home", "url", "socket", "bridge", "pool"):
        assert len({getattr(one, part) for one in plan.machines}) == count + further
    pools = [IPv4Network(one.pool) for one in plan.machines]
    assert all(pool.subnet_of(POOLS) for pool in pools)
    bridges = [IPv4Interface(one.bridge).network for one in plan.machines]
    every = [*pools, *bridges, IPv4Network(network)]
    assert not any(one.overlaps(other) for index, one in enumerate(every) for other in every[:index])


@given(FOLDERS, FOLDERS)
def test_names_follow_from_the_folder(one, other):
    assert Plan(one, 3).prefix == Plan(one, 5).prefix
    assert (Plan(one, 3).prefix == Plan(other, 3).prefix) is (one == other)


@given(FOLDERS, NETWORK)
def test_names_are_as_short_as_the_kernel_wants_them(folder, network):
    plan = Plan(folder, SITES_MAX, network, WORKERS_MAX)
    assert len(plan.link) <= 15
    assert all(len(one.name) <= 15 for one in plan.machines)
    assert all(len(str(one.run / "exec/containerd/containerd-debug.sock")) <= 100 for one in plan.machines)


@given(FOLDERS, st.lists(NETWORK, max_size=20))
def test_a_free_network_overlaps_nothing(folder, taken):
    found = IPv4Network(network_free(folder, taken))
    assert found.prefixlen == 24
    assert found.subnet_of(NETWORKS)
    assert not any(found.overlaps(IPv4Network(text)) for text in taken)
    assert network_free(folder, taken) == str(found)


def test_hosts_and_wide_routes_count_as_taken():
    folder = Path("/somewhere")
    first = network_free(folder, [])
    assert network_free(folder, [str(IPv4Network(first)[7])]) != first
    with pytest.raises(ValueError, match="no network"):
        network_free(folder, ["10.0.0.0/8"])


def test_a_nat_is_a_cone_unless_its_kind_is_named() -> None:
    assert nats_parse(["site2", "site3=symmetric"], 3) == {"site2": "cone", "site3": "symmetric"}


@pytest.mark.parametrize(
    ("text", "words"), [("site4", "site1 to site3"), ("site1=full", "cone or symmetric")]
)
def test_a_wrong_nat_is_refused_with_what_would_be_right(text: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        nats_parse([text], 3)
