"""Onboarding, resources and hardware as behaviors: the reference's names, on rows."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.retention import apply_retention_rules
from capabilities.rules.refusal import Refusal
from node.actors.registry import REGISTRY, Call
from node.machines.rules.resources import Resources
from node.machines.services import hardware, ledger
from node.machines.services.ledger import LedgerItem
from node.models import Node, NodeEvent, Onboarding, UsageSample
from node.outside import OUTSIDE
from node.selectors import find_latest_usage_sample, local_node
from tests.support.node.hardware import GIB, FixedProbe, make_node, make_usage

pytestmark = pytest.mark.django_db


@pytest.fixture
def node() -> Node:
    return make_node(onboard=False)


def invoke(node: Node, path: str, payload: dict[str, Any] | None = None) -> dict[str, Any]:
    entry = REGISTRY.get(path)
    assert entry is not None
    call = Call(invoker=node.identity, node=node, now=timezone.now())
    return entry.handler(call, entry.request.model_validate(payload or {})).wire()


def onboard(node: Node, cpu: Any = 2, ram: Any = "4GiB", disk: Any = 20, **more: Any) -> dict[str, Any]:
    config = {"onboarded_resources": {"cpu": {"cores": cpu}, "ram": {"size": ram}, "disk": {"size": disk}}}
    return invoke(node, "/dms/node/onboarding/onboard", {"NoGPU": True, "Config": config, **more})


def commit(node: Node, resources: Resources) -> None:
    ledger.commit(
        node,
        deployment_id="d1",
        owner=node.identity,
        items=[LedgerItem("a", resources)],
        expires_at=timezone.now() + timedelta(minutes=5),
    )


def test_onboard_returns_the_offered_resources_and_records_an_event(node: Node) -> None:
    answer = onboard(node)
    assert answer["success"] is True
    offered = answer["config"]["onboarded_resources"]
    assert (offered["cpu"]["cores"], offered["ram"]["size"], offered["disk"]["size"]) == (
        2,
        4 * GIB,
        20 * GIB,
    )
    assert invoke(node, "/dms/node/onboarding/status") == {"onboarded": True}
    assert NodeEvent.objects.get(kind="onboarding").text.startswith("offered 2 cores, 4 GiB of memory")


def test_onboard_accepts_plain_request_fields(node: Node) -> None:
    answer = invoke(
        node, "/dms/node/onboarding/onboard", {"cpu": 1, "ram": 4, "disk": "10GiB", "GPUs": "0:8"}
    )
    assert answer["config"]["onboarded_resources"]["gpus"][0]["vram"] == 8 * GIB


def test_onboarding_again_changes_what_is_offered(node: Node) -> None:
    onboard(node)
    commit(node, Resources(150, GIB, GIB))
    assert onboard(node, cpu=3, ram=6)["config"]["onboarded_resources"]["cpu"]["cores"] == 3
    with pytest.raises(Refusal, match="Demand too high"):
        onboard(node, cpu=1)
    assert Onboarding.objects.get().cpu_centicores == 300


def test_memory_used_by_own_workloads_can_stay_onboarded(node: Node, probe: FixedProbe) -> None:
    onboard(node, ram=10)
    commit(node, Resources(100, 8 * GIB, GIB))
    ledger.allocate_reservation("a")
    probe.now = make_usage(ram_used_bytes=10 * GIB)
    assert onboard(node, ram=11)["success"] is True


def test_offboard_refuses_while_work_runs_and_lists_it(node: Node) -> None:
    onboard(node)
    commit(node, Resources(100, GIB, GIB))
    with pytest.raises(Refusal, match="1 services hold resources of this machine: a") as caught:
        invoke(node, "/dms/node/onboarding/offboard")
    assert caught.value.reasons[0].hint == "./dms stop d1"
    ledger.release_reservations(["a"])
    assert invoke(node, "/dms/node/onboarding/offboard") == {"success": True}
    with pytest.raises(Refusal, match="machine is not onboarded"):
        invoke(node, "/dms/node/onboarding/offboard")


def test_onboarded_free_and_allocated_resources_add_up(node: Node) -> None:
    onboard(node)
    commit(node, Resources(50, GIB, GIB))
    onboarded = invoke(node, "/dms/node/resources/onboarded")
    assert onboarded["OK"] is True
    assert onboarded["Resources"]["cpu"]["architecture"] == "amd64"
    assert invoke(node, "/dms/node/resources/free")["Resources"]["cpu"]["cores"] == 1.5
    assert invoke(node, "/dms/node/resources/allocated")["Resources"]["cpu"]["cores"] == 0
    ledger.allocate_reservation("a")
    assert invoke(node, "/dms/node/resources/allocated")["Resources"]["ram"]["size"] == GIB


def test_resource_behaviors_refuse_when_the_machine_is_not_onboarded(node: Node) -> None:
    for name in ("free", "onboarded"):
        with pytest.raises(Refusal, match="machine is not onboarded"):
            invoke(node, f"/dms/node/resources/{name}")


def test_hardware_behaviors_return_the_probe_measurements(node: Node, probe: FixedProbe) -> None:
    probe.now = make_usage(cpu_percent=25.0, ram_used_bytes=3 * GIB)
    spec = invoke(node, "/dms/node/hardware/spec")["Resources"]
    assert (spec["cpu"]["cores"], spec["ram"]["size"], spec["gpus"][0]["uuid"]) == (4, 16 * GIB, "GPU-a")
    used = invoke(node, "/dms/node/hardware/usage")["Resources"]
    assert (used["cpu"]["cores"], used["ram"]["size"], used["gpus"]) == (1, 3 * GIB, [])


def test_hardware_behavior_refuses_when_the_process_cannot_measure(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    with pytest.raises(Refusal, match="cannot measure the machine"):
        invoke(node, "/dms/node/hardware/usage")


@pytest.mark.django_db(databases=["default", "nonces"])
def test_machine_facts_are_stored_and_old_usage_samples_expire(node: Node, probe: FixedProbe) -> None:
    Node.objects.filter(pk=node.pk).update(hardware={})
    hardware.record_hardware_facts(node)
    hardware.record_usage_sample(node)
    node.refresh_from_db()
    assert node.hostname == "box"
    assert node.last_seen_at is None, "measuring a machine is no sign of life of its worker"
    sample = find_latest_usage_sample(node)
    assert sample is not None
    assert sample.ram_used_bytes == GIB
    assert apply_retention_rules(timezone.now()) == {}
    later = timezone.now() + timedelta(seconds=NUMBERS.usage_retention_s + 1)
    assert apply_retention_rules(later) == {"node.UsageSample": 1}
    assert not UsageSample.objects.exists()


def test_onboarding_an_unmeasured_remote_machine_is_refused(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.hardware = {}
    hardware.record_usage_sample(node)
    monkeypatch.setenv("DMS_NODE_ID", str(make_node("host").pk))
    with pytest.raises(Refusal, match="box has not been measured yet"):
        invoke(node, "/dms/node/onboarding/onboard")


def test_hardware_change_creates_a_timeline_event(node: Node) -> None:
    hardware.record_hardware_facts(node)
    assert not NodeEvent.objects.exists()
    Node.objects.filter(pk=node.pk).update(hardware={"cpu": {"cores": 1}})
    hardware.record_hardware_facts(node)
    assert NodeEvent.objects.get().kind == "hardware"


def test_the_local_node_is_the_named_one_or_the_first(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    other = make_node("other", onboard=False)
    assert local_node() == node
    monkeypatch.setenv("DMS_NODE", "other")
    assert local_node() == other
    monkeypatch.setenv("DMS_NODE_ID", str(node.pk))
    assert local_node() == node
    monkeypatch.delenv("DMS_NODE_ID")
    monkeypatch.setenv("DMS_NODE", "nobody")
    with pytest.raises(Refusal, match="node nobody not found"):
        local_node()
