"""With `keep_container`, all attempts of an allocation run in one container, whose files stay."""

import shutil
import threading
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from django.utils import timezone
from docker import DockerClient

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.access.logs.query import LogQuery
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import (
    request_allocation_restart,
    request_allocation_start,
    request_allocation_stop,
    start_ended_deployment,
)
from deployments.models import Allocation, Deployment
from deployments.operations.cleanup.removal import delete_ended_deployments
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from node.actors.registry import Call
from node.machine.services import kept_containers
from node.machine.services.ledger import ledger
from node.machine.services.onboarding import offboard_machine
from node.models import KeptContainer
from node.wake import format_node_queue
from tests.integration.docker_rig import Rig, wait_for
from tests.support import runner as run
from tests.support.deployments import factories
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container, site
from workers.executors.base import ExecutionState, ExecutorError
from workers.executors.docker.executor import DockerExecutor
from workers.executors.docker.rules.container import format_container_name
from workers.executors.order import ExecutionRequest, Mount
from workers.runner import reconciliation
from workers.tasks.execute import remove_unwanted

__all__ = ["site"]

MIB = 1 << 20
# It counts its starts on its own disk and in a file of the ensemble.
COUNT = """echo x >> /starts; echo x >> /given; n=$(grep -c x /starts)
echo "start $n, $(grep -c . /given) lines"; echo "error $n" >&2"""
KEPT = {"keep_container": True, "files": [{"path": "/given", "content": "first\n"}]}
SERVE = f"{COUNT}; rm -f /crash; until [ -e /crash ]; do sleep 0.1; done; exit 3"


def attempt(rig: Rig, number: int, *, kind: str = "service", **changes: Any) -> ExecutionRequest:
    params = KEPT | changes.pop("params", {})
    return rig.request("sh", "-c", COUNT, params=params, attempt=number, type=kind, **changes)


def ran(rig: Rig, request: ExecutionRequest) -> str:
    rig.docker.start(request)
    rig.ended(request.execution_id)
    return b"".join(rig.docker.read_logs(request.execution_id, stream="stdout")).decode()


@pytest.mark.parametrize("kind", ["service", "task"])
def test_each_attempt_has_the_files_of_the_last_and_a_log_of_its_own(rig: Rig, kind: str) -> None:
    requests = [attempt(rig, number, kind=kind) for number in (1, 2, 3)]
    said = [ran(rig, request) for request in requests]
    assert said == ["start 1, 2 lines\n", "start 2, 3 lines\n", "start 3, 4 lines\n"]
    last = requests[-1].execution_id
    assert [found.execution_id for found in rig.docker.list_executions(rig.node)] == [last]
    assert rig.docker.inspect(requests[0].execution_id).state is ExecutionState.GONE
    tail = rig.docker.read_log_pieces(last, LogQuery(stream="stderr", tail=2))
    assert [text for pieces in tail for _, _, text in pieces] == [b"error 3\n"]


def test_the_end_of_a_later_attempt_is_reported_under_its_own_id(rig: Rig) -> None:
    ran(rig, attempt(rig, 1))
    ended: list[str] = []
    stop = threading.Event()
    watcher = threading.Thread(target=rig.docker.watch, args=(rig.node, ended.append, stop))
    watcher.start()
    try:
        wait_for(lambda: ended, "the subscription")
        ran(rig, second := attempt(rig, 2))
        wait_for(lambda: second.execution_id in ended, "the report")
    finally:
        stop.set()
        watcher.join()


def test_a_start_that_was_broken_off_is_finished_by_the_next_worker(rig: Rig) -> None:
    ran(rig, attempt(rig, 1))
    second = attempt(rig, 2)
    with pytest.raises(ExecutorError):
        rig.docker.start(replace(second, cancelled=lambda: True))
    rig.docker = DockerExecutor(rig.node, rig.home, bind_address="127.0.0.1")
    assert rig.docker.inspect(second.execution_id).state is ExecutionState.STARTING
    assert ran(rig, second) == "start 2, 3 lines\n"
    assert ran(rig, second) == "start 2, 3 lines\n"  # a second start adopts it


def test_changed_limits_keep_the_files(rig: Rig, docker_client: DockerClient) -> None:
    ran(rig, attempt(rig, 1))
    second = attempt(rig, 2, ram_limit_bytes=96 << 20)
    assert ran(rig, second) == "start 2, 3 lines\n"
    found = docker_client.containers.get(format_container_name(rig.node, second.execution_id))
    assert found.attrs["HostConfig"]["Memory"] == 96 << 20


def test_pruned_network_does_not_lose_the_files(rig: Rig, docker_client: DockerClient) -> None:
    ran(rig, attempt(rig, 1))
    (network,) = docker_client.networks.list(filters={"label": f"dms.node={rig.node}"})
    network.remove()
    assert ran(rig, attempt(rig, 2)) == "start 2, 3 lines\n"


def test_a_volume_that_was_deleted_meanwhile_is_filled_again(rig: Rig, tmp_path: Path) -> None:
    volume = tmp_path / "etc"
    mounts = (Mount(volume, "/etc", new=True),)
    for number in (1, 2):
        volume.mkdir()
        assert ran(rig, attempt(rig, number, mounts=mounts)).startswith(f"start {number}")
        assert (volume / "passwd").exists()
        shutil.rmtree(volume)


def test_changed_secret_in_a_variable_keeps_the_files(rig):
    ran(rig, attempt(rig, 1))
    second = attempt(rig, 2, params={"environment": ["PASSWORD=new"]})
    assert ran(rig, second) == "start 2, 3 lines\n"
    assert [execution.execution_id for execution in rig.docker.list_executions(rig.node)] == [
        second.execution_id
    ]
    assert rig.docker.inspect(second.execution_id).notes == ()


def test_a_container_is_found_when_the_home_has_forgotten_its_attempt(rig: Rig) -> None:
    ran(rig, first := attempt(rig, 1))
    ran(rig, attempt(rig, 2))
    shutil.rmtree(rig.home / "work" / "resumed")
    assert [found.execution_id for found in rig.docker.list_executions(rig.node)] == [first.execution_id]


def service(**more: Any) -> dict[str, Any]:
    tree = make_container("sh", "-c", SERVE, failure_recovery="one_for_one", **more)
    return tree | {"execution": tree["execution"] | KEPT}


def inside(site: SteppedSite, deployment: Deployment, line: str) -> str:
    execution_id = get_allocation(deployment, "db").execution_id
    return site.docker.run_inside(execution_id, ["sh", "-c", line], timeout_s=30, max_bytes=999)[1].decode()


def runs(deployment: Deployment, number: int) -> Callable[[], bool]:
    return lambda: deployment.allocations.filter(name="db", status="running", attempt=number).exists()


def has_started(site: SteppedSite, deployment: Deployment, number: int, *, times: int) -> None:
    site.until(runs(deployment, number), f"attempt {number}")
    wait_for(
        lambda: inside(site, deployment, "[ -e /crash ] || grep -c x /starts") == f"{times}\n", "its count"
    )


def shut_down(site: SteppedSite, deployment: Deployment) -> None:
    request_deployment_stop(deployment, StopRequested("alice"))
    site.until(Deployment.objects.filter(pk=deployment.pk, status__in=states.TERMINAL).exists, "its end")


@pytest.mark.django_db(transaction=True)
def test_the_container_stays_through_a_crash_a_restart_and_a_stop_of_its_service(site: SteppedSite) -> None:
    deployment = site.deploy({"db": service(), "other": make_container("sleep", "600")})
    asked = {"actor": "", "name": "alice"}
    has_started(site, deployment, 1, times=1)
    inside(site, deployment, "touch /crash")
    site.until(lambda: get_allocation(deployment, "db").attempt == 2, "the crash")
    run.reconcile_executions(site.node)
    has_started(site, deployment, 2, times=2)

    site.until(Deployment.objects.filter(status=states.RUNNING).exists, "Running")
    request_allocation_restart(get_allocation(deployment, "db"), **asked)
    has_started(site, deployment, 3, times=3)

    def stop() -> None:
        site.until(Deployment.objects.filter(status=states.RUNNING).exists, "Running")
        request_allocation_stop(get_allocation(deployment, "db"), **asked)
        site.until(lambda: get_allocation(deployment, "db").status == "terminated", "the stop")
        run.reconcile_executions(site.node)

    stop()
    request_allocation_start(get_allocation(deployment, "db"), **asked)
    has_started(site, deployment, 4, times=4)

    stop()
    shut_down(site, deployment)
    (left,) = site.docker.list_executions(site.node.identity.did)
    assert left.allocation_id == get_allocation(deployment, "db").pk


def crashed(site: SteppedSite, owner: Identity) -> Deployment:
    """Return a deployment whose only service has crashed without a restart policy."""
    tree = factories.make_ensemble({"db": service() | {"failure_recovery": "stay_down"}})
    deployment = factories.submit_ensemble(site.node, owner, tree, name="shop")
    deployment_advance(deployment.pk)
    has_started(site, deployment, 1, times=1)
    site.until(Deployment.objects.filter(pk=deployment.pk, status=states.RUNNING).exists, "Running")
    inside(site, deployment, "touch /crash")
    site.until(Deployment.objects.filter(pk=deployment.pk, status=states.FAILED).exists, "its end")
    run.reconcile_executions(site.node)
    return deployment


@pytest.mark.django_db(transaction=True)
def test_the_last_service_starts_again_with_its_files_after_a_crash(
    site: SteppedSite, docker_client: DockerClient
) -> None:
    did = site.node.identity.did
    # Both runs get a network that was made in advance, so the second has another one.
    site.docker.prepare_deployment("earlier")
    site.docker.keep_spare_network(wanted=True)
    deployment = crashed(site, factories.make_owner())
    assert site.docker.list_deployments(did) == []
    site.docker.keep_spare_network(wanted=True)

    request_allocation_restart(get_allocation(deployment, "db"), actor="", name="alice")
    has_started(site, deployment, 2, times=2)
    (running,) = docker_client.containers.list(filters={"label": f"dms.node={did}"})
    (network,) = running.attrs["NetworkSettings"]["Networks"]
    assert network != running.attrs["HostConfig"]["NetworkMode"]
    assert get_allocation(deployment, "db").priv_addr

    shut_down(site, deployment)
    site.docker.keep_spare_network(wanted=False)


@pytest.mark.django_db(transaction=True)
def test_kept_container_of_a_crashed_service_is_removed_when_it_expires(site: SteppedSite) -> None:
    crashed(site, factories.make_owner())
    (left,) = site.docker.list_executions(site.node.identity.did)
    Deployment.objects.update(completed_at=timezone.now() - timedelta(seconds=NUMBERS.crashed_kept_s))
    run.reconcile_executions(site.node)
    assert site.docker.inspect(left.execution_id).state is ExecutionState.GONE
    assert not KeptContainer.objects.exists()


def stopped(site: SteppedSite) -> Deployment:
    """Return a deployment that was stopped after its service had written 2 MiB."""
    deployment = site.deploy({"db": service()})
    has_started(site, deployment, 1, times=1)
    inside(site, deployment, f"head -c {2 * MIB} /dev/zero > /large")
    shut_down(site, deployment)
    return deployment


def kept_mib(site: SteppedSite) -> int:
    return ledger(site.node).kept_containers.disk_bytes // MIB


@pytest.mark.django_db(transaction=True)
def test_a_stopped_deployment_keeps_its_files_but_no_network(site: SteppedSite) -> None:
    deployment, did = stopped(site), site.node.identity.did
    assert kept_mib(site) == 2
    run.reconcile_executions(site.node)
    assert (kept_mib(site), site.docker.list_deployments(did)) == (2, [])

    start_ended_deployment(deployment.pk, actor="", name="alice", now=timezone.now())
    assert kept_mib(site) == 0
    shut_down(site, deployment)  # before its second attempt has begun
    run.reconcile_executions(site.node)
    assert kept_mib(site) == 2

    start_ended_deployment(deployment.pk, actor="", name="alice", now=timezone.now())
    has_started(site, deployment, 3, times=2)
    assert kept_mib(site) == 0


@pytest.mark.django_db(transaction=True)
def test_reconciliation_corrects_the_records_of_kept_containers(site: SteppedSite) -> None:
    deployment = stopped(site)
    KeptContainer.objects.all().delete()
    run.reconcile_executions(site.node)
    assert kept_mib(site) == 2
    site.docker.remove(get_allocation(deployment, "db").execution_id)
    run.reconcile_executions(site.node)
    assert not KeptContainer.objects.exists()


@pytest.mark.django_db(transaction=True)
def test_a_container_that_ran_on_while_its_node_was_lost_is_stopped_and_kept(site: SteppedSite) -> None:
    deployment = site.deploy({"db": service()})
    has_started(site, deployment, 1, times=1)
    factories.report_ended(get_allocation(deployment, "db"), "completed")
    Allocation.objects.update(status="terminated")
    reconciliation.remove_orphaned_executions(site.node)
    wait_for(
        lambda: site.docker.list_executions(site.node.identity.did)[0].state is ExecutionState.EXITED,
        "its end",
    )


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("then", ["deleted", "offboarded"])
def test_node_is_woken_at_once_to_remove_a_kept_container(
    site: SteppedSite, then: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    deployment = stopped(site)
    woken: list[tuple[str, str]] = []
    monkeypatch.setattr(kept_containers, "enqueue_on_commit", lambda task, queue: woken.append((task, queue)))
    if then == "deleted":
        delete_ended_deployments([deployment.pk], actor="")
    else:
        offboard_machine(Call(invoker=site.node.identity, node=site.node, now=timezone.now(), source="cli"))
    assert woken == [(remove_unwanted.name, format_node_queue(site.node.pk))]
    remove_unwanted()
    assert site.docker.list_executions(site.node.identity.did) == []
    assert not KeptContainer.objects.exists()
