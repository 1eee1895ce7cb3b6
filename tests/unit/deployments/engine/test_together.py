"""Replica groups start together or not at all, and dependency conditions apply across machines."""

from datetime import timedelta
from typing import Any

import pytest
from django.db.models import F
from django.utils import timezone

from deployments.engine import desired_state
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, BidRequest, Deployment, Update
from deployments.networks.names import load_name_layout
from deployments.rules import states
from deployments.updates.next_version import build_scale_change
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.updates import (
    change_ensemble,
    make_service,
    make_service_ensemble,
    run_until_settled,
)
from tests.support.reports import get_due_instance, report_prepared

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
ALICE = {"actor": "", "name": "alice"}


@pytest.fixture(autouse=True)
def disable_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)


def group(version: int = 1, **more: Any) -> dict[str, Any]:
    return make_service_ensemble(
        train=make_service(version) | {"type": "task", "replicas": 3, "spread": True, "group": True} | more
    )


def submit(ensemble: dict[str, Any]) -> Deployment:
    first, *_ = (factories.make_node() for _ in range(3))
    row = factories.submit_ensemble(first, factories.make_owner(), ensemble)
    deployment_advance(row.pk)
    return row


def launch(ensemble: dict[str, Any]) -> Deployment:
    row = submit(ensemble)
    run_until_settled(row)
    assert row.status == states.RUNNING
    return row


def get_instance(name: str) -> Allocation:
    return Allocation.objects.filter(name=name).latest("round")


def prepare(row: Deployment, *names: str) -> None:
    for name in names:
        claimed = get_due_instance(get_instance(name).pk)
        assert claimed is not None
        report_prepared(claimed)
    deployment_advance(row.pk)


def list_dispatched() -> set[str]:
    rows = Allocation.objects.exclude(execution_id="").exclude(status__in=states.ALLOCATION_TERMINAL)
    return set(rows.values_list("name", flat=True))


def list_running() -> list[tuple[str, int]]:
    """Return the instances that run, each with the round that placed it."""
    return sorted(Allocation.objects.filter(status="running").values_list("name", "round"))


def fail_instance(row: Deployment, name: str, cause: str = "exit_code") -> None:
    """Fail an instance, and skip the backoff."""
    factories.report_ended(get_instance(name), cause, 1)
    skip_pauses(row)


def skip_pauses(row: Deployment) -> None:
    """Let the pauses after failures and between rounds pass."""
    run_until_settled(row)
    Allocation.objects.update(ended_at=F("ended_at") - timedelta(seconds=20))
    Update.objects.update(changed_at=F("changed_at") - timedelta(seconds=20))
    Deployment.objects.update(created_at=F("created_at") - timedelta(seconds=20))
    BidRequest.objects.update(created_at=F("created_at") - timedelta(seconds=20))
    run_until_settled(row)


def get_environment(name: str) -> list[str]:
    return list(get_instance(name).workload.document()["environment"])


def test_each_replica_gets_its_rank_group_size_and_host_names() -> None:
    launch(group())
    assert get_environment("train-2") == [
        "DMS_RANK=1",
        "DMS_GROUP_SIZE=3",
        "DMS_GROUP_FIRST=train-1",
        "DMS_GROUP_HOSTS=train-1,train-2,train-3",
    ]
    assert len({instance.node_id for instance in Allocation.objects.all()}) == 3


def test_no_replica_starts_before_the_last_one_is_prepared() -> None:
    row = submit(group())
    prepare(row, "train-1", "train-2")
    assert list_dispatched() == set()
    prepare(row, "train-3")
    assert list_dispatched() == {"train-1", "train-2", "train-3"}


def test_no_replica_starts_if_one_cannot_be_prepared() -> None:
    row = submit(group())
    prepare(row, "train-1", "train-2")
    factories.report_ended(get_instance("train-3"), "image_missing", None)
    run_until_settled(row)
    assert (row.status, Allocation.objects.filter(started_at__isnull=False).count()) == (states.FAILED, 0)


def test_replicas_on_one_machine_get_dns_names_before_they_are_up() -> None:
    row = submit(group(spread=False, type="service"))
    prepare(row, "train-1", "train-2", "train-3")
    for instance in Allocation.objects.all():
        factories.started(instance)
    assert len(load_name_layout(get_instance("train-1").node_id, row.pk).named) == 3


def test_a_failed_replica_ends_its_group() -> None:
    row = launch(group())
    fail_instance(row, "train-2")
    assert (row.status, list_running()) == (states.FAILED, [])
    assert "train-2" in row.reason


def test_a_completed_replica_leaves_the_others_running() -> None:
    row = launch(group())
    factories.report_ended(get_instance("train-2"), "completed")
    run_until_settled(row)
    assert (row.status, list_running()) == (states.RUNNING, [("train-1", 1), ("train-3", 1)])


def test_retry_reruns_the_whole_group_including_completed_replicas() -> None:
    row = launch(group(retry=1))
    factories.report_ended(get_instance("train-1"), "completed")
    fail_instance(row, "train-2")
    assert (row.status, list_running()) == (states.RUNNING, [("train-1", 2), ("train-2", 2), ("train-3", 2)])
    fail_instance(row, "train-3")
    assert (row.status, list_running()) == (states.FAILED, [])


def test_service_group_respects_backoff_and_restart_limit() -> None:
    restart = {"max": 2, "within": "1h", "backoff": "5s"}
    row = launch(group(type="service", failure_recovery="one_for_one", restart=restart))
    factories.report_ended(get_instance("train-1"), "exit_code", 1)
    run_until_settled(row)
    assert (row.status, list_running(), row.attempt) == (states.UPDATING, [], 1)
    fail_instance(row, "train-1")
    fail_instance(row, "train-2")
    assert {number for _, number in list_running()} == {3}
    fail_instance(row, "train-2")
    assert row.status == states.FAILED


def test_container_engine_restart_does_not_use_a_group_retry() -> None:
    row = launch(group())
    fail_instance(row, "train-3", "engine_restarted")
    assert [number for _, number in list_running()] == [2, 2, 2]


def test_restarting_one_replica_stops_all_before_any_starts() -> None:
    row = launch(group())
    desired_state.request_allocation_restart(get_instance("train-2"), **ALICE)
    desired_state.request_allocation_restart(
        get_instance("train-3"), **ALICE
    )  # as after a change of their secret
    for name in ("train-1", "train-2"):
        factories.report_ended(get_instance(name), "stopped")
    deployment_advance(row.pk)
    assert Allocation.objects.count() == 3
    run_until_settled(row)
    assert [number for _, number in list_running()] == [2, 2, 2]


def test_stop_and_start_of_one_replica_apply_to_the_group() -> None:
    ensemble = group()
    ensemble["allocations"]["board"] = make_service_ensemble(board=make_service())["allocations"]["board"]
    ensemble["nodes"]["here"]["allocations"].append("board")
    row = launch(ensemble)
    desired_state.request_allocation_stop(get_instance("train-2"), **ALICE)
    run_until_settled(row)
    assert list_running() == [("board", 1)]
    desired_state.request_allocation_start(get_instance("train-3"), **ALICE)
    run_until_settled(row)
    assert len(list_running()) == 4


def test_starting_a_failed_deployment_runs_its_completed_replicas_too() -> None:
    row = launch(group())
    factories.report_ended(get_instance("train-1"), "completed")
    fail_instance(row, "train-2")
    assert len(desired_state.start_ended_deployment(row.pk, now=timezone.now(), **ALICE)) == 3


@pytest.mark.parametrize("canary", [0, 1])
def test_update_stops_all_replicas_once_all_successors_are_prepared(canary: int) -> None:
    row = launch(group(type="service"))
    change_ensemble(row, group(2, type="service"), canary=canary)
    deployment_advance(row.pk)
    prepare(row, "train-1", "train-2")
    assert not Allocation.objects.filter(desired="retire").exists()
    prepare(row, "train-3")
    for old in Allocation.objects.filter(desired="retire").order_by("name"):
        assert not Allocation.objects.filter(round=2, desired="run").exists()
        factories.report_ended(old, "stopped")
        deployment_advance(row.pk)
    assert Allocation.objects.filter(round=2, desired="run").count() == 3


def test_failed_update_rolls_back_the_whole_group() -> None:
    row = launch(group(type="service"))
    change_ensemble(row, group(2, type="service", update={"monitor": "1m"}))
    run_until_settled(row)
    fail_instance(row, "train-2")
    assert set(Allocation.objects.filter(status="running").values_list("version__number", "round")) == {
        (1, 3)
    }
    assert (row.status, len(list_running())) == (states.RUNNING, 3)


@pytest.mark.parametrize("size", [1, 2, 4])
def test_resizing_a_group_replaces_all_replicas(size: int) -> None:
    row = launch(group(type="service"))
    scaled = build_scale_change(row, row.owner, {"train": size}).ensemble
    assert all(
        f"DMS_GROUP_SIZE={size}" in spec.workload.document()["environment"]
        for spec in scaled.allocations.values()
    )
    change_ensemble(row, group(type="service", replicas=size))
    deployment_advance(row.pk)
    assert not Allocation.objects.filter(desired="retire").exists()
    prepare(row, *scaled.allocations)
    assert Allocation.objects.filter(desired="retire").count() == 3
    run_until_settled(row)
    assert (row.status, list_running()) == (states.RUNNING, [(name, 2) for name in scaled.allocations])


def test_updating_one_replica_replaces_the_whole_group() -> None:
    row = launch(group(type="service"))
    ensemble = group(type="service")
    ensemble["nodes"]["here"]["peer"] = get_instance("train-1").node.peer_id
    change_ensemble(row, ensemble)
    skip_pauses(row)
    assert (row.status, len(list_running())) == (states.RUNNING, 3)
    assert 1 not in {number for _, number in list_running()}


def shop(condition: str, **first: Any) -> dict[str, Any]:
    document = make_service_ensemble(
        db=make_service() | first,
        web=make_service(wait_for={"db": condition}),
        proxy=make_service(depends_on=["web"]),
    )
    nodes = {"back": {"allocations": ["db"]}, "front": {"allocations": ["web", "proxy"]}}
    return document | {"nodes": nodes, "spread": True}


def test_an_allocation_stands_by_until_a_task_on_another_machine_has_completed() -> None:
    row = submit(shop("completed", type="task", ready_when="completed"))
    run_until_settled(row)
    assert (row.status, list_dispatched(), get_instance("proxy").desired) == (
        states.PROVISIONING,
        {"db"},
        "standby",
    )
    factories.report_ended(get_instance("db"), "completed")
    run_until_settled(row)
    assert (row.status, list_dispatched()) == (states.RUNNING, {"web", "proxy"})


def test_an_allocation_never_starts_if_the_task_on_another_machine_fails() -> None:
    row = submit(shop("completed", type="task", ready_when="completed"))
    run_until_settled(row)
    fail_instance(row, "db")
    assert (row.status, get_instance("web").started_at) == (states.FAILED, None)


def test_group_without_retries_starts_again_after_a_gpu_fault() -> None:
    deployment = launch(group())
    factories.report_ended(get_instance("train-1"), "gpu_failed", 1)
    fail_instance(deployment, "train-2")
    assert list_running() == [(f"train-{number}", 2) for number in (1, 2, 3)]
