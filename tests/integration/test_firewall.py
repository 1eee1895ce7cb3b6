"""Guarded containers on a real engine and kernel. Each control runs without the firewall, and shows the leak."""

import socket
from ipaddress import IPv4Network

import pytest

from deployments.rules.ports import PortBinding
from deployments.spec.ensemble.workload.networks import IN_NETWORKS
from node.firewall.rules.egress import Egress, FirewallOpening, FirewallVerification, Reach
from tests.integration.docker_rig import wait_for
from tests.integration.firewall_rig import FAR, GUEST, OPEN, SEALED, GuardedRig, node, place
from tests.support.engine_machines import BEYOND, INTERNET_NAME
from tests.support.namespaces import MOCK_PORT, Namespace
from workers.executors.base import ExecutorError
from workers.network.firewall.firewall import FirewallFindings

__all__ = ["node", "place"]


def visits(namespace: Namespace, address: str, port: int) -> bool:
    def answers() -> bool:
        try:
            with namespace.entered(), socket.create_connection((address, port), 2) as connection:
                connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                return b"served" in connection.makefile("rb").read()
        except OSError:
            return False

    return wait_for(answers, f"an answer of {address}:{port}")


@pytest.mark.parametrize("egress", [OPEN, GUEST, SEALED], ids=["control", "guest", "sealed"])
def test_guest_reaches_only_the_internet_and_its_deployment_and_accepts_visitors(
    node: GuardedRig, egress: Egress
) -> None:
    machine = node.place.machine
    node.serve(GUEST, deployment="other", ports=(PortBinding(18002, 80),))
    node.serve(egress, "mate")
    app = node.serve(egress, ports=(PortBinding(18001, 80),))
    gateway = node.inside(app, "ip", "route").split()[2]
    more = {
        "mate": "mate",
        "gateway": f"{gateway}:{MOCK_PORT}",
        "other's port": f"{machine.lan_address}:18002",
    }
    expected = {OPEN: {*node.place.targets, *more}, GUEST: {*FAR, "mate"}, SEALED: {"mate"}}
    assert node.reached(app, more) == expected[egress]
    assert bool(node.place.on_lan.arrivals) == bool(node.place.on_machine.arrivals) == (egress == OPEN)
    assert "198.51.100.1" in node.inside(app, "nslookup", f"{INTERNET_NAME}.")
    assert visits(machine.inside, node.docker.inspect(app).priv_addr, 80)
    assert visits(machine.inside, "127.0.0.1", 18001)
    assert visits(machine.lan, machine.lan_address, 18001)
    assert visits(node.place.world.internet, machine.plan.address, 18001)


def test_changed_egress_applies_to_all_running_containers(node: GuardedRig) -> None:
    everything, public = set(node.place.targets), node.place.machine.plan.address
    own = FirewallOpening(IPv4Network(public), 18001, "tcp")
    allowed = (
        own,
        FirewallOpening(IPv4Network(BEYOND[0])),
        FirewallOpening(IPv4Network(BEYOND[1]), MOCK_PORT, "udp"),
    )
    guest, usual = node.serve(GUEST, ports=(PortBinding(18001, 80),)), node.serve(OPEN, deployment="own")
    more = {"own port": f"{public}:18001"}
    for of_guest, of_own, by_guest, by_own in (
        (Egress(Reach.INTERNET, allowed), GUEST, {*FAR, "own port", "private"}, FAR),
        (Egress(Reach.NOTHING, (own,)), SEALED, {"own port"}, set()),
        (OPEN, OPEN, {*everything, "own port"}, everything),
    ):
        assert node.firewall.reconcile({node.deployment: of_guest, "own": of_own}.copy) == FirewallFindings()
        assert (node.reached(guest, more), node.reached(usual)) == (by_guest, by_own)


def test_named_networks_of_an_ensemble_are_firewalled(node: GuardedRig) -> None:
    networks = [{"name": "front"}, {"name": "fixed", "subnet": "10.213.7.0/24"}]
    node.serve(GUEST, "mate", params={IN_NETWORKS: networks[1:]})
    app = node.serve(GUEST, params={IN_NETWORKS: networks})
    assert node.reached(app, {"mate": "mate", "gateway": f"10.213.7.1:{MOCK_PORT}"}) == {*FAR, "mate"}


def test_guest_started_before_the_firewall_is_reported_as_uncovered_until_restarted(node: GuardedRig) -> None:
    older = node.serve(OPEN)
    (node.home / "work" / "firewall" / "deployments" / node.deployment).unlink()  # earlier releases have none
    wanted = {node.deployment: GUEST}.copy
    assert node.firewall.reconcile(wanted) == FirewallFindings(uncovered=(node.deployment,))
    assert node.reached(older) == set(node.place.targets)
    node.docker.remove(older)
    assert node.reached(node.serve(GUEST)) == FAR
    assert node.firewall.reconcile(wanted) == FirewallFindings()


def test_removed_firewall_table_is_restored_without_the_site(node: GuardedRig) -> None:
    app = node.serve(GUEST)
    before = node.rules()
    for damage in ("delete", "flush"):
        node.place.nft(f"{damage} table {node.table}")
        wait_for(lambda: node.rules() == before, "the table")
        assert node.reached(app) == FAR
        assert node.firewall.reconcile(dict) == FirewallFindings(tampered=True)
    assert node.firewall.reconcile(dict) == FirewallFindings()


def test_firewall_verification_passes_and_leaves_nothing(node: GuardedRig) -> None:
    assert node.firewall.verify() == FirewallVerification(True)
    assert (node.left(), node.rules()) == ([], "")


def test_next_guest_gets_a_spare_network_without_a_rule_reload_and_all_is_cleaned_up(
    node: GuardedRig,
) -> None:
    def handle() -> str:
        return node.place.machine.inside.run("nft", "-a", "list", "table", *node.table.split()).split("\n")[0]

    first = node.serve(Egress(Reach.INTERNET, (FirewallOpening(IPv4Network(BEYOND[0])),)))
    node.docker.keep_spare_network(wanted=True)
    loaded = handle()
    second = node.serve(GUEST, deployment="second")
    assert (handle(), node.reached(second)) == (loaded, FAR)
    node.docker.remove(first)
    node.docker.remove_deployment(node.deployment)
    assert BEYOND[0] not in node.rules()
    node.docker.remove(second)
    node.docker.remove_deployment("second")
    node.docker.keep_spare_network(wanted=False)
    assert (node.left(), node.rules(), node.docker.list_deployments(node.node)) == ([], "", [])


def test_egress_none_is_refused_in_a_network_with_outside_access(node: GuardedRig) -> None:
    allowances = frozenset({"host_namespaces"})
    with pytest.raises(ExecutorError, match="the machine's own network has one"):
        node.serve(SEALED, params={"network_mode": "host"}, allowances=allowances)
    node.docker.set_egress("joined", OPEN)
    with pytest.raises(ExecutorError, match="whose network it joins has one"):
        node.serve(SEALED, network_of="joined")
