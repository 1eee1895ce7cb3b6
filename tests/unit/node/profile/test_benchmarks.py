"""Benchmarks: what tools print, the life of a run as rows, and the behaviors of machine capability."""

import json
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.retention import apply_retention_rules
from capabilities.rules.refusal import Refusal
from node.actors.invocation import invoke
from node.models import BenchmarkRun, Node, NodeEvent, Reservation
from node.outside import OUTSIDE
from node.profile import services
from node.profile.rules import benchmark as benchmarks
from tests.support.node.hardware import FACTS, GIB, FixedProbe, make_node

SYSBENCH_CPU = """sysbench 1.0.20 (using system LuaJIT 2.1.0-beta3)

CPU speed:
    events per second:  1234.56

General statistics:
"""
SYSBENCH_MEMORY = """sysbench 1.0.20 (using system LuaJIT 2.1.0-beta3)

Total operations: 9000 ( 8999.20 per second)

9000.00 MiB transferred (8999.20 MiB/sec)
"""
FIO = {
    "fio version": "fio-3.33",
    "jobs": [
        {"jobname": "write", "write": {"bw_bytes": 500_000_000}},
        {"jobname": "read", "read": {"bw_bytes": 900_000_000}},
        {"jobname": "latency", "write": {"clat_ns": {"mean": 250_000.0}}},
    ],
}


def test_sysbench_and_fio_output_is_parsed() -> None:
    assert benchmarks.parse_sysbench_cpu(SYSBENCH_CPU) == {
        "value": 1234.56,
        "unit": "events/s",
        "method": "sysbench 1.0.20",
    }
    assert benchmarks.parse_sysbench_memory(SYSBENCH_MEMORY)["value"] == pytest.approx(8999.2 * (1 << 20))
    found = benchmarks.parse_fio_output("note: something\n" + json.dumps(FIO))
    assert {name: item["value"] for name, item in found.items()} == {
        "disk_write": 5e8,
        "disk_read": 9e8,
        "disk_latency": 0.25,
    }
    assert found["disk_read"]["method"] == "fio 3.33"


@pytest.mark.parametrize(
    "read", [benchmarks.parse_sysbench_cpu, benchmarks.parse_sysbench_memory, benchmarks.parse_fio_output]
)
@pytest.mark.parametrize("text", ["", "{", "{}", '{"jobs": [1]}', "events per second: ."])
def test_unparsable_benchmark_output_raises_an_error(read: Any, text: str) -> None:
    with pytest.raises(benchmarks.BenchmarkOutputError):
        read(text)


def test_hardware_hash_changes_with_hardware_but_not_with_hostname() -> None:
    facts = FACTS.document()
    assert benchmarks.compute_hardware_hash(facts) == benchmarks.compute_hardware_hash(
        facts | {"hostname": "other"}
    )
    assert benchmarks.compute_hardware_hash(facts) != benchmarks.compute_hardware_hash(
        facts | {"ram": {"size": 1}}
    )


@pytest.fixture
def node(db: None, monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(OUTSIDE, "probe", FixedProbe())
    return make_node()


def reserve(node: Node) -> Reservation:
    return Reservation.objects.create(
        node=node,
        owner=node.identity,
        deployment_id="d",
        allocation_id="d_here.one",
        cpu_centicores=10,
        ram_bytes=GIB,
        disk_bytes=GIB,
    )


def test_requested_benchmark_runs_once_and_is_registered(node: Node) -> None:
    row = services.request_benchmark(node, by="did:key:z1")
    assert services.request_benchmark(node).pk == row.pk
    assert services.measure(row.pk)
    assert not services.measure(row.pk)
    done = services.find_latest_finished_benchmark(node)
    assert done is not None
    assert done.results["cpu_single"]["method"] == "a still probe"
    assert services.is_benchmark_current(done, node)
    assert NodeEvent.objects.filter(node=node, kind="benchmark", text="benchmark done").exists()


def test_benchmark_does_not_run_beside_work_unless_forced(node: Node) -> None:
    waiting = services.request_benchmark(node)
    held = reserve(node)
    services.measure(waiting.pk)
    waiting.refresh_from_db()
    assert (waiting.status, "work started" in waiting.reason) == ("failed", True)
    with pytest.raises(Refusal, match="disturb"):
        services.request_benchmark(node)
    forced = services.request_benchmark(node, force=True)
    assert services.measure(forced.pk)
    forced.refresh_from_db()
    assert forced.status == "done"
    held.delete()


def test_sweep_resumes_pending_fails_stale_and_repeats_outdated_benchmarks(node: Node) -> None:
    now = timezone.now()
    assert services.sweep_benchmarks(node, now) is None
    row = services.request_benchmark(node)
    assert services.sweep_benchmarks(node, now) == row
    BenchmarkRun.objects.filter(pk=row.pk).update(status="running", started_at=now - timedelta(hours=1))
    assert services.sweep_benchmarks(node, now) is None
    row.refresh_from_db()
    assert row.status == "failed"
    services.measure(services.request_benchmark(node).pk)
    assert services.sweep_benchmarks(node, now) is None
    node.hardware = node.hardware | {"ram": {"size": 32 * GIB}}
    node.save()
    again = services.sweep_benchmarks(node, now)
    assert again is not None
    assert "has changed" in again.reason


def test_failed_measurement_is_stored_with_its_reason(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(self: FixedProbe, budget_s: float) -> dict[str, Any]:
        raise OSError("no disk")

    monkeypatch.setattr(FixedProbe, "benchmark", broken)
    row = services.request_benchmark(node)
    services.measure(row.pk)
    row.refresh_from_db()
    assert (row.status, "no disk" in row.reason) == ("failed", True)


@pytest.mark.django_db(databases=["default", "nonces"])
def test_retention_deletes_old_benchmark_runs(node: Node) -> None:
    for _ in range(23):
        BenchmarkRun.objects.create(node=node, status="done")
    assert apply_retention_rules(timezone.now()) == {"node.BenchmarkRun": 3}


def test_benchmark_behaviors_report_status_results_and_price(node: Node) -> None:
    from capabilities.services import add_root_anchor

    me = node.identity
    add_root_anchor(me.did)

    def call(path: str, **payload: Any) -> dict[str, Any]:
        return invoke(identity=me, path=path, payload=payload, node=node, source="cli").model_dump(
            by_alias=True
        )

    assert call("/dms/node/benchmark/status")["Status"] == "never"
    asked = call("/dms/node/benchmark")
    assert asked["Status"] == "wanted"
    services.measure(asked["ID"])
    assert call("/dms/node/benchmark/status")["Current"]
    reserve(node)
    said = call(
        "/dms/node/capability/set",
        Price={"amount": "0.50", "currency": "EUR"},
        Location={"continent": "Europe", "country": "DE"},
    )
    assert said["Registered"]["Price"] == {"amount": "0.50", "currency": "EUR"}
    assert said["Registered"]["Benchmark"]["cpu_single"]
    assert list(said["Locked"]) == ["d_here.one"]
    free, whole = said["Available"]["Resources"], said["Registered"]["Resources"]
    assert free["ram"]["size"] == whole["ram"]["size"] - GIB
    with pytest.raises(Refusal) as refused:
        call("/dms/node/capability/set", Price={"amount": "x", "currency": "EUR"}, Location={"country": "DE"})
    assert len(refused.value.reasons) == 2
    assert call("/dms/node/capability/get")["Registered"]["Location"]["country"] == "DE"
    answer = call("/dms/node/preferences/set", Preferences={"owner_share": 50, "executors": ["docker"]})
    assert answer["Preferences"] == {"owner_share": 50.0, "executors": ["docker"]}
    answer = call("/dms/node/preferences/set", Preferences={"executors": []}, Whole=False)
    assert answer["Preferences"] == {"owner_share": 50.0}
    assert set(call("/dms/node/preferences/get")["Known"]) >= {"min_price", "opening_hours"}
    with pytest.raises(Refusal, match="no preference"):
        call("/dms/node/preferences/set", Preferences={"owner_share": 10, "colour": 1})
    assert call("/dms/node/preferences/get")["Preferences"] == {"owner_share": 50.0}
