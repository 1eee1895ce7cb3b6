"""Ports of the host, the private bridge of a deployment, and names in it."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from ipaddress import IPv4Network
from typing import Any

import pytest
from docker import DockerClient

from deployments.rules.ports import PortBinding
from tests.integration.docker_rig import Rig, wait_for
from tests.support import runner as run
from tests.support.executors.stepped_site import SteppedSite, site
from tests.support.services import find_free_port
from workers.docker.rules import container
from workers.executors.base import Cause, ExecutionState, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.images import base
from workers.images.base import REFERENCE
from workers.networks import bridges

__all__ = ["site"]

UDP_ECHO = """
import socket
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.bind(("", 9000))
while True:
    s.sendto(*s.recvfrom(100))
"""


def test_tcp_and_udp_ports_reach_the_container(rig: Rig, machine_image: str) -> None:
    tcp, second, udp = find_free_port(), find_free_port(), find_free_port(socket.SOCK_DGRAM)
    serve = f"mkdir /tmp/www; echo served > /tmp/www/index.html; httpd -f -p 8080 -h /tmp/www & python3 -c '{UDP_ECHO}'"
    ports = (PortBinding(tcp, 8080), PortBinding(second, 8080), PortBinding(udp, 9000, "udp"))
    rig.start(params={"image": machine_image, "cmd": ["sh", "-c", serve]}, ports=ports)

    def fetched(port: int) -> bool:
        try:
            with closing(socket.create_connection(("127.0.0.1", port), timeout=5)) as web:
                web.sendall(b"GET / HTTP/1.0\r\n\r\n")
                return b"served" in web.makefile("rb").read()
        except OSError:
            return False

    wait_for(lambda: fetched(tcp) and fetched(second), "the page over TCP")

    def echoed() -> bool:
        with closing(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as sender:
            sender.settimeout(0.3)
            try:
                sender.sendto(b"ping", ("127.0.0.1", udp))
                return sender.recv(100) == b"ping"
            except OSError:
                return False

    wait_for(echoed, "the echo over UDP")


@pytest.mark.ci
@pytest.mark.engines
def test_allocations_of_a_deployment_find_each_other_and_no_others(rig: Rig, other: Rig) -> None:
    page = "mkdir /www; echo served > /www/index.html; exec httpd -f -p 80 -h /www"
    web = rig.request("sh", "-c", page, dns_name="web")
    address = rig.docker.start(web).priv_addr
    assert address
    look = "timeout 5 wget -q -O - http://web/ && timeout 5 wget -q -O - http://web.internal/"
    found, log = rig.run("sh", "-c", f"for i in $(seq 50); do {look} && exit 0; sleep 0.1; done; exit 1")
    assert (found.cause, log[-14:]) == (Cause.COMPLETED, "served\nserved\n")
    foreign = (
        f"timeout 1 wget -q -O - http://{address}/ || timeout 1 wget -q -O - http://web/ || echo unreachable"
    )
    # The engine has no rule between networks for some milliseconds whenever it makes one, also for another test.
    said = (other.run("sh", "-c", foreign)[1] for _ in range(4))
    assert any("unreachable\n" in log and "served" not in log for log in said)


@pytest.mark.django_db(transaction=True)
def test_leftover_network_used_by_a_foreign_container_does_not_block_other_cleanup(
    site: SteppedSite, docker_client: DockerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    base.ensure_base_image(docker_client.api, timeout_s=60)
    did = site.node.identity.did
    for name in ("used", "free"):
        labels = {"dms.node": did, "dms.deployment": name}
        docker_client.networks.create(bridges.format_network_name(did, name), labels=labels)
    assert sorted(site.docker.list_deployments(did)) == ["free", "used"]
    used = bridges.format_network_name(did, "used")
    stranger = docker_client.containers.run(REFERENCE, ["sleep", "600"], network=used, detach=True)
    try:
        with monkeypatch.context() as patch:
            patch.setattr(site.docker, "list_deployments", lambda _: ["used", "free"])
            run.reconcile_executions(site.node)
        assert site.docker.list_deployments(did) == ["used"]
    finally:
        stranger.remove(force=True)
    run.reconcile_executions(site.node)
    assert site.docker.list_deployments(did) == []


@pytest.mark.engines
def test_the_network_is_made_once_and_stays_while_it_is_used(rig: Rig, docker_client: DockerClient) -> None:
    marks = {"label": [f"dms.node={rig.node}"]}
    # Executors of several processes, so that only the lock between them can help.
    twins = [type(rig.docker)(rig.node, rig.home) for _ in range(4)]
    requests = [rig.request("sleep", "600", dns_name=f"a{n}") for n in range(4)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda pair: pair[0].start(pair[1]), zip(twins, requests, strict=True)))
    assert len(docker_client.networks.list(filters=marks)) == 1
    assert rig.docker.list_deployments(rig.node) == [rig.deployment]
    with pytest.raises(ExecutorError, match="in use: .*; remove its executions first") as refusal:
        rig.docker.remove_deployment(rig.deployment)
    assert refusal.value.transient
    for request in requests:
        rig.docker.remove(request.execution_id)
    rig.docker.remove_deployment(rig.deployment)
    rig.docker.remove_deployment(rig.deployment)
    rig.docker.keep_spare_network(wanted=False)
    assert docker_client.networks.list(filters=marks) == [] == rig.docker.list_deployments(rig.node)
    # It is remembered as made by the twins, and made again when the start shows that it has gone.
    request = rig.request("sleep", "600")
    assert twins[0].start(request).state is ExecutionState.RUNNING


def networks_of(rig: Rig, client: DockerClient) -> list[str]:
    """Return the names of the node's networks."""
    return sorted(str(one.name) for one in client.networks.list(filters={"label": [f"dms.node={rig.node}"]}))


def network_of(rig: Rig, client: DockerClient, request: ExecutionRequest) -> str:
    """Return the name of the network in which the execution's container is."""
    (found,) = client.containers.list(filters={"label": f"dms.execution={request.execution_id}"})
    (name,) = found.attrs["NetworkSettings"]["Networks"]
    return str(name)


def test_next_deployment_reuses_the_spare_network(rig: Rig, docker_client: DockerClient) -> None:
    rig.docker.keep_spare_network(wanted=True)
    assert networks_of(rig, docker_client) == []  # nobody has needed one yet
    rig.start("sleep", "600")
    (own,) = networks_of(rig, docker_client)
    rig.docker.keep_spare_network(wanted=True)
    rig.docker.keep_spare_network(wanted=True)
    (ready,) = set(networks_of(rig, docker_client)) - {own}
    assert rig.docker.list_deployments(rig.node) == [rig.deployment]

    # Executors of several processes start the containers of the next deployment at once.
    twins = [type(rig.docker)(rig.node, rig.home) for _ in range(4)]
    requests = [rig.request("sleep", "600", deployment_id="next", dns_name=f"a{n}") for n in range(4)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda pair: pair[0].start(pair[1]), zip(twins, requests, strict=True)))
    assert {network_of(rig, docker_client, request) for request in requests} == {ready}
    assert networks_of(rig, docker_client) == sorted([own, ready])
    assert sorted(rig.docker.list_deployments(rig.node)) == sorted([rig.deployment, "next"])
    with pytest.raises(ExecutorError, match="in use"):
        rig.docker.remove_deployment("next")

    # A deployment keeps its network although the file about it has gone.
    (rig.home / "work" / "networks.json").unlink()
    late = rig.request("sleep", "600", deployment_id="next", dns_name="late")
    type(rig.docker)(rig.node, rig.home).start(late)
    assert network_of(rig, docker_client, late) == ready

    # It is ready again once everything in it has gone.
    for request in (*requests, late):
        rig.docker.remove(request.execution_id)
    rig.docker.remove_deployment("next")
    assert rig.docker.list_deployments(rig.node) == [rig.deployment]
    after = rig.request("sleep", "600", deployment_id="after")
    rig.docker.start(after)
    assert network_of(rig, docker_client, after) == ready
    rig.docker.remove(after.execution_id)
    rig.docker.remove_deployment("after")

    # While the site stops, also what ends then leaves nothing.
    last = rig.request("sleep", "600", deployment_id="last")
    rig.docker.start(last)
    assert networks_of(rig, docker_client) == sorted([own, ready])
    rig.docker.keep_spare_network(wanted=False)
    rig.docker.remove(last.execution_id)
    rig.docker.remove_deployment("last")
    assert networks_of(rig, docker_client) == [own]


def test_a_second_clean_up_leaves_the_network_to_the_next_deployment(
    rig: Rig, docker_client: DockerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The last allocation and the end of the deployment both clean up, at the same time."""
    networks = rig.docker._networks
    name = networks.ensure("ended")

    def overtaken(*args: str) -> bool:
        monkeypatch.undo()
        networks.remove("ended")
        assert networks.ensure("next") == name
        return networks._recycle(*args)

    monkeypatch.setattr(networks, "_recycle", overtaken)
    networks.remove("ended")
    assert networks_of(rig, docker_client) == [name] == [networks.name("next")]
    assert networks.ensure("third") != name


def test_container_created_after_its_deployment_ended_does_not_join_the_next_one(
    rig: Rig, docker_client: DockerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its deployment ends while the engine creates it, and the next one gets the network."""
    rig.start("sleep", "600")
    rig.docker.keep_spare_network(wanted=True)
    late, following = (rig.request("sleep", "600", deployment_id=name) for name in ("ended", "following"))
    client = rig.docker._engine.client()
    create = client.create_container_from_config

    def ended_meanwhile(*args: Any, **options: Any) -> Any:
        monkeypatch.undo()
        rig.docker.remove_deployment("ended")
        rig.docker.start(following)
        return create(*args, **options)

    monkeypatch.setattr(client, "create_container_from_config", ended_meanwhile)
    rig.docker.start(late)
    networks = [network_of(rig, docker_client, request) for request in (late, following)]
    assert networks == [rig.docker._networks.name(name) for name in ("ended", "following")]
    assert networks[0] != networks[1]


def subnets_of_new_networks(rig: Rig, client: DockerClient) -> set[IPv4Network]:
    names = [rig.docker._networks.ensure(f"deployment-{number}") for number in range(3)]
    assert networks_of(rig, client) == sorted(names)
    return {IPv4Network(client.networks.get(name).attrs["IPAM"]["Config"][0]["Subnet"]) for name in names}


def test_networks_come_from_the_private_pool_until_it_is_used_up(
    rig: Rig, docker_client: DockerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DMS_PRIVATE_SUBNETS", "10.231.8.0/21")
    subnets = subnets_of_new_networks(rig, docker_client)
    assert len(subnets) == 3
    assert {IPv4Network("10.231.8.0/22"), IPv4Network("10.231.12.0/22")} < subnets


def test_container_and_network_names_differ_between_nodes() -> None:
    assert container.format_container_name("did:a", "x") != container.format_container_name("did:b", "x")
    assert bridges.format_network_name("did:a", "x") != bridges.format_network_name("did:b", "x")


def test_network_removal_is_retried_if_a_container_joins_meanwhile(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The engine refuses twice, although the look between the two tries has found no container."""
    rig.start("sleep", "600")
    monkeypatch.setattr("workers.networks.bridges.NetworkPool._disconnect_stale_endpoints", lambda *_: True)
    with pytest.raises(ExecutorError, match="in use: .*; no execution is in it") as refusal:
        rig.docker.remove_deployment(rig.deployment)
    assert refusal.value.transient
