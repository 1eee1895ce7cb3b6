"""A site of several machines: which node is meant, and whose machine is looked at."""

import subprocess
import sys

import pytest

from capabilities.rules.refusal import Refusal
from node.actors.dispatch import run_and_audit_handler
from node.actors.registry import REGISTRY, Call
from node.machines.rules.resources import Resources
from node.machines.services.capacity import CapacityChecker
from node.machines.services.hardware import usage_of
from node.machines.services.ports import PortAllocator
from node.models import Node, UsageSample
from node.outside import OUTSIDE
from node.selectors import host_node, local_node, node_named
from node.workers.rules import HOST_VARIABLE
from tests.support.node.hardware import GIB, FixedProbe, make_node, make_usage

pytestmark = [pytest.mark.ci, pytest.mark.django_db, pytest.mark.postgresql]


@pytest.fixture
def two(monkeypatch: pytest.MonkeyPatch) -> tuple[Node, Node]:
    """The host's node, whose process this is, and one on another machine."""
    host, further = make_node("host"), make_node("further", onboard=False)
    monkeypatch.setenv("DMS_NODE_ID", str(host.pk))
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe(busy=frozenset({20_000})))
    return host, further


def test_node_is_found_by_any_of_its_names(two: tuple[Node, Node]) -> None:
    host, further = two
    for name in ("further", str(further.pk), further.peer_id, further.identity.did):
        assert node_named(name) == further
    assert host_node() == host
    with pytest.raises(Refusal) as refused:
        node_named("nowhere")
    assert refused.value.status == 404
    assert "further, host" in refused.value.hint


def test_a_process_acts_for_the_node_that_it_was_started_for(
    two: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DMS_NODE_ID", str(two[1].pk))
    assert local_node() == two[1]
    assert host_node() == two[0]


def test_usage_of_a_remote_machine_comes_from_its_newest_sample(two: tuple[Node, Node]) -> None:
    host, further = two
    assert usage_of(host) == make_usage().document()
    assert usage_of(further) is None
    UsageSample.objects.create(
        node=further, cpu_percent=50.0, ram_used_bytes=15 * GIB, disk_used_bytes=20 * GIB
    )
    found = usage_of(further)
    assert found is not None
    assert (found["ram"]["used"], found["disk"]["free"]) == (15 * GIB, 180 * GIB)


def test_memory_in_use_on_a_remote_machine_is_not_reserved(two: tuple[Node, Node]) -> None:
    _, further = two
    whole = {"Node": "further", "cpu": 2, "ram": "8GiB", "disk": "50GiB", "NoGPU": True}
    UsageSample.objects.create(node=further, cpu_percent=0.0, ram_used_bytes=GIB, disk_used_bytes=20 * GIB)
    run_and_audit_handler(REGISTRY.entries["/dms/node/onboarding/onboard"], call_on(two[0]), whole)
    assert CapacityChecker(further).list_shortages([Resources(100, 6 * GIB, GIB)]) == ()
    UsageSample.objects.create(
        node=further, cpu_percent=0.0, ram_used_bytes=14 * GIB, disk_used_bytes=20 * GIB
    )
    assert {
        reason.check for reason in CapacityChecker(further).list_shortages([Resources(100, 6 * GIB, GIB)])
    } == {"machine.ram"}


def test_port_busy_on_this_host_is_free_on_another_node(two: tuple[Node, Node]) -> None:
    host, further = two
    assert PortAllocator(host).is_port_busy(20_000)
    assert not PortAllocator(further).is_port_busy(20_000)


def call_on(node: Node) -> Call:
    from django.utils import timezone

    return Call(invoker=node.identity, node=node, now=timezone.now())


def test_behavior_acts_on_the_node_named_in_the_request(two: tuple[Node, Node]) -> None:
    host, further = two
    status = REGISTRY.entries["/dms/node/onboarding/status"]
    assert run_and_audit_handler(status, call_on(host), {}).wire() == {"onboarded": True}
    assert run_and_audit_handler(status, call_on(host), {"Node": further.peer_id}).wire() == {
        "onboarded": False
    }
    with pytest.raises(Refusal, match="no machine 'x'"):
        run_and_audit_handler(status, call_on(host), {"Node": "x"})


def test_unmeasured_node_is_reported_as_not_measured(two: tuple[Node, Node]) -> None:
    with pytest.raises(Refusal, match="has not been measured"):
        run_and_audit_handler(
            REGISTRY.entries["/dms/node/hardware/usage"], call_on(two[0]), {"Node": "further"}
        )


LOOK = """
from dmsweb.celery import app
from workers.runtime.queues import list_consumed_queues, configure_worker_queues
configure_worker_queues(app, "n", ())
print(",".join(list_consumed_queues(app)))
"""


@pytest.mark.parametrize(
    ("host", "served"),
    [
        ("", "orchestrator,network,monitor,executor.n"),
        ("did:key:zhost", "executor.n"),
    ],
)
def test_worker_machine_runs_no_site_wide_tasks(host: str, served: str) -> None:
    import os

    environment = {**os.environ, HOST_VARIABLE: host, "DMS_NODE_ID": "n"}
    done = subprocess.run(
        [sys.executable, "-c", LOOK], env=environment, capture_output=True, text=True, check=True
    )
    assert done.stdout.split() == [served]
