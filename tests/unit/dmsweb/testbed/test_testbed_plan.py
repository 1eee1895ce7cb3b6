"""Names and addresses of a test-bed: they follow from its folder, and nobody has one twice."""

from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dmsweb.testbed.rules import (
    HUB,
    MACHINE,
    NETWORKS,
    POOLS,
    PUBLIC_NETWORK,
    SITES_MAX,
    WORKERS_MAX,
    BedLayout,
    choose_free_network,
    parse_homes,
    parse_nat_options,
)

FOLDERS = st.text("abcdefgh/", min_size=1, max_size=60).map(lambda text: Path("/", text.strip("/") or "a"))
NETWORK = st.integers(0, 2**14 - 1).map(
    lambda number: str(IPv4Network((int(NETWORKS.network_address) + number * 256, 24)))
)


@given(FOLDERS, NETWORK, st.integers(1, SITES_MAX), st.integers(0, WORKERS_MAX))
def test_machine_names_and_addresses_are_unique(folder, network, count, further):
    plan = BedLayout(folder, count, network, further)
    assert [site.name for site in plan.sites] == [f"site{number}" for number in range(1, count + 1)]
    assert [one.name for one in plan.workers] == [f"worker{number}" for number in range(1, further + 1)]
    addresses = [*(one.address for one in plan.machines), plan.get_address(HUB), plan.get_address(MACHINE)]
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
def test_name_prefix_is_derived_from_the_folder(one, other):
    assert BedLayout(one, 3).prefix == BedLayout(one, 5).prefix
    assert (BedLayout(one, 3).prefix == BedLayout(other, 3).prefix) is (one == other)


@given(FOLDERS, NETWORK)
def test_names_fit_kernel_length_limits(folder, network):
    plan = BedLayout(folder, SITES_MAX, network, WORKERS_MAX)
    assert len(plan.link) <= 15
    assert all(len(one.name) <= 15 for one in plan.machines)
    assert all(len(str(one.run / "exec/containerd/containerd-debug.sock")) <= 100 for one in plan.machines)


@given(FOLDERS, st.lists(NETWORK, max_size=20))
def test_a_free_network_overlaps_nothing(folder, taken):
    found = IPv4Network(choose_free_network(folder, taken))
    assert found.prefixlen == 24
    assert found.subnet_of(NETWORKS)
    assert not any(found.overlaps(IPv4Network(text)) for text in taken)
    assert choose_free_network(folder, taken) == str(found)


def test_hosts_and_wide_routes_count_as_taken():
    folder = Path("/somewhere")
    first = choose_free_network(folder, [])
    assert choose_free_network(folder, [str(IPv4Network(first)[7])]) != first
    with pytest.raises(ValueError, match="no network"):
        choose_free_network(folder, ["10.0.0.0/8"])


def test_a_nat_is_a_cone_unless_its_kind_is_named() -> None:
    assert parse_nat_options(["site2", "site3=symmetric"], 3) == {"site2": "cone", "site3": "symmetric"}


@pytest.mark.parametrize(
    ("text", "words"), [("site4", "site1 to site3"), ("site1=full", "cone or symmetric")]
)
def test_invalid_nat_option_is_refused_with_the_valid_values(text: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        parse_nat_options([text], 3)


def test_machines_in_the_same_home_share_router_and_outside_address() -> None:
    plan = BedLayout(Path("/bed"), 4, PUBLIC_NETWORK, homes=parse_homes("public,symmetric,same,same"))
    public, *sharing = plan.sites

    assert {(site.address, site.lan_netns, site.nat) for site in sharing} == {
        ("203.0.113.2", f"{plan.prefix}site2-lan", "symmetric")
    }
    assert [site.lan(site.lan_number) for site in sharing] == [f"192.168.102.{host}" for host in (2, 3, 4)]
    assert plan.cabled_machines == (public, sharing[0])


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("nat,cone", "'cone' is no kind of home; write public, upnp"),
        ("same", "must follow a home with a router"),
        ("public,same", "must follow a home with a router"),
        (",".join(["nat"] * (SITES_MAX + 1)), "too many"),
    ],
)
def test_invalid_homes_are_rejected(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_homes(text)
