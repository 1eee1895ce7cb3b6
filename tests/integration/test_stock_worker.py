"""`celery -A dmsweb worker` without a supervisor: its options, several of them on one home, and Celery's monitors."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import psutil
import pytest
import redis

from dmsweb.home import Home
from tests.support.live import operations
from tests.support.migrated_databases import copy_into_home
from tests.support.plain_django_site import DjangoCommands, stop_afterwards
from tests.support.require import require
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site, running_site
from tests.support.workers import run_machines

pytestmark = pytest.mark.timeout(600)
TASK = operations.make_ensemble("true", kind="task", executor="process")
SITE_QUEUES = {"orchestrator", "network", "monitor"}


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    """A site whose Redis has a password, and whose beat does not compare rows with containers meanwhile."""
    for name in ("assets", "docker", "bwrap"):
        require(name)
    settings = {"DMS_BROKER_LISTEN": f"127.0.0.1:{find_free_port()}", "DMS_ONBOARD_MIN_PERCENT": "1"}
    with running_site(settings | {"DMS_SWEEP_IDLE_S": "3600"}) as found:
        operations.onboard_when_free(found)
        yield found


@pytest.fixture
def beside(site: Site) -> Iterator[DjangoCommands]:
    """Commands in the home of that site."""
    stock = DjangoCommands(site.home, dict(site.environment))
    yield stock
    for process in stock.started:
        process.terminate()
        process.wait()


def celery(stock: DjangoCommands, words: str, *, code: int = 0) -> str:
    """Run a command to its end, and return what it has printed."""
    process = stock.start(f"celery -A dmsweb {words}")
    assert process.wait(240) == code, stock.output(process)
    return stock.output(process)


def worker(stock: DjangoCommands, options: str = "") -> subprocess.Popen[bytes]:
    process = stock.start(f"celery -A dmsweb worker {options}")
    stock.says(process, " ready.")
    return process


def queues(stock: DjangoCommands) -> dict[str, set[str]]:
    """Return the queues of each worker as `inspect` tells them, with all names cut at the first dot or @."""
    answer = json.loads(celery(stock, "inspect active_queues --json --timeout 3").splitlines()[-1])
    return {
        name.replace("@", ".").partition(".")[0]: {queue["name"].partition(".")[0] for queue in found}
        for name, found in answer.items()
    }


def password_of(site: Site) -> str:
    return (site.home / "secrets" / "broker").read_text().strip()


def test_worker_started_before_migrate_names_the_command_to_run(tmp_path: Path) -> None:
    (line,) = celery(DjangoCommands(tmp_path / "home"), "worker", code=1).splitlines()
    assert "manage.py migrate" in line


@pytest.mark.parametrize(
    ("options", "hint"),
    [
        ("-P solo", "leave out --pool"),
        ("--autoscale 4,1", "--concurrency"),
        ("-Q executor.0e0e", "belongs to another node"),
    ],
)
def test_options_that_cannot_work_are_refused_in_one_line(
    beside: DjangoCommands, options: str, hint: str
) -> None:
    (line,) = celery(beside, f"worker {options}", code=1).splitlines()
    assert hint in line


def test_standard_celery_worker_options_apply(beside: DjangoCommands, tmp_path: Path) -> None:
    log = tmp_path / "log"
    options = f"-n extra@host -X executor,network -c 3 -P prefork -l info -f {log}"
    extra = beside.start(f"celery -A dmsweb worker {options}")
    beside.says(extra, "concurrency: 3 (thread)")
    wait_for(lambda: " succeeded in " in log.read_text(), timeout_s=120, what="a line for a task")
    assert queues(beside) == {"worker": SITE_QUEUES | {"executor"}, "extra": {"orchestrator", "monitor"}}
    # Celery's worker ends without an answer.
    celery(beside, "control shutdown -d extra@host --timeout 3", code=os.EX_UNAVAILABLE)
    assert extra.wait(10) == 0


def test_celery_inspect_reveals_no_password(site: Site, beside: DjangoCommands) -> None:
    for command, told in (("conf", "worker_pool"), ("report", "kombu"), ("stats", "max-concurrency")):
        answer = celery(beside, f"inspect {command} --timeout 3")
        assert told in answer and password_of(site) not in answer and "DATABASES" not in answer


def test_events_show_the_tasks_of_a_deployment(site: Site, beside: DjangoCommands) -> None:
    events = beside.start("celery -A dmsweb events --dump")
    beside.says(events, "task succeeded")
    deployment = operations.deploy(site, TASK)
    beside.says(events, deployment)
    beside.says(events, "workers.tasks.execute.sync")
    operations.wait_for_status(site, deployment, "Completed")


def test_worker_continues_after_redis_was_wiped_and_restarted(site: Site, beside: DjangoCommands) -> None:
    pid = operations.get_process(site, "worker")["pid"]
    socket_path = str(Home(site.home).get_socket_path("redis.sock"))
    with redis.Redis(unix_socket_path=socket_path, password=password_of(site)) as client:
        client.flushall()
    assert "pong" in celery(beside, "inspect ping --timeout 3")
    operations.wait_for_replacement(site, "redis", operations.kill_process(site, "redis"))
    operations.wait_for_status(site, operations.deploy(site, TASK), "Completed")
    assert "1 node online" in celery(beside, "status --timeout 3")
    assert operations.get_process(site, "worker")["pid"] == pid


def test_a_container_that_ends_while_redis_is_away_is_collected_when_it_is_back(
    site: Site, docker_client
) -> None:
    deployment = operations.deploy(site, operations.make_ensemble("sleep 600", kind="task"))
    operations.wait_for_status(site, deployment, "Running")
    supervisor = psutil.Process(operations.get_process(site, "redis")["pid"]).parent()
    supervisor.suspend()
    try:
        operations.kill_process(site, "redis")
        docker_client.containers.get(operations.list_containers(deployment)[0]).kill()
        wait_for(lambda: "wake workers.tasks.execute.sync" in site.log("worker"), what="the lost message")
    finally:
        supervisor.resume()
    assert operations.wait_for_status(site, deployment, "Failed")["Allocations"][0]["exit_code"] == 137


def test_another_worker_takes_over_the_node_and_no_container_restarts(
    site: Site, beside: DjangoCommands
) -> None:
    service = operations.deploy(site, operations.make_ensemble("sleep 600"))
    before = operations.wait_for_status(site, service, "Running")["Allocations"][0]
    # Both have Celery's default name.
    extra = [worker(beside), worker(beside)]
    assert queues(beside)["celery"] == SITE_QUEUES
    killed = operations.kill_process(site, "worker")
    wait_for(lambda: site.holder("node") != killed, what="the first take-over")
    (first,) = (one for one in extra if one.pid == site.holder("node"))
    operations.wait_for_status(site, operations.deploy(site, TASK), "Completed")
    first.terminate()
    assert first.wait(10) == 0
    wait_for(lambda: site.holder("node") != first.pid, what="the second take-over")
    operations.wait_for_status(site, operations.deploy(site, TASK), "Completed")
    after = operations.get_only_allocation(site, service)
    assert (after["status"], after["execution_id"]) == ("running", before["execution_id"])
    operations.shut_down(site, service)
    operations.wait_for_replacement(site, "worker", killed)


def test_one_worker_hosts_libp2p_once_it_is_needed_and_another_takes_over(tmp_path: Path) -> None:
    pytest.importorskip("libp2p")
    with stop_afterwards(DjangoCommands(tmp_path / "home", {"DMS_P2P": "", "DMS_P2P_MDNS": "off"})) as stock:
        copy_into_home(stock.home)
        stock.manage("migrate")
        workers = [worker(stock, "-Q network"), worker(stock, "-Q network")]

        def hosts() -> list[subprocess.Popen[bytes]]:
            return [one for one in workers if "the libp2p host listens" in stock.output(one)]

        wait_for((stock.home / "run" / "libp2p.later").exists, what="the workers to wait for a demand")
        assert not (stock.home / "run" / "libp2p.lock").exists()
        stock.manage("shell", "-c", "from node.peers.services.host import start_p2p_host; start_p2p_host()")
        (first,) = wait_for(hosts, timeout_s=120, what="a host")
        assert stock.site.holder("libp2p") == first.pid
        first.kill()
        wait_for(lambda: hosts() == workers, timeout_s=120, what="the next host")


def test_stock_processes_know_their_node_on_a_site_of_two_machines() -> None:
    require("bwrap")
    with run_machines({"DMS_ONBOARD_MIN_PERCENT": "1"}) as site:
        site.join("two").cli("down")
        with (
            stop_afterwards(DjangoCommands(site.workers["two"].home)) as further,
            stop_afterwards(DjangoCommands(site.host.home, dict(site.host.environment))) as host,
        ):
            assert "belongs to another node" in celery(further, "worker -Q orchestrator", code=1)
            worker(further)
            assert queues(further) == {"worker": SITE_QUEUES | {"executor"}, "celery": {"executor"}}
            operations.onboard_when_free(site.host, "--node", "two")
            task = operations.deploy(
                site.host, operations.make_ensemble("echo there", kind="task", executor="process")
            )
            (allocation,) = operations.wait_for_status(site.host, task, "Completed")["Allocations"]
            port = find_free_port()
            host.says(host.start(f"uvicorn dmsweb.asgi:application --port {port}"), "Uvicorn running")
            log = httpx.get(
                f"http://127.0.0.1:{port}/api/v1/allocations/{allocation['id']}/logs",
                headers={"Authorization": f"Bearer {site.host.token}"},
                timeout=60,
                trust_env=False,
            )
            assert log.text == "there\n"
