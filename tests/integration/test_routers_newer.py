"""A router on a newer Docker and one on Podman find each other. Each engine has a namespace without a way out."""

from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import docker
import pytest

from dmsweb.testbed.shell import run_program
from tests.launcher.newer.running import newer_engine
from tests.support.multisite.subnet_members import SUBNET, MemberNode, exchange_names, link_members
from tests.support.namespaces import Namespace
from tests.support.require import require
from workers.images import base
from workers.network.names import routes


@pytest.fixture(scope="module")
def machines() -> Iterator[list[SimpleNamespace]]:
    require("testbed")
    names = require("docker_28"), require("podman")
    with ExitStack() as stack:
        first, second = engines = [stack.enter_context(newer_engine(name)) for name in names]
        with first.entered():
            run_program(
                "ip",
                "link",
                "add",
                "cable",
                "type",
                "veth",
                "peer",
                "name",
                "cable",
                "netns",
                str(second.pid),
            )
        found = []
        for number, engine in enumerate(engines, 1):
            address = f"203.0.113.{number}"
            with engine.entered():
                run_program(
                    "ip", "-batch", "-", stdin=f"address add {address}/24 dev cable\nlink set cable up"
                )
            client = stack.enter_context(closing(docker.DockerClient(base_url=engine.address, timeout=120)))
            base.ensure_base_image(client.api, timeout_s=120)
            plan = SimpleNamespace(name=engine.name, nat="", address=address)
            inside = Namespace(f"/proc/{engine.pid}/ns/net")
            found.append(SimpleNamespace(plan=plan, inside=inside, docker_host=engine.address, client=client))
        yield found


def test_containers_on_newer_engines_find_the_names_of_another_machine(machines, tmp_path, monkeypatch):
    monkeypatch.setattr(routes, "TABLES", Path("/proc/thread-self/net/fib_trie"))
    monkeypatch.setenv("DMS_PRIVATE_SUBNETS", str(SUBNET))
    nodes = [MemberNode(one, tmp_path / one.plan.name, "d" * 32) for one in machines]
    second, first = nodes
    older = first.serve("older")
    plan = link_members(nodes, {"": SUBNET})
    newer = second.serve("newer")
    exchange_names(nodes, plan)
    for node, asker in ((first, older), (second, newer)):
        assert [node.page(asker, name) for name in ("older", "newer.internal")] == ["older", "newer"], node.id
    first.docker.leave_network(first.deployment)
    assert [first.page(older, name) for name in ("older", "newer")] == ["older", ""]
    for node, asker in ((first, older), (second, newer)):
        node.docker.remove(asker)
        node.docker.keep_spare_network(wanted=False)
        node.docker.remove_deployment(node.deployment)
        assert node.containers() == []
    assert len({one.docker.check_availability().router for one in nodes} - {""}) == 2
