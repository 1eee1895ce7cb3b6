"""Two networks of one name, which an engine makes when a request times out and is repeated."""

import pytest
import requests
from docker import APIClient, DockerClient
from docker.types import IPAMConfig, IPAMPool
from docker.utils import version_gte

from tests.integration.docker_rig import Rig
from tests.support.engine import skip_on_podman
from workers.executors.base import Cause, ExecutorError
from workers.executors.docker.engine import Engine
from workers.executors.docker.executor import DockerExecutor
from workers.network.names.subnets import SubnetAllocator
from workers.network.router.container import UplinkNetwork

pytestmark = skip_on_podman("refuses a second network of one name")


@pytest.fixture(autouse=True)
def older_engine(docker_client: DockerClient) -> None:
    if version_gte(docker_client.api.api_version, "1.44"):
        pytest.skip("Docker 25 and later refuse a second network of one name")


def networks_of(rig: Rig, client: DockerClient) -> list[dict]:
    return client.api.networks(filters={"label": [f"dms.node={rig.node}"]})


def double(network: dict, client: DockerClient) -> None:
    pool = IPAMPool(str(SubnetAllocator(Engine(), str, list).find_free(())))
    client.api.create_network(
        network["Name"], labels=network["Labels"], check_duplicate=False, ipam=IPAMConfig(pool_configs=[pool])
    )


def test_a_request_that_succeeds_after_its_time_out_leaves_one_network(rig, docker_client, monkeypatch):
    create, late = APIClient.create_network, []

    def slowly(client, name, **options):
        if not late:
            late.append(options)
            raise requests.ReadTimeout
        # The engine has checked both names before it has finished either network.
        create(client, name, **late[0] | {"check_duplicate": False})
        return create(client, name, **options | {"check_duplicate": False})

    monkeypatch.setattr(APIClient, "create_network", slowly)
    with pytest.raises(ExecutorError) as refusal:
        rig.start("true")
    assert refusal.value.cause is Cause.ENGINE_UNREACHABLE
    assert rig.run("true")[0].cause is Cause.COMPLETED
    assert len(networks_of(rig, docker_client)) == 1


@pytest.mark.parametrize("restarted", [True])
def test_a_start_keeps_the_network_that_has_containers(rig, docker_client, restarted):
    first = rig.start("sleep", "60")
    (network,) = networks_of(rig, docker_client)
    double(network, docker_client)
    if restarted:
        rig.docker = DockerExecutor(rig.node, rig.home)
    assert rig.run("true")[0].cause is Cause.COMPLETED
    assert [one["Id"] for one in networks_of(rig, docker_client)] == [network["Id"]]
    assert rig.running(first)


def test_ending_a_deployment_removes_both_duplicate_networks(rig, docker_client):
    rig.docker.prepare_deployment(rig.deployment)
    double(*networks_of(rig, docker_client), docker_client)
    rig.docker.keep_spare_network(wanted=False)
    rig.docker.remove_deployment(rig.deployment)
    assert networks_of(rig, docker_client) == []


@pytest.mark.parametrize(("verb", "left"), [(UplinkNetwork.ensure, 1)])
def test_duplicate_router_network_is_removed(rig, docker_client, verb, left):
    outside = UplinkNetwork(Engine(), rig.node)
    outside.ensure()
    try:
        double(*networks_of(rig, docker_client), docker_client)
        verb(outside)
        assert len(networks_of(rig, docker_client)) == left
    finally:
        outside.remove()
