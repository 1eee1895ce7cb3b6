"""An engine in a network namespace of its own, like a rootless one: its containers are reached through its API."""

import socket
import tempfile
from contextlib import closing
from pathlib import Path

import docker
import pytest

from deployments.ensemble.model import ExpectedResponse
from dmsweb.launch.doctor import containers
from tests.integration.docker_rig import Rig, wait_for
from tests.support.executors.health import SERVE, check_health_once
from tests.support.own_engine import run_own_engine
from workers.executors.base import ExecutorError


@pytest.fixture(scope="module")
def engine():
    with run_own_engine(Path(tempfile.mkdtemp(prefix="dms-apart-"))) as running:
        yield running


@pytest.fixture
def rig(engine, tmp_path, monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", engine.address)
    made = Rig(tmp_path)
    # The machine's own engine may have a bridge with the same addresses. A rootless one would say that it is apart.
    monkeypatch.setattr(made.docker, "has_remote_bridges", lambda: True)
    yield made
    with closing(docker.from_env()) as client:
        wait_for(lambda: not helpers(client, stopped=made), "the end of the helpers")
        made.clean(client)


def helpers(client, stopped=None):
    for execution in stopped.docker.list_executions(stopped.node) if stopped else ():
        stopped.docker.stop(execution.execution_id, 0)
    return client.api.containers(all=True, filters={"name": "dms-tunnel-"})


@pytest.fixture
def web(rig):
    name = rig.start("sh", "-c", SERVE, params={"environment": ["BODY=well"]})
    wait_for(lambda: check_health_once(rig, name, type="tcp", port=8080).good, "it listens")
    return name


def tunnel(rig, name, port, address=""):
    link = rig.docker.open_tunnel(name, address or rig.docker.inspect(name).priv_addr, port, 20)
    link.settimeout(30)
    return link


def test_health_checks_reach_the_service_through_the_tunnel(rig, web):
    assert check_health_once(
        rig, web, type="http", endpoint="/health", port=8080, response=ExpectedResponse(value="well")
    ).good
    refused = check_health_once(rig, web, type="tcp", port=8081)
    assert (refused.good, "refused" in refused.text) == (False, True)
    assert [one.execution_id for one in rig.docker.list_executions(rig.node)] == [web]
    with pytest.raises(ExecutorError, match="not an address of the allocation"):
        tunnel(rig, web, 8080, "127.0.0.1")


def test_doctor_reports_an_engine_in_its_own_network_namespace(engine, monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", engine.address)
    monkeypatch.setattr(socket, "if_nameindex", lambda: [(1, "lo")])
    assert "a network namespace of its own" in containers.check_networks().detail
