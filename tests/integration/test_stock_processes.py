"""A site without a supervisor, from the README's stock commands of Django and Celery. The tests run in order."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import httpx
import psutil
import pytest
import redis

from dmsweb.home import Home
from dmsweb.launch import keeper
from dmsweb.launch.broker import is_broker_responding
from dmsweb.launch.processes import members
from dmsweb.launch.report import StartupError
from node.periodic.lease import KEY
from tests.support.hanging_registry import run_hanging_registry
from tests.support.live import operations
from tests.support.plain_django_site import DjangoCommands, interrupt, stop_afterwards
from tests.support.require import ROOT, require
from tests.support.services import find_free_port, wait_for
from workers.runtime.queues import SITE_QUEUES
from workers.runtime.schedule import BEAT_SCHEDULE

pytestmark = pytest.mark.timeout(600)
WEB, WORKER = "python manage.py runserver", "celery -A dmsweb worker --beat"
STOP_LIMIT_S = 10
TASK = operations.make_ensemble("echo hello", kind="task")


@pytest.fixture(scope="module")
def stock(tmp_path_factory) -> Iterator[DjangoCommands]:
    """An empty home, whose Redis will have a password."""
    require("docker")
    settings = {
        "DMS_PORT": str(find_free_port()),
        "DMS_BROKER_LISTEN": f"127.0.0.1:{find_free_port()}",
        "DMS_ONBOARD_MIN_PERCENT": "1",
        "DMS_PERIODIC_NOTED_S": "0",
    }
    with stop_afterwards(DjangoCommands(tmp_path_factory.mktemp("stock") / "home", settings)) as commands:
        yield commands


@pytest.fixture(scope="module")
def web(stock) -> subprocess.Popen[bytes]:
    process = stock.start(WEB)
    stock.says(process, "startup complete")
    return process


@pytest.fixture(scope="module")
def worker(stock) -> subprocess.Popen[bytes]:
    # A restored site gets no `migrate`, so its processes must note its identity.
    (stock.home / "run" / "last.json").unlink()
    process = stock.start(WORKER)
    stock.says(process, " ready.")
    return process


def run_celery(stock: DjangoCommands, arguments: str, *, exit_code: int = 0) -> str:
    process = stock.start(f"celery -A dmsweb {arguments}")
    assert process.wait(240) == exit_code, stock.output(process)
    return stock.output(process)


def fetch_page(stock: DjangoCommands, path: str) -> httpx.Response:
    return httpx.get(f"http://127.0.0.1:{stock.settings['DMS_PORT']}{path}", trust_env=False, timeout=60)


def connect_to_broker(home: Path) -> redis.Redis:
    password = file.read_text().strip() if (file := home / "secrets" / "broker").exists() else None
    return redis.Redis(unix_socket_path=str(Home(home).get_socket_path("redis.sock")), password=password)


def find_redis_pid(home: Path) -> int | None:
    with suppress(redis.ConnectionError), connect_to_broker(home) as client:
        return int(client.info()["process_id"])
    return None


def find_beat_pid(home: Path) -> int:
    with connect_to_broker(home) as client:
        return int((client.get(KEY) or b"process 0").split()[1])


def test_readme_contains_the_tested_commands():
    lines = ("python manage.py migrate && python manage.py createsuperuser", WEB, WORKER)
    assert [line for line in lines if line not in (ROOT / "README.md").read_text()] == []


def test_processes_name_the_command_to_run_before_migrate(stock, web):
    (line,) = run_celery(stock, "worker", exit_code=1).splitlines()
    assert "manage.py migrate" in line
    for path in ("/login/", "/api/v1/nodes/", "/readyz"):
        response = fetch_page(stock, path)
        assert response.status_code == 503 and "manage.py migrate" in response.text
    assert fetch_page(stock, "/livez").status_code == 200


def test_migrate_and_createsuperuser_complete_the_site(stock, web):
    assert "manage.py createsuperuser" in stock.manage("migrate")
    assert stock.superuser("kim") == "Superuser created successfully.\n"
    wait_for(lambda: fetch_page(stock, "/readyz").status_code == 200, what="the complete site")
    assert list(stock.site.document["missing"]) == ["worker", "beat"]
    assert [(user["name"], user["admin"]) for user in stock.site.read("/people/")["items"]] == [("kim", True)]
    files = set(re.findall(r'(?:href|src)="(/static/[^"#]+)', fetch_page(stock, "/login/").text))
    assert {fetch_page(stock, file).status_code for file in files} == {200}


def test_purge_empties_all_queues_of_the_site(stock, web):
    with connect_to_broker(stock.home) as client:
        for queue in SITE_QUEUES:
            client.lpush(queue, "{}")
        run_celery(stock, "purge -f")
        assert client.exists(*SITE_QUEUES) == 0


def test_worker_runs_every_periodic_task_at_its_start_and_then_a_job(stock, worker):
    site = stock.site
    assert site.document["did"]
    query = "SELECT name FROM node_periodictask WHERE last_run_at IS NOT NULL AND error = ''"
    wait_for(lambda: set(operations.query_column(site, query)) == set(BEAT_SCHEDULE), what="a run of each")
    operations.onboard_when_free(site)
    job = operations.deploy(site, TASK)
    operations.wait_for_status(site, job, "Completed")
    assert site.cli("logs", job).stdout == "hello\n"
    assert "dms_tasks_total{" in site.ask("/dms/node/metrics/get")["Text"]
    assert "already running" in site.up().stdout


def test_flower_shows_the_tasks_of_a_deployment(stock, worker):
    port = find_free_port()
    stock.settings["FLOWER_UNAUTHENTICATED_API"] = "true"
    flower = stock.start(f"celery -A dmsweb flower --address=127.0.0.1 --port={port}")

    def list_succeeded_tasks() -> set[str]:
        with suppress(httpx.TransportError):
            tasks = httpx.get(f"http://127.0.0.1:{port}/api/tasks?state=SUCCESS", trust_env=False).json()
            return {task["name"] for task in tasks.values()}
        return set()

    wait_for(list_succeeded_tasks, timeout_s=operations.PATIENCE_S, what="Flower's first task")
    operations.wait_for_status(stock.site, operations.deploy(stock.site, TASK), "Completed")
    wait_for(
        lambda: "workers.tasks.orchestrate.advance" in list_succeeded_tasks(), what="the deployment's task"
    )
    flower.terminate()


def test_celery_inspect_reveals_no_password(stock, worker):
    password = (stock.home / "secrets" / "broker").read_text().strip()
    for command, expected in (("conf", "worker_pool"), ("report", "kombu")):
        output = run_celery(
            stock, f"inspect {command} --timeout 30 --destination celery@{os.uname().nodename}"
        )
        assert expected in output and password not in output and "DATABASES" not in output


def test_worker_stops_in_the_middle_of_a_pull_and_the_standby_takes_over(stock, worker, docker_client):
    site = stock.site
    service = operations.deploy(site, operations.make_ensemble("trap exit TERM; sleep 600 & wait"))
    (before,) = operations.wait_for_status(site, service, "Running")["Allocations"]
    standby, beat = (
        stock.start("celery -A dmsweb worker -n second@%h"),
        stock.start("celery -A dmsweb beat -l info"),
    )
    stock.says(standby, " ready.")
    stock.says(beat, "stands by")
    with run_hanging_registry(docker_client) as registry:
        pulling = operations.deploy(site, operations.make_ensemble("true", kind="task", image=registry.image))
        assert registry.hangs.wait(operations.PATIENCE_S)
        worker.terminate()
        assert worker.wait(STOP_LIMIT_S) == 0
        assert "the worker ends now" not in stock.output(worker) and "Traceback" not in stock.output(worker)
        registry.answers.set()
        (allocation,) = operations.wait_for_status(site, pulling, "Completed")["Allocations"]
    assert (allocation["attempt"], site.holder("node")) == (1, standby.pid)
    wait_for(lambda: find_beat_pid(stock.home) == beat.pid, what="the second beat's lease")
    after = operations.get_only_allocation(site, service)
    assert (after["status"], after["execution_id"]) == ("running", before["execution_id"])
    operations.shut_down(site, service)


def test_site_works_after_its_redis_was_killed(stock, worker):
    before = find_redis_pid(stock.home)
    os.kill(before, signal.SIGKILL)
    wait_for(lambda: find_redis_pid(stock.home) not in (None, before), what="another Redis")
    operations.wait_for_status(stock.site, operations.deploy(stock.site, TASK), "Completed")
    operations.remove_all_work(stock.site)


def test_down_ends_all_processes_and_their_redis(stock, web, worker):
    assert interrupt(web) == 0
    assert "without a supervisor" in stock.site.up(check=False).stderr
    assert json.loads(stock.site.cli("down", "--json").stdout) == {"stopped": True}
    for process in stock.started:
        process.wait(60)
    wait_for(lambda: not find_redis_pid(stock.home), what="the end of Redis")


def test_redis_runs_until_the_last_process_exits_and_survives_its_keeper_process(tmp_path):
    (home := Home(tmp_path)).create()
    records = [members.register_process(home, "worker", "") for _ in range(3)]
    try:
        for record in records:
            keeper.ensure_broker(home, record)
        before = find_redis_pid(tmp_path)
        with pytest.raises(StartupError, match="already running, without a supervisor"):
            keeper.acquire_broker_lock(home)
        records[0].unlink()
        assert before
        psutil.Process(before).parent().kill()
        wait_for(lambda: find_redis_pid(tmp_path) not in (None, before), what="another keeper's Redis")
    finally:
        for record in records:
            record.unlink(missing_ok=True)
    with keeper.acquire_broker_lock(home):
        assert not is_broker_responding(home)
