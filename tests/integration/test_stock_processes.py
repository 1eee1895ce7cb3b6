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
import pytest
import redis

from dmsweb.home import Home
from tests.support.live import operations
from tests.support.plain_django_site import DjangoCommands, interrupt, stop_afterwards
from tests.support.require import ROOT, require
from tests.support.services import find_free_port, wait_for
from workers.runtime.schedule import BEAT_SCHEDULE

pytestmark = pytest.mark.timeout(600)
WEB, WORKER = "python manage.py runserver", "celery -A dmsweb worker --beat"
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


def fetch_page(stock: DjangoCommands, path: str) -> httpx.Response:
    return httpx.get(f"http://127.0.0.1:{stock.settings['DMS_PORT']}{path}", trust_env=False, timeout=60)


def connect_to_broker(home: Path) -> redis.Redis:
    password = file.read_text().strip() if (file := home / "secrets" / "broker").exists() else None
    return redis.Redis(unix_socket_path=str(Home(home).get_socket_path("redis.sock")), password=password)


def find_redis_pid(home: Path) -> int | None:
    with suppress(redis.ConnectionError), connect_to_broker(home) as client:
        return int(client.info()["process_id"])
    return None


def test_readme_contains_the_tested_commands():
    lines = ("python manage.py migrate && python manage.py createsuperuser", WEB, WORKER)
    assert [line for line in lines if line not in (ROOT / "README.md").read_text()] == []


def test_web_process_names_the_command_to_run_before_migrate(stock, web):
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


@pytest.mark.parametrize(("command", "expected"), [("conf", "worker_pool"), ("report", "kombu")])
def test_celery_inspect_reveals_no_password(stock, worker, command, expected):
    password = (stock.home / "secrets" / "broker").read_text().strip()
    process = stock.start(
        f"celery -A dmsweb inspect {command} --timeout 30 --destination celery@{os.uname().nodename}"
    )
    assert process.wait(240) == 0, stock.output(process)
    output = stock.output(process)
    assert expected in output and password not in output and "DATABASES" not in output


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
