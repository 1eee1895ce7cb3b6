"""Deployments with several networks on the real engine: who finds whom, and which subnets are allowed."""

from typing import Any

import pytest
from docker import DockerClient

from deployments.ensemble.workload.networks import IN_NETWORKS
from tests.integration.docker_rig import Rig
from workers.executors.base import ExecutorError
from workers.executors.order import ExecutionRequest
from workers.networks.names import subnets

Tree = dict[str, Any]
FRONT = {"name": "front"}
# Names that the engine does not know go to the container's own loopback.
QUIET = {"dns": ["127.0.0.1"], "dns_opt": ["timeout:1", "attempts:1"]}


def inside(*networks: Tree, **more: Any) -> Tree:
    return {IN_NETWORKS: list(networks), **QUIET, **more}


def chosen(number: int, **more: Any) -> Tree:
    """Return a network with a subnet. Each test has a number of its own, because tests share the engine."""
    return {"name": "fixed", "subnet": f"10.213.{number}.0/24", **more}


def networks_of(engine: DockerClient, deployment_id: str) -> list[str]:
    found = engine.api.networks(filters={"label": [f"dms.deployment={deployment_id}", "dms.network"]})
    return sorted(one["Labels"]["dms.network"].partition("-")[0] for one in found)


def sleeper(rig: Rig, *networks: Tree, **changes: Any) -> ExecutionRequest:
    return rig.request("sleep", "600", params=inside(*networks), **changes)


def test_subnet_may_not_overlap_the_machine_or_another_deployment(
    rig: Rig, other: Rig, docker_client: DockerClient, monkeypatch: pytest.MonkeyPatch, tmp_path
) -> None:
    other.docker.start(sleeper(other, chosen(242)))
    tables = tmp_path / "fib_trie"
    tables.write_text("Id 52:\n  |-- 10.213.243.7\n     /32 universe UNICAST\n")
    monkeypatch.setattr(subnets, "TABLES", tables)
    for network, guest, reason in (
        (chosen(242), False, "overlaps 10.213.242.0/24 of the network dms-"),
        (chosen(242), True, "overlaps another network on this machine"),
        (chosen(243), False, "overlaps 10.213.243.7/32, which this machine uses"),
        (chosen(243), True, "overlaps addresses that this machine uses"),
        ({"name": "fixed", "subnet": "10.99.0.0/24"}, True, "only a /24 or less within 10.213.0.0/16"),
    ):
        for step in (rig.docker.prepare, rig.docker.start):
            with pytest.raises(ExecutorError, match=f"the network fixed cannot have the subnet .*{reason}"):
                step(sleeper(rig, network, is_guest=guest))
    assert networks_of(docker_client, rig.deployment) == []
    address = rig.docker.start(sleeper(rig, chosen(244), is_guest=True)).priv_addr
    assert address == "10.213.244.2"


@pytest.mark.engines
def test_one_off_container_resolves_only_services_in_its_networks(rig: Rig) -> None:
    page = "mkdir /www; echo served > /www/index.html; exec httpd -f -p 80 -h /www"
    for name, network in (("db", chosen(247, internal=True)), ("web", FRONT)):
        rig.start("sh", "-c", page, params=inside(network), dns_name=name, allocation_id=name)
    look = "for i in $(seq 50); do wget -qO- http://db/ && break; sleep 0.1; done 2>/dev/null; wget -qO- http://web/"
    params = inside(chosen(247, internal=True))
    _, log = rig.run("sh", "-c", look, params=params, deployment_id="one-off", network_of=rig.deployment)
    assert log.startswith("served\n") and "bad address" in log
