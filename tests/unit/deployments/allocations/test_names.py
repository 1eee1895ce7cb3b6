"""Which instance has which names, where a load balancer leads, and when an instance of an update is up."""

import random
import socket
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from deployments.allocations.rules import health as readiness
from deployments.allocations.services import health
from deployments.allocations.services.wakeups import SYNC_TASK
from deployments.engine.advance import deployment_advance
from deployments.ensemble.model import AllocationSpec, UpdateSpec
from deployments.ensemble.workload.model import Workload
from deployments.networks.names import ARRANGE_TASK
from deployments.networks.rules.names import (
    InstanceNames,
    LayoutInstance,
    build_instance_names,
    compute_name_layout,
)
from deployments.rules.ports import PortBinding
from node import wake
from tests.support.deployments import factories, updates

PLAIN, BALANCED = InstanceNames("web", ("web",)), InstanceNames("", (), balanced=True, of_balancer=("web",))


def member(key: str, naming: InstanceNames = PLAIN, **facts: Any) -> LayoutInstance:
    return LayoutInstance(id=key, service="web", naming=naming, **facts)


def spec(name: str, params: dict[str, Any] | None = None, **more: Any) -> AllocationSpec:
    workload = Workload.from_params(params, "docker")
    return AllocationSpec(name=name, type="service", executor="docker", workload=workload, **more)


def test_balancer_gets_the_shared_names_and_each_replica_keeps_its_own():
    shared = {"network_aliases": ["api"]}
    assert build_instance_names(spec("web", shared), "www") == InstanceNames("web", ("www", "api"))
    assert build_instance_names(spec("web-2", shared, copy_of="web"), "web-2") == InstanceNames(
        "web-2", ("web-2",), True, ("web", "api")
    )
    first = spec("web", shared, update=UpdateSpec(order="start-first"))
    assert build_instance_names(first, "www") == InstanceNames("", (), True, ("www", "api"))
    assert build_instance_names(spec("web", {"network_mode": "host"}), "web") is None


def test_successor_gets_dns_names_only_when_ready_or_the_only_instance():
    starting = member("new", current=False, ready=False)
    assert set(compute_name_layout([member("old"), starting]).named) == {"old"}
    assert set(compute_name_layout([member("old"), member("new", current=False)]).named) == {"old", "new"}
    assert set(compute_name_layout([starting]).named) == {"new"}
    assert compute_name_layout([member("old"), starting]).balancers == ()


@pytest.mark.parametrize(
    ("old", "new", "targets"),
    [
        ({}, {"current": False, "ready": False}, ("old",)),
        ({}, {"current": False}, ("old",)),
        ({"current": False, "leaving": True}, {}, ("new",)),
        ({}, {}, ("old", "new")),
        ({}, {"ready": False}, ("old",)),
        ({"leaving": True}, {"ready": False}, ("old",)),
        ({"ready": False}, {"ready": False}, ("old", "new")),
        ({"running": False}, {"running": False}, ()),
    ],
)
def test_balancer_targets_the_best_running_instances(old, new, targets):
    (balancer,) = compute_name_layout(
        [member("old", BALANCED, **old), member("new", BALANCED, **new)]
    ).balancers
    assert balancer.targets == targets


def test_a_balancer_changes_its_ports_only_when_the_successor_takes_over():
    before, after = (PortBinding(8080, 80),), (PortBinding(8080, 81),)
    beside = [member("old", BALANCED, ports=before), member("new", BALANCED, ports=after, current=False)]
    over = [
        member("old", BALANCED, ports=before, current=False, leaving=True),
        member("new", BALANCED, ports=after),
    ]
    assert [compute_name_layout(members).balancers[0].ports for members in (beside, over)] == [before, after]


@pytest.mark.parametrize(
    ("now_open", "public", "exposed", "predecessor_ports", "public_before", "awaited"),
    [
        ("", "", "80/tcp", readiness.UNKNOWN, "", readiness.ANY_PORT),
        ("", "", "", readiness.UNKNOWN, "", ""),
        ("", "80/tcp", "", "", "", "port 80/tcp"),
        ("53/tcp", "53/udp", "", "53/udp", "53/udp", "port 53/udp"),
        ("80/tcp", "80/tcp 5678/tcp", "", "80/tcp", "80/tcp 5678/tcp", ""),
        ("", "", "80/tcp 443/tcp", "80/tcp", "", "port 80/tcp"),
        ("80/tcp", "", "80/tcp 443/tcp", "80/tcp", "", ""),
        ("", "", "80/tcp", "", "", ""),
        ("", "", "", "8000/tcp", "", readiness.ANY_PORT),
        ("9000/tcp", "", "", "8000/tcp", "", ""),
    ],
)
def test_only_ports_that_are_meant_to_be_open_are_awaited(
    now_open, public, exposed, predecessor_ports, public_before, awaited
):
    found = readiness.describe_awaited_port(
        now_open.split(),
        public=public.split(),
        exposed=exposed.split(),
        predecessor_ports=predecessor_ports.split(),
        public_before=public_before.split(),
    )
    assert found == awaited


def test_open_port_detection_ignores_loopback_listeners():
    with ExitStack() as stack:
        ports = []
        for address in ("0.0.0.0", "127.0.0.1"):
            link = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            link.bind((address, 0))
            ports.append(f"{link.getsockname()[1]}/udp")
        found = readiness.parse_open_ports(Path("/proc/net/udp").read_text())
    assert [port in found for port in ports] == [True, False]


def test_open_ports_are_found_among_any_other_sockets():
    draw = random.Random(7)
    addresses = {"00000000": True, "020012AC": True, "0100007F": False, "0B00007F": False, "0" * 32: True}
    addresses |= {"0" * 24 + "01000000": False, "0" * 16 + "FFFF00000100007F": False}
    for _ in range(200):
        rows = [
            (draw.choice([*addresses]), draw.randrange(1, 65536), draw.choice(["0A", "01", "06"]))
            for _ in range(9)
        ]
        lines = [
            f"  {n}: {address}:{port:04X} 00000000:0000 {state} 0:0"
            for n, (address, port, state) in enumerate(rows)
        ]
        wanted = {f"{port}/tcp" for address, port, state in rows if state == "0A" and addresses[address]}
        assert (
            readiness.parse_open_ports("\n".join(["  sl  local_address rem_address   st", *lines])) == wanted
        )


@pytest.mark.django_db
def test_node_is_woken_when_a_successor_becomes_healthy_or_unhealthy(
    monkeypatch, django_capture_on_commit_callbacks
):
    check = {"type": "tcp", "port": 80}
    node = factories.make_node()
    deployment = factories.submit_ensemble(
        node,
        factories.make_owner(),
        updates.make_service_ensemble(web=updates.make_service(healthcheck=check)),
    )
    updates.run_until_settled(deployment)
    deployment.instances.update(health="healthy")
    deployment_advance(deployment.pk)
    updates.change_ensemble(
        deployment, updates.make_service_ensemble(web=updates.make_service(2, healthcheck=check))
    )
    updates.run_until_settled(deployment)
    successor = deployment.instances.filter(current=False)
    successor.update(up_at=None)
    (checked,) = (
        one for one in health.list_monitored_attempts(node.pk) if one.allocation_id == successor.get().pk
    )
    sent: list[str] = []
    monkeypatch.setattr(wake, "enqueue_now", lambda task, *_, **__: sent.append(task))
    for state in ("healthy", "unhealthy"):
        with django_capture_on_commit_callbacks(execute=True):
            health.record_health_result(checked, state=state, failures=0, detail="")
    assert [task for task in sent if task in (SYNC_TASK, ARRANGE_TASK)] == [SYNC_TASK, ARRANGE_TASK]
    assert successor.get().up_at is None  # until its node has given it its names


def test_balancer_closes_a_port_that_is_closed_for_one_replica():
    naming, closed = InstanceNames("", (), True, ("web",)), PortBinding(20080, 80, address="127.0.0.1")
    replicas = [
        member("old", naming, ports=(PortBinding(20080, 80),)),
        member("new", naming, ports=(closed,)),
    ]
    assert [balancer.ports for balancer in compute_name_layout(replicas).balancers] == [(closed,)]
