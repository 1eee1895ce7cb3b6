"""With `keep_container`, all attempts of an allocation run in one container, whose files stay."""

import shutil
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.utils import timezone
from docker import DockerClient

from deployments.engine.desired_state import (
    start_ended_deployment,
)
from deployments.logs.rules.query import LogQuery
from deployments.models import Deployment
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from node.machines.services.ledger import ledger
from tests.integration.docker_rig import Rig, wait_for
from tests.support import runner as run
from tests.support.executors.stepped_site import SteppedSite, get_allocation, make_container, site
from workers.docker.rules.container import format_container_name
from workers.executors.base import ExecutionState
from workers.executors.order import ExecutionRequest, Mount

__all__ = ["site"]

MIB = 1 << 20
# It counts its starts on its own disk and in a file of the ensemble.
COUNT = """echo x >> /starts; echo x >> /given; n=$(grep -c x /starts)
echo "start $n, $(grep -c . /given) lines"; echo "error $n" >&2"""
KEPT = {"keep_container": True, "files": [{"path": "/given", "content": "first\n"}]}
SERVE = f"trap exit TERM; {COUNT}; sleep 600 & wait"


def attempt(rig: Rig, number: int, *, kind: str = "service", **changes: Any) -> ExecutionRequest:
    params = KEPT | changes.pop("params", {})
    return rig.request("sh", "-c", COUNT, params=params, attempt=number, type=kind, **changes)


def ran(rig: Rig, request: ExecutionRequest) -> str:
    rig.docker.start(request)
    rig.ended(request.execution_id)
    return b"".join(rig.docker.read_logs(request.execution_id, stream="stdout")).decode()


def test_later_attempt_has_the_files_of_the_last_and_its_own_log_and_report(rig: Rig) -> None:
    first, second = (attempt(rig, number, kind="task") for number in (1, 2))
    assert ran(rig, first) == "start 1, 2 lines\n"
    ended: list[str] = []
    stop = threading.Event()
    watcher = threading.Thread(target=rig.docker.watch, args=(rig.node, ended.append, stop))
    watcher.start()
    try:
        wait_for(lambda: ended, "the subscription")
        assert ran(rig, second) == "start 2, 3 lines\n"
        wait_for(lambda: second.execution_id in ended, "the report")
    finally:
        stop.set()
        watcher.join()

    assert [found.execution_id for found in rig.docker.list_executions(rig.node)] == [second.execution_id]
    assert rig.docker.inspect(first.execution_id).state is ExecutionState.GONE
    tail = rig.docker.read_log_pieces(second.execution_id, LogQuery(stream="stderr", tail=2))
    assert [text for pieces in tail for _, _, text in pieces] == [b"error 2\n"]


def test_files_outlast_new_limits_a_pruned_network_and_a_deleted_volume(
    rig: Rig, docker_client: DockerClient, tmp_path: Path
) -> None:
    (volume := tmp_path / "etc").mkdir()
    mounts = (Mount(volume, "/etc", new=True),)
    ran(rig, first := attempt(rig, 1, mounts=mounts))
    docker_client.networks.list(filters={"label": f"dms.node={rig.node}"})[0].remove()
    shutil.rmtree(volume)
    volume.mkdir()

    second = attempt(rig, 2, mounts=mounts, ram_limit_bytes=96 << 20)

    assert ran(rig, second) == "start 2, 3 lines\n"
    assert (volume / "passwd").exists()
    container = docker_client.containers.get(format_container_name(rig.node, second.execution_id))
    assert container.attrs["HostConfig"]["Memory"] == 96 << 20
    assert rig.docker.inspect(second.execution_id).notes == ()

    # A home that has forgotten the later attempt still finds the container.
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
    wait_for(lambda: inside(site, deployment, "grep -c x /starts") == f"{times}\n", "its count")


def shut_down(site: SteppedSite, deployment: Deployment) -> None:
    request_deployment_stop(deployment, StopRequested("alice"))
    site.until(Deployment.objects.filter(pk=deployment.pk, status__in=states.TERMINAL).exists, "its end")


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
