"""The addresses that the node chooses in a deployment's network."""

from ipaddress import IPv4Network

from deployments.networks.rules.wire import AddressShare
from workers.networks.names.pools import LATEST, AddressAssignment, AddressPool, AddressPools, SegmentShare
from workers.networks.names.subnets import TABLES, find_route_conflict, parse_routing_tables

LATER = 1e6


def pool() -> AddressPool:
    return AddressPool("id", "10.0.0.128/25")


def taken(
    found: AddressPool, holder: str, *used: AddressAssignment, now: float = 0, key: str = "web"
) -> AddressAssignment:
    entry = found.assign_address(holder, key, {one.address for one in used}, now)
    assert entry is not None
    return entry


def test_instance_keeps_its_address_and_its_successor_reuses_it():
    found = pool()
    first = taken(found, "one").address
    assert taken(found, "db", key="db").address != first
    assert taken(found, "one").address == taken(found, "two").address == first


def test_overlapping_instance_gets_a_new_address_without_dns_names():
    found = pool()
    first = taken(found, "one")
    second = taken(found, "two", first)
    assert (second.address != first.address, second.named_at) == (True, None)
    assert taken(found, "three").address == first.address  # the second never served


def share(*ranges: str) -> SegmentShare:
    return SegmentShare(subnet="10.0.0.0/24", share=AddressShare(ranges=ranges, router="10.0.0.254"))


def test_member_of_a_multi_machine_network_assigns_only_from_its_own_range():
    found, place = pool(), share("10.0.0.252/30")
    given = [found.assign_address(name, name, (), 0, place).address for name in ("one", "two")]
    assert given == ["10.0.0.252", "10.0.0.253"]  # the others are those of the router and of broadcasts
    assert found.assign_address("three", "three", given, 1, place) is None
    assert found.assign_address("three", "three", given[1:], 1, place).address == given[0]


def test_address_outside_the_own_range_is_not_reassigned():
    found = pool()
    kept, lost = taken(found, "one").address, taken(found, "db", key="db").address
    place = share(f"{kept}/32", "10.0.0.252/30")
    assert found.assign_address("one", "web", (), 1, place).address == kept
    assert found.assign_address("db", "db", (), 1, place).address == "10.0.0.252" != lost


def test_an_attempt_does_not_get_the_address_of_one_that_still_runs():
    found = pool()
    first = taken(found, "one")
    assert taken(found, "one", first).address != first.address


def test_engine_assigns_the_address_when_the_pool_has_none():
    assert AddressPool("id").assign_address("one", "web", (), 0) is None
    small = AddressPool("id", "10.0.0.4/30")
    assert [small.assign_address(name, name, (), 0) is None for name in "abc"] == [False, False, True]


def test_name_keeps_its_latest_addresses_and_those_from_a_neighbour_start():
    found = pool()
    entries = [taken(found, "0", now=0)]
    for number in range(1, 60):
        entries.append(taken(found, str(number), entries[-1], now=number))
        entries[-1].named_at = number
    found.prune({"59"}, [("web", 59), ("nginx", 5.5)], LATER)
    assert found.entries == [*entries[5:7], *entries[-LATEST:]]
    found.prune({"59"}, [("web", 59)], LATER)
    assert found.entries == entries[-1:]


def test_address_pool_persists_and_a_damaged_file_reads_as_empty(tmp_path):
    with AddressPools(tmp_path / "pools", tmp_path / "lock").edit("shop") as changed:
        changed.range = pool().range
        taken(changed, "one")
    pools = AddressPools(tmp_path / "pools", tmp_path / "lock")
    assert pools.read("shop") == changed
    (tmp_path / "pools" / "shop").write_text("{")
    assert pools.read("shop") == AddressPool()


def test_fixed_address_is_reserved_and_removed_from_other_names():
    pool = AddressPool("n", "10.0.0.0/29")
    assert pool.assign_address("a1", "a", (), 0) == AddressAssignment("a1", "a", "10.0.0.1", 0, 0)
    pool.fixed = ["10.0.0.1", "10.0.0.2"]
    assert pool.assign_address("a2", "a", (), 1) == AddressAssignment("a2", "a", "10.0.0.3", 1, 1)
    pool.assign_fixed_address("b1", "b", "10.0.0.1", 2)
    assert [[one.address for one in pool.list_named(key)] for key in "ab"] == [["10.0.0.3"], ["10.0.0.1"]]


def test_a_full_range_gives_out_the_oldest_address_that_no_container_has():
    pool = AddressPool(
        "n",
        "10.0.0.0/30",
        [AddressAssignment("a1", "a", "10.0.0.1", 0, 0), AddressAssignment("a2", "a", "10.0.0.2", 1, 1)],
    )
    assert pool.assign_address("a3", "a", {"10.0.0.2"}, 1000) == AddressAssignment(
        "a3", "a", "10.0.0.1", None, 1000
    )


def test_subnet_may_overlap_a_default_route_but_no_specific_route():
    tables = (
        "Id 52:\n  +-- 0.0.0.0/0 2 0 2\n     |-- 0.0.0.0\n        /1 universe UNICAST\n        /0 universe UNICAST\n"
        "Main:\n     |-- 10.8.0.0\n        /24 link UNICAST\n        /16 universe UNICAST\n"
    )
    vpn, bridge = IPv4Network("10.8.0.0/16"), IPv4Network("10.8.0.0/24")
    assert parse_routing_tables(tables) == [bridge, vpn]
    assert find_route_conflict(bridge, parse_routing_tables(tables), [bridge]) == vpn
    assert find_route_conflict(IPv4Network("10.9.0.0/16"), parse_routing_tables(tables), []) is None
    assert IPv4Network("127.0.0.1/32") in parse_routing_tables(TABLES.read_text())
