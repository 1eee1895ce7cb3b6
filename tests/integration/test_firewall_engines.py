"""The firewall on Docker 28 and Podman, each in a namespace whose only link leads to a mock network."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import docker
import pytest

from dmsweb.testbed.shell import run_program
from tests.integration.docker_rig import Rig
from tests.integration.firewall_rig import GUEST, OPEN, SERVE, make_dial_command
from tests.launcher.newer.running import NewerEngine, newer_engine
from tests.support.engine_machines import create_machines
from tests.support.namespaces import MOCK_PORT
from tests.support.require import require
from workers.docker.engine import Engine
from workers.firewall.firewall import FirewallFindings

TARGETS = {"router": "192.0.2.1", "private": "10.9.8.7", "internet": "198.51.100.7"}


@contextmanager
def cabled(engine: NewerEngine) -> Iterator[None]:
    """Connect the engine's namespace to one that serves at all TARGETS, and enter it."""
    with create_machines("", engines=False) as made:
        outside = made.machines[0].inside
        outside.run(
            "ip", "link", "add", "cable", "type", "veth", "peer", "name", "up0", "netns", str(engine.pid)
        )
        theirs = [f"address add {one}/32 dev cable" for one in TARGETS.values()]
        theirs += ["link set cable up", "route add 192.0.2.2 dev cable"]
        outside.run("ip", "-batch", "-", stdin="\n".join(theirs))
        own = ["address add 192.0.2.2/24 dev up0", "link set up0 up", "route add default via 192.0.2.1"]
        with outside.serving("outside"), engine.entered():
            run_program("ip", "-batch", "-", stdin="\n".join(own))
            yield


@pytest.mark.parametrize("name", ["docker_28", "podman"])
def test_firewall_verification_passes_on_newer_engines(name: str, tmp_path: Path) -> None:
    require("nft")
    targets = {key: f"{address}:{MOCK_PORT}" for key, address in TARGETS.items()} | {"mate": "mate"}
    with newer_engine(require(name)) as engine, cabled(engine):
        node = Rig(tmp_path, Engine(engine.environment))
        assert (proof := node.docker.firewall.verify()).holds, proof.detail
        node.start(*SERVE, egress=GUEST, dns_name="mate", allocation_id="mate", type="service")
        for egress, reached in ((GUEST, {"mate", "internet"}), (OPEN, set(targets))):
            assert set(node.run(*make_dial_command(targets), egress=egress)[1].splitlines()) == reached
            assert node.docker.firewall.reconcile(dict) == FirewallFindings()
        client = docker.DockerClient(base_url=engine.address)
        for execution in node.docker.list_executions(node.node):
            node.docker.remove(execution.execution_id)
        node.docker.remove_deployment(node.deployment)
        node.docker.keep_spare_network(wanted=False)
        assert not client.containers.list(all=True) and "dms_" not in run_program("nft", "list", "tables")
        client.close()
