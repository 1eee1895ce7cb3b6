"""The firewall reads a machine's listings, and stores the egress of deployments."""

from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.rules.hosts import is_public
from node.firewall.rules.policy import Egress, FirewallOpening, Reach
from workers.firewall import rules
from workers.firewall.table import EgressPolicy, FirewallStore, LoadedTable

LISTINGS = """\
1: lo    inet 127.0.0.1/8 scope host lo\\       valid_lft forever preferred_lft forever
2: eth0    inet 198.51.100.77/26 brd 198.51.100.127 scope global eth0\\       valid_lft forever
3: ppp0    inet 203.0.113.5 peer 203.0.113.6/32 scope global ppp0\\       valid_lft forever
4: dms-aaaaabbbbbb    inet 10.216.4.1/22 scope global dms-aaaaabbbbbb\\       valid_lft forever
default via 203.0.113.200 dev eth0 onlink
0.0.0.0/1 dev tun0 scope link
128.0.0.0/1 dev tun0 scope link
192.0.2.0/25 dev eth1 scope link
192.0.2.192/26 via 198.51.100.65 dev eth0
# nameserver 10.0.0.9
nameserver 127.0.0.53
nameserver 192.168.1.1
nameserver fe80::1
"""


def is_closed(around: rules.HostAddresses, address: str) -> bool:
    return any(IPv4Address(address) in one for one in around.closed)


@pytest.mark.parametrize(
    "address", ["198.51.100.77", "198.51.100.66", "203.0.113.5", "203.0.113.6", "203.0.113.200", "192.0.2.9"]
)
def test_public_addresses_of_the_host_its_routers_and_neighbours_are_blocked(address):
    assert is_closed(rules.parse_host_addresses(LISTINGS), address)


@pytest.mark.parametrize("address", ["198.51.100.1", "203.0.113.7", "192.0.2.200"])
def test_public_addresses_behind_a_router_or_a_vpn_stay_open(address):
    assert not is_closed(rules.parse_host_addresses(LISTINGS), address)


def test_networks_visible_only_to_the_site_process_are_blocked():
    assert is_closed(rules.parse_host_addresses("", [IPv4Network("203.0.113.0/24")]), "203.0.113.7")


def test_only_name_servers_reachable_from_containers_are_allowed():
    assert rules.parse_host_addresses(LISTINGS).name_servers == (IPv4Address("192.168.1.1"),)


@given(st.lists(st.sampled_from([*LISTINGS.split(" "), "999.1.1.1", "1.2.3.4/77", "\n"]) | st.text()))
def test_private_ranges_stay_blocked_for_any_interface_listing(words):
    closed = rules.parse_host_addresses(" ".join(words)).closed
    assert all(any(map(private.subnet_of, closed)) for private in rules.NOT_PUBLIC)


def test_bridge_stays_locked_until_it_has_its_own_gateway():
    opened, closed, ordinary = (
        rules.GuardedBridge("id", interface, Egress(Reach.INTERNET), gateway)
        for interface, gateway in (
            ("dms-aaaaabbbbbb", "10.216.4.1/22"),
            ("dms-c", "10.216.4.1/22"),
            ("br-1", ""),
        )
    )
    assert rules.list_latched_bridges([opened, closed, ordinary], LISTINGS) == [closed]


def test_the_name_of_an_interface_cannot_add_rules():
    with pytest.raises(ValueError, match="is not the name of an interface"):
        rules.render_firewall_ruleset(
            "did:key:a", [rules.GuardedBridge("id", 'x" accept', Egress())], rules.HostAddresses()
        )


def test_damaged_state_file_reads_as_no_policy_and_no_loaded_table(tmp_path: Path):
    files = FirewallStore(tmp_path)
    order = EgressPolicy(Egress(Reach.NOTHING, (FirewallOpening(IPv4Network("10.1.0.0/16"), 445, "tcp"),)))
    files.save_policy("one", order)
    files.record_table_state(LoadedTable("shift", "digest", {"network": "digest"}))
    assert (files.find_policy("one"), files.list_deployments()) == (order, ["one"])
    for file in (one for one in tmp_path.rglob("*") if one.is_file()):
        file.write_text(file.read_text()[:9])
    assert (files.find_policy("one"), files.read_table_state()) == (None, LoadedTable())


# Azure has two; AWS, Google, Tencent and Scaleway are link-local; then Alibaba and Oracle. Nothing is sent there.
@pytest.mark.parametrize(
    "address",
    ["168.63.129.16", "169.254.169.254", "169.254.0.23", "169.254.42.42", "100.100.100.200", "192.0.0.192"],
)
def test_no_guest_and_no_download_reaches_the_metadata_of_a_cloud(address):
    assert is_closed(rules.parse_host_addresses(""), address)
    assert (
        not is_public(address) and not is_public(f"::ffff:{address}") and not is_public(f"64:ff9b::{address}")
    )


def test_the_name_server_of_azure_still_answers_guests():
    assert rules.parse_host_addresses("nameserver 168.63.129.16").name_servers == (
        IPv4Address("168.63.129.16"),
    )
