"""Guarded containers on a real engine and kernel: from the first packet, and beside other programs.

Each control runs without the firewall, and shows the leak.
"""

import socket
import subprocess
import sys
from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path
from shlex import join

import pytest
from django.conf import LazySettings

from deployments.ensemble.workload.hooks import PRE_START
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.networks import IN_NETWORKS
from deployments.rules.ports import PortBinding
from dmsweb.testbed.shell import PATH, build_netns_prefix
from node.firewall.rules.policy import Egress, FirewallOpening, FirewallVerification, Reach
from node.firewall.rules.standing import State as Standing
from node.firewall.selectors import get_firewall_status
from node.models import NodeEvent
from node.statements import FirewallTampered
from tests.integration.docker_builds import Build
from tests.integration.docker_rig import wait_for
from tests.integration.firewall_rig import (
    FAR,
    GUEST,
    OPEN,
    SEALED,
    GuardedRig,
    create_place,
    kernel_without_inet_fib,
    make_dial_command,
    node,
    place,
)
from tests.support.engine_machines import BEYOND, INTERNET_NAME
from tests.support.namespaces import MOCK_PORT, Namespace
from tests.support.node.hardware import make_node
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.firewall import firewall, rules, table
from workers.firewall.watch import STOPPED, FirewallWatch
from workers.images.base import REFERENCE

__all__ = ["kernel_without_inet_fib", "node", "place"]


def visits(namespace: Namespace, address: str, port: int) -> bool:
    def answers() -> bool:
        try:
            with namespace.entered(), socket.create_connection((address, port), 2) as connection:
                connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
                return b"served" in connection.makefile("rb").read()
        except OSError:
            return False

    return wait_for(answers, f"an answer of {address}:{port}")


@pytest.mark.parametrize("egress", [OPEN, GUEST], ids=["control", "guest"])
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
    expected = {OPEN: {*node.place.targets, *more}, GUEST: {*FAR, "mate"}}
    assert node.reached(app, more) == expected[egress]
    assert bool(node.place.on_lan.arrivals) == bool(node.place.on_machine.arrivals) == (egress == OPEN)
    assert "198.51.100.1" in node.inside(app, "nslookup", f"{INTERNET_NAME}.")
    assert visits(machine.inside, node.docker.inspect(app).priv_addr, 80)
    assert visits(machine.inside, "127.0.0.1", 18001)
    assert visits(machine.lan, machine.lan_address, 18001)
    assert visits(node.place.world.internet, machine.plan.address, 18001)


def test_named_networks_of_an_ensemble_are_firewalled(node: GuardedRig) -> None:
    networks = [{"name": "front"}, {"name": "fixed", "subnet": "10.213.7.0/24"}]
    node.serve(GUEST, "mate", params={IN_NETWORKS: networks[1:]})
    app = node.serve(GUEST, params={IN_NETWORKS: networks})
    assert node.reached(app, {"mate": "mate", "gateway": f"10.213.7.1:{MOCK_PORT}"}) == {*FAR, "mate"}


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


# Sends a datagram from a container's network to each address, and prints the addresses from which it comes back.
SEND = """
import socket, sys
for host in sys.argv[2:]:
    family, *_, target = socket.getaddrinfo(host, int(sys.argv[1]), type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, socket.SOCK_DGRAM) as sender:
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sender.settimeout(1)
        try:
            sender.sendto(b".", target)
            print(sender.recvfrom(1)[1][0])
        except OSError:
            pass
"""
ECHO = """
import socket
with socket.socket(type=socket.SOCK_DGRAM) as own:
    own.bind(("", 7000))
    own.settimeout(60)
    print(flush=True)
    own.sendto(*own.recvfrom(1))
"""


def expected(node: GuardedRig, egress: Egress) -> set[str]:
    return FAR if egress.guarded else set(node.place.targets)


def in_network_of(node: GuardedRig, execution_id: str) -> list[str]:
    return ["nsenter", "--net", "--target", str(node.docker.inspect(execution_id).pid)]


def beside(node: GuardedRig, execution_id: str, *command: str) -> str:
    """Run a program of this machine, with all rights, in the network of a container."""
    return node.place.machine.inside.run(*in_network_of(node, execution_id), *command)


def test_builds_hooks_scripts_and_commands_are_firewalled_from_the_first_packet(
    node: GuardedRig, tmp_path: Path
) -> None:
    def dial(who: str) -> list[str]:
        return make_dial_command({f"{who}: {name}": address for name, address in node.place.targets.items()})

    build = Build(node, tmp_path)
    (build.top / "dial").write_text(join(dial("build")))
    request = build(f"FROM {REFERENCE}\nCOPY dial /\nRUN sh /dial\n", *dial("command"), egress=GUEST)
    hooks = {PRE_START: [{"cmd": dial("hook")}]}
    scripts = (("setup", f"#!/bin/sh\n{join(dial('script'))}\n".encode()),)
    node.docker.start(
        replace(request, workload=Workload.from_params(request.workload.document() | hooks), scripts=scripts)
    )
    node.ended(request.execution_id)
    said = node.text(request.execution_id).splitlines()
    for who in ("build", "hook", "script", "command"):
        assert {line.partition(f"{who}: ")[2] for line in said} - {""} == FAR, who
    assert node.place.on_lan.arrivals == node.place.on_machine.arrivals == []


@pytest.mark.parametrize(
    ("egress", "has_inet_fib"),
    [(OPEN, True), (GUEST, True), pytest.param(GUEST, False, marks=pytest.mark.soak)],
    ids=["control", "guest", "WSL2"],
)
def test_broadcasts_reach_only_the_neighbours_and_ipv6_reaches_nothing(
    node: GuardedRig, egress: Egress, has_inet_fib: bool, request: pytest.FixtureRequest
) -> None:
    if not has_inet_fib:
        request.getfixturevalue("kernel_without_inet_fib")
    app, mate = node.serve(egress), node.serve(egress, "mate")
    machine, address = node.place.machine, node.docker.inspect(app).priv_addr
    bridge = machine.inside.run("ip", "route", "get", address).split()[2]
    machine.inside.run("sh", "-c", f"echo 0 >/proc/sys/net/ipv6/conf/{bridge}/disable_ipv6")
    machine.inside.run("ip", "address", "add", "fe80::1/64", "dev", bridge, "nodad")
    beside(node, app, "sh", "-c", "echo 0 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6")
    beside(node, app, "ip", "address", "add", "fe80::2/64", "dev", "eth0", "nodad")
    for target in ("255.255.255.255", "fe80::1%eth0"):
        node.place.on_machine.arrivals.clear()
        beside(node, app, sys.executable, "-c", SEND, str(MOCK_PORT), target)
        assert bool(node.place.on_machine.arrivals) == (egress == OPEN), target
    command = [*in_network_of(node, mate), sys.executable, "-c", ECHO]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as echo:
        assert echo.stdout and echo.stdout.readline()
        answer = beside(node, app, sys.executable, "-c", SEND, "7000", "255.255.255.255")
        echo.kill()
    assert answer.strip() == node.docker.inspect(mate).priv_addr


def test_no_packet_passes_while_the_table_is_replaced(node: GuardedRig) -> None:
    app = node.serve(GUEST)
    loop = f"for _ in $(seq 3000); do wget -q -O - http://{BEYOND[0]}:{MOCK_PORT}/; done 2>&1"
    dialler = node.start("sh", "-c", loop, egress=GUEST, dns_name="dialler")
    wait_for(lambda: "refused" in node.text(dialler), "the first try")
    for port in range(1, 6):
        node.docker.set_egress(
            node.deployment, replace(GUEST, openings=(FirewallOpening(IPv4Network(BEYOND[0]), port),))
        )
    assert not node.place.on_lan.arrivals
    node.docker.set_egress(
        node.deployment, replace(GUEST, openings=(FirewallOpening(IPv4Network(BEYOND[0])),))
    )
    assert node.reached(app) == {*FAR, "private"}


def test_changed_local_network_with_public_addresses_is_blocked_at_the_next_check(node: GuardedRig) -> None:
    machine, app = node.place.machine, node.serve(GUEST)
    machine.lan.run("ip", "address", "add", "192.0.2.1/24", "dev", "lan")
    machine.inside.run("ip", "address", "add", "192.0.2.2/24", "dev", "lan")
    more = {"neighbour": f"192.0.2.1:{MOCK_PORT}", "new address": f"192.0.2.2:{MOCK_PORT}"}
    assert node.reached(app, more) == {*FAR, "neighbour"}
    node.firewall.reconcile(dict)
    assert node.reached(app, more) == FAR


def test_two_nodes_on_one_engine_keep_their_own_rules(node: GuardedRig) -> None:
    second = GuardedRig(node.home / "second", node.place)
    try:
        theirs = second.serve(replace(GUEST, openings=(FirewallOpening(IPv4Network(BEYOND[0])),)))
        own = node.serve(GUEST)
        assert (node.reached(own), second.reached(theirs)) == (FAR, {*FAR, "private"})
    finally:
        second.clean(node.place.machine.client)
    assert (second.rules(), node.reached(own)) == ("", FAR)


def test_kernel_without_inet_fib_gets_a_table_for_each_ip_version(
    node: GuardedRig, kernel_without_inet_fib: None
) -> None:
    def list_tables() -> list[str]:
        return [line for line in node.place.nft("list tables").splitlines() if line.endswith(name)]

    name = rules.format_table_name(node.node)
    assert node.firewall.verify() == FirewallVerification(True)
    assert list_tables() == []
    app = node.serve(GUEST)
    assert node.reached(app) == FAR
    for family in ("ip", "ip6"):
        node.place.nft(f"delete table {family} {name}")
        wait_for(lambda: list_tables() == [f"table ip {name}", f"table ip6 {name}"], "both tables")
    assert node.reached(app) == FAR


def test_fallback_rules_for_older_kernels_block_the_same_targets(
    node: GuardedRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    genuine = rules.render_firewall_ruleset
    monkeypatch.setattr(
        rules,
        "render_firewall_ruleset",
        lambda *a, **named: genuine(*a, **named).replace("with icmpx", "with nonsense"),
    )
    assert node.reached(node.serve(GUEST)) == FAR
    assert "reject" not in node.rules()


def test_verification_notices_a_leak_and_leaves_nothing(
    node: GuardedRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table, "DEFAULT_GUARDED_EGRESS", OPEN)  # the table lets the test guest pass
    monkeypatch.setattr(firewall, "TRIES", 1)
    assert node.firewall.verify().detail == "a test guest has reached this machine"
    assert (node.left(), node.rules()) == ([], "")


@pytest.mark.django_db
def test_removed_table_notifies_the_owner_and_stops_guests_only_if_reloading_fails(
    node: GuardedRig, settings: LazySettings
) -> None:
    settings.FIREWALL = True
    row, watch = make_node(), FirewallWatch(node.docker)
    app, own = node.serve(GUEST), node.serve(OPEN, deployment="own")

    def told(text: str) -> bool:
        watch.poll(row)
        return NodeEvent.objects.filter(text__contains=text).exists()

    watch.require_verified(row)
    node.place.nft(f"delete table {node.table}")
    wait_for(lambda: told(FirewallTampered().describe()), "the line on the timeline")
    assert node.running(app) and get_firewall_status(row).state is Standing.HOLDS
    # Nobody else can change a table that a running program owns.
    command = [*build_netns_prefix(node.place.machine.inside.name), "nft", "-i"]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, env={"PATH": PATH}
    ) as owner:
        assert owner.stdin
        owner.stdin.write(f"delete table {node.table}; add table {node.table} {{ flags owner; }}\n".encode())
        owner.stdin.flush()
        wait_for(lambda: told("containers stopped because of this: 1"), "the stop")
        ended = node.ended(app)
        assert (ended.cause, ended.detail, node.running(own)) == (Cause.KILLED, STOPPED, True)
        with pytest.raises(ExecutorError, match="the firewall of this machine does not hold"):
            watch.require_verified(row)
        with pytest.raises(ExecutorError, match="the firewall cannot be loaded: the kernel refuses"):
            node.serve(GUEST)
    watch.poll(row)
    assert get_firewall_status(row).state is Standing.HOLDS and node.reached(node.serve(GUEST)) == FAR


def test_guest_that_is_started_after_a_reboot_reaches_nothing_until_the_rules_are_back(
    tmp_path: Path,
) -> None:
    with create_place() as own:
        machine, node = own.machine, GuardedRig(tmp_path, own)

        def start_by_hand(execution_id: str) -> set[str]:
            # The engine restarts no guest.
            assert node.docker.inspect(execution_id).state is ExecutionState.EXITED
            (container,) = machine.client.containers.list(
                True, filters={"label": f"dms.execution={execution_id}"}
            )
            container.start()
            return node.reached(execution_id)

        app, unlatched = node.serve(GUEST), node.serve(OPEN, deployment="control")
        node.docker.set_egress("control", GUEST)

        machine.reboot()

        assert start_by_hand(app) == set() and not own.on_lan.arrivals
        assert start_by_hand(unlatched) >= {*FAR, "router", "private"}
        assert node.reached(node.serve(GUEST, "next")) == node.reached(app) == node.reached(unlatched) == FAR
