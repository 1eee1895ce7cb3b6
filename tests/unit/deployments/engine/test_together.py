"""Groups start together or not at all, and conditions hold between machines."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.db.models import F
from django.utils import timezone

from deployments.engine import desired_state
from deployments.engine.advance import deployment_advance
from deployments.lifecycle.allocation.services.names import load_name_layout
from deployments.models import Allocation, BidRequest, Deployment, Update
from deployments.operations.change.scale import build_scale_change
from deployments.rules import states
from node.outside import OUTSIDE
from tests.support.reports import allocation_prepared, due
from tests.unit.deployments import world
from tests.unit.deployments.updating import changed, played, service, tree

pytestmark = [pytest.mark.slow, pytest.mark.django_db]
ALICE = {"actor": "", "name": "alice"}


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)


def group(version: int = 1, **more: Any) -> dict[str, Any]:
    return tree(
        train=service(version) | {"type": "task", "replicas": 3, "spread": True, "group": True} | more
    )


def submitted(given: dict[str, Any]) -> Deployment:
    first, *_ = (world.make_node() for _ in range(3))
    row = world.submit(first, world.make_owner(), given)
    deployment_advance(row.pk)
    return row


def running(given: dict[str, Any]) -> Deployment:
    row = submitted(given)
    played(row)
    assert row.status == states.RUNNING
    return row


def copy(name: str) -> Allocation:
    return Allocation.objects.filter(name=name).latest("round")


def prepare(row: Deployment, *names: str) -> None:
    for name in names:
        claimed = due(copy(name).pk)
        assert claimed is not None
        allocation_prepared(claimed)
    deployment_advance(row.pk)


def begun() -> set[str]:
    rows = Allocation.objects.exclude(execution_id="").exclude(status__in=states.ALLOCATION_TERMINAL)
    return set(rows.values_list("name", flat=True))


def runs() -> list[tuple[str, int]]:
    """Return the instances that run, each with the round that placed it."""
    return sorted(Allocation.objects.filter(status="running").values_list("name", "round"))


def fails(row: Deployment, name: str, cause: str = "exit_code") -> None:
    """Let a copy fail, and the pause after that pass."""
    world.ended(copy(name), cause, 1)
    waited(row)


def waited(row: Deployment) -> None:
    """Let the pauses after failures and between rounds pass."""
    played(row)
    Allocation.objects.update(ended_at=F("ended_at") - timedelta(seconds=20))
    Update.objects.update(changed_at=F("changed_at") - timedelta(seconds=20))
    Deployment.objects.update(created_at=F("created_at") - timedelta(seconds=20))
    BidRequest.objects.update(created_at=F("created_at") - timedelta(seconds=20))
    played(row)


def variables(name: str) -> list[str]:
    return list(copy(name).workload.document()["environment"])


def test_each_copy_learns_its_rank_the_size_and_the_names() -> None:
    running(group())
    assert variables("train-2") == [
        "DMS_RANK=1",
        "DMS_GROUP_SIZE=3",
        "DMS_GROUP_FIRST=train-1",
        "DMS_GROUP_HOSTS=train-1,train-2,train-3",
    ]
    assert len({one.node_id for one in Allocation.objects.all()}) == 3


def test_no_copy_starts_before_the_last_one_is_prepared() -> None:
    row = submitted(group())
    prepare(row, "train-1", "train-2")
    assert begun() == set()
    prepare(row, "train-3")
    assert begun() == {"train-1", "train-2", "train-3"}


def test_no_copy_starts_if_one_cannot_be_prepared() -> None:
    row = submitted(group())
    prepare(row, "train-1", "train-2")
    world.ended(copy("train-3"), "image_missing", None)
    played(row)
    assert (row.status, Allocation.objects.filter(started_at__isnull=False).count()) == (states.FAILED, 0)


def test_copies_on_one_machine_have_their_names_before_they_are_up() -> None:
    row = submitted(group(spread=False, type="service"))
    prepare(row, "train-1", "train-2", "train-3")
    for one in Allocation.objects.all():
        world.started(one)
    assert len(load_name_layout(copy("train-1").node_id, row.pk).named) == 3


def test_a_failed_copy_ends_its_group() -> None:
    row = running(group())
    fails(row, "train-2")
    assert (row.status, runs()) == (states.FAILED, [])
    assert "train-2" in row.reason


def test_a_completed_copy_leaves_the_others_running() -> None:
    row = running(group())
    world.ended(copy("train-2"), "completed")
    played(row)
    assert (row.status, runs()) == (states.RUNNING, [("train-1", 1), ("train-3", 1)])


def test_a_retry_runs_the_whole_group_again_also_what_has_completed() -> None:
    row = running(group(retry=1))
    world.ended(copy("train-1"), "completed")
    fails(row, "train-2")
    assert (row.status, runs()) == (states.RUNNING, [("train-1", 2), ("train-2", 2), ("train-3", 2)])
    fails(row, "train-3")
    assert (row.status, runs()) == (states.FAILED, [])


def test_a_group_of_services_pauses_and_keeps_its_limit_of_restarts() -> None:
    restart = {"max": 2, "within": "1h", "backoff": "5s"}
    row = running(group(type="service", failure_recovery="one_for_one", restart=restart))
    world.ended(copy("train-1"), "exit_code", 1)
    played(row)
    assert (row.status, runs(), row.attempt) == (states.UPDATING, [], 1)
    fails(row, "train-1")
    fails(row, "train-2")
    assert {number for _, number in runs()} == {3}
    fails(row, "train-2")
    assert row.status == states.FAILED


def test_a_restart_of_an_engine_costs_the_group_no_retry() -> None:
    row = running(group())
    fails(row, "train-3", "engine_restarted")
    assert [number for _, number in runs()] == [2, 2, 2]


def test_a_restart_of_one_copy_starts_none_before_all_have_ended() -> None:
    row = running(group())
    desired_state.request_allocation_restart(copy("train-2"), **ALICE)
    desired_state.request_allocation_restart(copy("train-3"), **ALICE)  # as after a change of their secret
    for name in ("train-1", "train-2"):
        world.ended(copy(name), "stopped")
    deployment_advance(row.pk)
    assert Allocation.objects.count() == 3
    played(row)
    assert [number for _, number in runs()] == [2, 2, 2]


def test_stop_and_start_of_one_copy_hold_for_the_group() -> None:
    given = group()
    given["allocations"]["board"] = tree(board=service())["allocations"]["board"]
    given["nodes"]["here"]["allocations"].append("board")
    row = running(given)
    desired_state.request_allocation_stop(copy("train-2"), **ALICE)
    played(row)
    assert runs() == [("board", 1)]
    desired_state.request_allocation_start(copy("train-3"), **ALICE)
    played(row)
    assert len(runs()) == 4


def test_starting_a_failed_deployment_runs_its_completed_copies_too() -> None:
    row = running(group())
    world.ended(copy("train-1"), "completed")
    fails(row, "train-2")
    assert len(desired_state.start_ended_deployment(row.pk, now=timezone.now(), **ALICE)) == 3


@pytest.mark.parametrize("canary", [0, 1])
def test_an_update_ends_all_copies_once_all_successors_are_prepared(canary: int) -> None:
    row = running(group(type="service"))
    changed(row, group(2, type="service"), canary=canary)
    deployment_advance(row.pk)
    prepare(row, "train-1", "train-2")
    assert not Allocation.objects.filter(desired="retire").exists()
    prepare(row, "train-3")
    for old in Allocation.objects.filter(desired="retire").order_by("name"):
        assert not Allocation.objects.filter(round=2, desired="run").exists()
        world.ended(old, "stopped")
        deployment_advance(row.pk)
    assert Allocation.objects.filter(round=2, desired="run").count() == 3


def test_a_failed_update_brings_the_whole_former_group_back() -> None:
    row = running(group(type="service"))
    changed(row, group(2, type="service", update={"monitor": "1m"}))
    played(row)
    fails(row, "train-2")
    assert set(Allocation.objects.filter(status="running").values_list("version__number", "round")) == {
        (1, 3)
    }
    assert (row.status, len(runs())) == (states.RUNNING, 3)


@pytest.mark.parametrize("size", [1, 2, 4])
def test_another_size_replaces_all_copies(size: int) -> None:
    row = running(group(type="service"))
    scaled = build_scale_change(row, row.owner, {"train": size}).ensemble
    assert all(
        f"DMS_GROUP_SIZE={size}" in one.workload.document()["environment"]
        for one in scaled.allocations.values()
    )
    changed(row, group(type="service", replicas=size))
    deployment_advance(row.pk)
    assert not Allocation.objects.filter(desired="retire").exists()
    prepare(row, *scaled.allocations)
    assert Allocation.objects.filter(desired="retire").count() == 3
    played(row)
    assert (row.status, runs()) == (states.RUNNING, [(name, 2) for name in scaled.allocations])


def test_the_others_follow_a_copy_that_a_version_replaces_alone() -> None:
    row = running(group(type="service"))
    given = group(type="service")
    given["nodes"]["here"]["peer"] = copy("train-1").node.peer_id
    changed(row, given)
    waited(row)
    assert (row.status, len(runs())) == (states.RUNNING, 3)
    assert 1 not in {number for _, number in runs()}


def shop(condition: str, **first: Any) -> dict[str, Any]:
    made = tree(
        db=service() | first, web=service(wait_for={"db": condition}), proxy=service(depends_on=["web"])
    )
    nodes = {"back": {"allocations": ["db"]}, "front": {"allocations": ["web", "proxy"]}}
    return made | {"nodes": nodes, "spread": True}


def test_an_allocation_stands_by_until_a_task_on_another_machine_has_completed() -> None:
    row = submitted(shop("completed", type="task", ready_when="completed"))
    played(row)
    assert (row.status, begun(), copy("proxy").desired) == (states.PROVISIONING, {"db"}, "standby")
    world.ended(copy("db"), "completed")
    played(row)
    assert (row.status, begun()) == (states.RUNNING, {"web", "proxy"})


def test_an_allocation_never_starts_if_the_task_on_another_machine_fails() -> None:
    row = submitted(shop("completed", type="task", ready_when="completed"))
    played(row)
    fails(row, "db")
    assert (row.status, copy("web").started_at) == (states.FAILED, None)


def test_group_without_retries_starts_again_after_a_gpu_fault() -> None:
    deployment = running(group())
    world.ended(copy("train-1"), "gpu_failed", 1)
    fails(deployment, "train-2")
    assert runs() == [(f"train-{number}", 2) for number in (1, 2, 3)]
