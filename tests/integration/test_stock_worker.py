"""`celery -A dmsweb worker` without a supervisor: its options, several of them on one home, and Celery's monitors."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import httpx
import psutil
import pytest
import redis

from tests.e2e import working
from tests.support.celery import celery, running
from tests.support.require import ROOT, require
from tests.support.services import free_port, wait_for
from tests.support.site import Site, running_site
from tests.support.workers import machines

pytestmark = [pytest.mark.timeout(400)]
TASK = working.ensemble("true", kind="task", executor="process")
SITE_QUEUES = {"orchestrator", "network", "monitor"}


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    """A site whose Redis has a password, and whose beat does not compare rows with containers meanwhile."""
    for name in ("assets", "docker", "bwrap"):
        require(name)
    settings = {"DMS_BROKER_LISTEN": f"127.0.0.1:{free_port()}", "DMS_ONBOARD_MIN_SHARE_PERCENT": "1"}
    with running_site(settings | {"DMS_SWEEP_IDLE_S": "3600"}) as found:
        working.onboard_when_free(found)
        yield found


def queues(site: Site) -> dict[str, set[str]]:
    """Return the queues of each worker by its name up to the first dot or @, as `inspect` tells them."""
    answer = json.loads(celery(site, "inspect", "active_queues", "--json", "--timeout", "3").stdout)
    return {
        name.replace("@", ".").partition(".")[0]: {queue["name"].partition(".")[0] for queue in found}
        for name, found in answer.items()
    }


def test_a_worker_before_migrate_says_what_to_run(tmp_path: Path) -> None:
    done = celery(Site(tmp_path / "home"), "worker")
    (line,) = done.stderr.splitlines()
    assert done.returncode == 1 and "manage.py migrate" in line


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (("-P", "solo"), "leave out --pool"),
        (("--autoscale", "4,1"), "--concurrency"),
        (("-Q", "executor.0e0e"), "belongs to another node"),
    ],
)
def test_options_that_cannot_work_are_refused_in_one_line(
    site: Site, words: tuple[str, ...], hint: str
) -> None:
    done = celery(site, "worker", *words)
    (line,) = done.stderr.splitlines()
    assert done.returncode == 1 and hint in line


def test_the_usual_options_apply(site: Site, tmp_path: Path) -> None:
    words = ("worker", "-n", "extra@%h", "-X", "executor,network", "-c", "3", "-P", "prefork", "-l", "info")
    with running(site, tmp_path / "log", *words) as worker:
        assert queues(site) == {"worker": SITE_QUEUES | {"executor"}, "extra": {"orchestrator", "monitor"}}
        wait_for(lambda: " succeeded in " in (tmp_path / "log").read_text(), what="a line for a task")
        assert "concurrency: 3 (thread)" in (tmp_path / "log").read_text()
        worker.terminate()
        assert worker.wait(10) == 0


def test_inspect_tells_no_password(site: Site) -> None:
    password = (site.home / "secrets" / "broker").read_text().strip()
    for command, told in (("conf", "worker_pool"), ("report", "kombu"), ("stats", "max-concurrency")):
        answer = celery(site, "inspect", command, "--timeout", "3").stdout
        assert told in answer and password not in answer and "DATABASES" not in answer


def test_flower_lists_the_tasks_of_a_deployment(site: Site, tmp_path: Path) -> None:
    port = free_port()
    open_api = Site(site.home, {**site.environment, "FLOWER_UNAUTHENTICATED_API": "1"})
    with (
        running(
            open_api,
            tmp_path / "log",
            "flower",
            "--address=127.0.0.1",
            f"--port={port}",
            ready="Connected to",
        ),
        httpx.Client(base_url=f"http://127.0.0.1:{port}/api", trust_env=False) as flower,
    ):
        wait_for(lambda: flower.get("/workers", params={"status": 1}).json(), what="a worker's heartbeat")
        deployment = working.deploy(site, TASK)

        def done() -> set[str]:
            tasks = flower.get("/tasks", params={"state": "SUCCESS"}).json().values()
            return {task["name"] for task in tasks if deployment in (task["args"] or "")}

        wanted = {"workers.tasks.orchestrate.advance", "workers.tasks.execute.start"}
        wait_for(lambda: wanted <= done(), timeout_s=60, what="the tasks")
        working.reached(site, deployment, "Completed")


def test_a_worker_goes_on_after_redis_was_wiped_and_restarted(site: Site) -> None:
    worker = working.process(site, "worker")["pid"]
    host, port = site.environment["DMS_BROKER_LISTEN"].split(":")
    with redis.Redis(
        host, int(port), password=(site.home / "secrets" / "broker").read_text().strip()
    ) as client:
        client.flushall()
    assert "pong" in celery(site, "inspect", "ping", "--timeout", "3").stdout
    working.replaced(site, "redis", working.kill(site, "redis"))
    working.reached(site, working.deploy(site, TASK), "Completed")
    assert "1 node online" in celery(site, "status", "--timeout", "3").stdout
    assert working.process(site, "worker")["pid"] == worker


def test_a_container_that_ends_while_redis_is_away_is_collected_when_it_is_back(
    site: Site, docker_client
) -> None:
    deployment = working.deploy(site, working.ensemble("sleep 600", kind="task"))
    working.reached(site, deployment, "Running")
    supervisor = psutil.Process(working.process(site, "redis")["pid"]).parent()
    supervisor.suspend()
    try:
        working.kill(site, "redis")
        docker_client.containers.get(working.containers(deployment)[0]).kill()
        wait_for(lambda: "wake workers.tasks.execute.collect" in site.log("worker"), what="the lost message")
    finally:
        supervisor.resume()
    assert working.reached(site, deployment, "Failed")["Allocations"][0]["exit_code"] == 137


def test_the_supervisor_brings_back_a_beat_that_was_killed(site: Site) -> None:
    worker = psutil.Process(working.process(site, "worker")["pid"])
    (beat,) = (child for child in worker.children() if child.cmdline() == worker.cmdline())
    beat.kill()
    working.replaced(site, "worker", worker.pid)
    assert "beat has ended" in site.log("worker")


def test_another_worker_takes_over_the_node_and_no_container_restarts(site: Site, tmp_path: Path) -> None:
    service = working.deploy(site, working.ensemble("sleep 600"))
    before = working.reached(site, service, "Running")["Allocations"][0]
    with ExitStack() as stack:
        # Both have Celery's default name.
        extra = [stack.enter_context(running(site, tmp_path / f"{n}.log", "worker")) for n in range(2)]
        assert queues(site)["celery"] == SITE_QUEUES
        holder = working.kill(site, "worker")
        wait_for(lambda: site.holder("node") != holder, what="the first take-over")
        (first,) = (one for one in extra if one.pid == site.holder("node"))
        working.reached(site, working.deploy(site, TASK), "Completed")
        first.send_signal(signal.SIGTERM)
        assert first.wait(10) == 0
        wait_for(lambda: site.holder("node") != first.pid, what="the second take-over")
        working.reached(site, working.deploy(site, TASK), "Completed")
    working.replaced(site, "worker", holder)
    after = working.allocation(site, service)
    assert (after["status"], after["execution_id"]) == ("running", before["execution_id"])
    working.shut_down(site, service)


@pytest.mark.long
def test_one_worker_hosts_libp2p_once_it_is_needed_and_another_takes_over(tmp_path: Path) -> None:
    pytest.importorskip("libp2p")
    # The supervisor's own processes leave the host alone.
    with running_site({"DMS_P2P": "off"}) as supervised, ExitStack() as stack:
        site = Site(supervised.home, {"DMS_P2P": "", "DMS_P2P_MDNS": "off"})
        logs = [tmp_path / f"{n}.log" for n in range(2)]
        workers = [stack.enter_context(running(site, log, "worker", "-Q", "network")) for log in logs]

        def hosts() -> list[int]:
            return [n for n, log in enumerate(logs) if "the libp2p host listens" in log.read_text()]

        assert not (site.home / "run" / "libp2p.lock").exists()
        know = "from node.models import Peer; Peer.objects.create(did='did:key:zother')"
        environment = {**os.environ, "DMS_HOME": str(site.home)}
        subprocess.run(
            [sys.executable, "manage.py", "shell", "-c", know], cwd=ROOT, env=environment, check=True
        )
        (first,) = wait_for(hosts, timeout_s=120, what="a host")
        assert site.holder("libp2p") == workers[first].pid
        workers[first].kill()
        wait_for(lambda: len(hosts()) == 2, timeout_s=120, what="the next host")
        assert site.holder("libp2p") == workers[1 - first].pid


@pytest.mark.long
def test_the_worker_of_a_further_node_finds_its_site_and_serves_only_its_node(tmp_path: Path) -> None:
    with machines() as site:
        further = site.join("two")
        further.cli("down")
        site.reached("two", "offline")
        assert "belongs to another node" in celery(further, "worker", "-Q", "orchestrator").stderr
        with running(further, tmp_path / "log", "worker"):
            assert queues(further) == {"worker": SITE_QUEUES | {"executor"}, "celery": {"executor"}}
            site.reached("two", "not onboarded")
