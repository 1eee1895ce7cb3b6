"""Two engines in namespaces follow one plan: subnets, addresses, names, and what is left after the end."""

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

import pytest

from deployments.ensemble.workload.networks import Network
from deployments.networks.rules.wire import NetworkPlan
from tests.support.engine_machines import INTERNET, INTERNET_NAME, MachineNetwork, create_machines
from tests.support.multisite.subnet_members import (
    SUBNET,
    MemberNode,
    exchange_names,
    link_members,
    make_subnet_plan,
)
from tests.support.require import require
from workers.networks.names import subnets

DEFAULT, BACK = {"name": "default"}, {"name": "back", "internal": True}
ENGINE_RESOLVER = "127.0.0.11"


@pytest.fixture(scope="module")
def machines() -> Iterator[MachineNetwork]:
    for program in ("wg", "wireguard_go", "dnsmasq", "nft"):
        require(program)
    with create_machines("", "") as made, made.internet.serving("internet"):
        yield made


@pytest.fixture
def nodes(
    machines: MachineNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[MemberNode, MemberNode]]:
    monkeypatch.setattr(subnets, "TABLES", Path("/proc/thread-self/net/fib_trie"))
    monkeypatch.setattr(subnets, "RESOLVERS", (tmp_path / "resolv.conf",))
    left = MemberNode(machines.machines[0], tmp_path / "left")
    right = MemberNode(machines.machines[1], tmp_path / "right", left.deployment)
    (tmp_path / "resolv.conf").write_text(f"nameserver {right.machine.router}\n")
    yield left, right
    for one in (left, right):
        for found in one.docker.list_executions(one.node):
            one.docker.remove(found.execution_id)
        for deployment in one.docker.list_deployments(one.node):
            one.docker.remove_deployment(deployment)
        one.docker.keep_spare_network(wanted=False)
        assert one.containers() == [] == one.docker.list_joined_deployments()
        assert one.machine.client.api.networks(filters={"label": f"dms.node={one.node}"}) == []


def test_subnet_used_by_the_machine_or_outside_its_pool_is_reported_as_taken(
    nodes: tuple[MemberNode, MemberNode],
) -> None:
    left, _ = nodes
    routed, foreign = IPv4Network("10.218.0.0/22"), IPv4Network("10.99.0.0/22")
    left.machine.inside.run("ip", "route", "add", "10.218.1.0/24", "via", left.machine.router)
    for subnet in (routed, foreign, IPv4Network("10.219.0.0/16")):
        report = left.join(make_subnet_plan(nodes, {"": subnet}), guest=True)
        assert (report.taken, report.public_key, left.containers()) == ((subnet,), None, [])
    # The owner's own plan may have it. Until something runs, the subnet can still change.
    assert left.join(make_subnet_plan(nodes, {"": foreign})).taken == ()
    assert left.join(make_subnet_plan(nodes, {"": SUBNET})).taken == ()
    web = left.serve("web")
    assert IPv4Address(left.docker.inspect(web).priv_addr) in SUBNET
    report = left.join(make_subnet_plan(nodes, {"": foreign}))
    assert (report.taken, [one.segment.subnet for one in report.holdings]) == ((foreign,), [SUBNET])
    assert left.page(web, INTERNET) == "internet"


@pytest.fixture
def tiers(nodes):
    """A proxy and an app on the left machine, and on the right one a database that is only in an internal network."""
    left, right = nodes
    left.networks = right.networks = (Network(**BACK),)
    plan = link_members(nodes, {"": SUBNET, left.networks[0].key: IPv4Network("10.217.8.0/22")})
    proxy, app = left.serve("proxy"), left.serve("app", in_networks=[BACK, DEFAULT])
    db = right.serve("db", in_networks=[BACK])
    exchange_names(nodes, plan)
    return proxy, app, db


def test_named_networks_isolate_traffic_and_internet_names_across_two_machines(nodes, tiers):
    left, right = nodes
    proxy, app, db = tiers
    assert [left.page(app, host) for host in ("db", "proxy")] == ["db", "proxy"]
    assert left.fetch_in_one_off("db", [BACK, DEFAULT]) == "db\n"
    assert [right.page(db, host) for host in ("proxy", INTERNET)] == ["", ""]
    assert [left.page(proxy, host) for host in ("db", right.docker.inspect(db).priv_addr)] == ["", ""]

    # Internet names resolve only with a network that is not internal.
    for execution in (proxy, app):
        assert INTERNET in left.query_dns(execution, INTERNET_NAME, left.get_router_address(execution))
    assert left.fetch_in_one_off(INTERNET_NAME, [BACK, DEFAULT]) == "internet\n"
    # The machine's name server would answer these with an address and with NXDOMAIN.
    for name in (INTERNET_NAME, "secret.app"):
        assert "REFUSED" in right.query_dns(db, name, right.get_router_address(db))
    assert INTERNET not in right.query_dns(db, INTERNET_NAME, ENGINE_RESOLVER)


def test_dns_redirect_does_not_expose_loopback_to_neighbours(nodes: tuple[MemberNode, MemberNode]) -> None:
    left, _ = nodes
    web = left.serve("web")
    left.join(make_subnet_plan(nodes, {"": left.join(NetworkPlan(generation=1)).holdings[0].segment.subnet}))
    found = left.docker.inspect(web)
    own = ("sh", "-c", "httpd -p 127.0.0.9:8081 -h /tmp/www")
    assert left.docker.run_inside(web, own, timeout_s=20, max_bytes=100)[0] == 0
    neighbour = left.docker.inspect(left.serve("neighbour"))

    def within(pid: int, script: str) -> str:
        return left.machine.inside.run("nsenter", "-t", str(pid), "-n", "sh", "-c", script).strip()

    within(
        neighbour.pid, "sysctl -w net.ipv4.conf.all.route_localnet=1 && ip route del 127.0.0.0/8 table local"
    )
    within(neighbour.pid, f"ip route add 127.0.0.9 via {found.priv_addr}")
    fetch = "timeout 2 busybox wget -qO- http://127.0.0.9:8081/ || true"
    assert within(neighbour.pid, fetch) == ""
    within(found.pid, "nft delete table ip dms_lookups")  # the control
    assert within(neighbour.pid, fetch) == "web"
