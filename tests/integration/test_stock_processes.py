"""Web processes, workers and beat without a supervisor: their Redis, `./dms` beside them, and what they lack."""

import os
import signal
import socket
from collections.abc import Iterator

import httpx
import pytest
import redis

from dmsweb.home import Home
from dmsweb.launch import keeper
from dmsweb.launch.broker import build_embedded_broker_url, is_broker_responding
from dmsweb.launch.processes import members
from dmsweb.launch.report import StartupError
from tests.support.migrated_databases import copy_into_home
from tests.support.plain_django_site import DjangoCommands, interrupt, stop_afterwards
from tests.support.rotation import rotate
from tests.support.services import find_free_port, wait_for
from workers.runtime.queues import SITE_QUEUES

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def stock(tmp_path) -> Iterator[DjangoCommands]:
    with stop_afterwards(DjangoCommands(tmp_path / "home")) as made:
        copy_into_home(made.home)
        yield made


def redis_pid(home: Home) -> int:
    try:
        with redis.Redis.from_url(build_embedded_broker_url(home)) as client:
            return int(client.info()["process_id"])
    except redis.ConnectionError:
        return 0


def get(stock: DjangoCommands, path: str) -> httpx.Response:
    url = wait_for(lambda: stock.site.document["url"], what="the address")
    return httpx.get(f"{url}{path}", trust_env=False, timeout=60)


def test_redis_runs_until_the_last_process_exits_and_survives_its_keeper_process(tmp_path):
    home = Home(tmp_path)
    home.create()
    first, second, third = records = [members.register_process(home, "worker", "") for _ in range(3)]
    try:
        for record in records:
            keeper.ensure_broker(home, record)
        before = redis_pid(home)
        with pytest.raises(StartupError, match="already running, without a supervisor"):
            keeper.acquire_broker_lock(home)
        first.unlink()
        with open(f"/proc/{before}/stat") as stat:  # noqa: PTH123
            os.kill(int(stat.read().rpartition(")")[2].split()[1]), signal.SIGKILL)
        after = wait_for(lambda: (pid := redis_pid(home)) != before and pid, what="another keeper's Redis")
        os.kill(after, signal.SIGKILL)
        wait_for(lambda: redis_pid(home) not in (0, after), what="Redis again")
    finally:
        for record in (first, second, third):
            record.unlink(missing_ok=True)
    with keeper.acquire_broker_lock(home):
        assert not is_broker_responding(home)


def test_plain_uvicorn_reports_missing_processes_and_detects_its_port(stock):
    web = stock.start("uvicorn dmsweb.asgi:application --port 0")
    stock.says(web, "Uvicorn running")
    for path in ("/login/", "/api/v1/nodes/", "/readyz"):
        answer = get(stock, path)
        assert answer.status_code == 503 and "manage.py migrate" in answer.text
    assert get(stock, "/livez").status_code == 200
    stock.manage("migrate")
    wait_for(lambda: get(stock, "/readyz").status_code == 200, what="the complete site")
    assert f"dms_csrf_{stock.site.url.rpartition(':')[2]}" in get(stock, "/login/").cookies
    assert list(stock.site.document["missing"]) == ["worker", "beat"]
    assert stock.site.json("down") == {"stopped": True}
    web.wait(60)
    wait_for(lambda: not is_broker_responding(Home(stock.home)), what="the end of Redis")


def test_processes_that_start_together_share_one_redis_and_dms_works_beside_them(stock, tmp_path):
    assert "manage.py migrate" in refusal_of(stock, "celery -A dmsweb beat")
    stock.manage("migrate")
    stock.superuser("kim")
    home, site, port = Home(stock.home), stock.site, find_free_port()
    lines = (
        f"python manage.py runserver {port} --noreload",
        "celery -A dmsweb worker",
        "celery -A dmsweb beat",
    )
    web, worker, beat = map(stock.start, lines)
    wait_for(lambda: site.document["ready"] and not site.document["missing"], timeout_s=240, what="all three")
    before = redis_pid(home)
    wait_for(
        lambda: "dms_tasks_total{" in site.ask("/dms/node/metrics/get")["Text"], what="the worker's counts"
    )
    assert site.json("people", "login-link")["login_url"].startswith(f"http://127.0.0.1:{port}/")
    assert f":{port}" in site.cli("invite").stdout + site.cli("doctor").stdout
    site.cli("backup", str(tmp_path / "saved"))
    assert site.json("restore", str(tmp_path / "saved"), check=False)["title"] == "site runs"
    assert "already running" in site.up().stdout

    assert interrupt(web) == 0
    assert "without a supervisor" in site.up(check=False).stderr
    beat.kill()
    beat.wait()
    stock.says(stock.start("celery -A dmsweb inspect ping --timeout 10"), "pong")
    assert redis_pid(home) == before
    site.cli("down")
    worker.wait(60)
    wait_for(lambda: not is_broker_responding(home), what="the end of Redis")


def test_standalone_web_process_keeps_redis_running_after_the_supervisor_stops(stock):
    stock.site.up()
    url, home, port = stock.site.url, Home(stock.home), find_free_port()
    before = redis_pid(home)
    stock.says(stock.start(f"python manage.py runserver {port} --noreload"), "startup complete")
    assert (stock.site.url, redis_pid(home)) == (url, before)
    (supervisor,) = [one["pid"] for one in stock.site.processes if one["name"] == "supervisor"]
    os.kill(supervisor, signal.SIGTERM)
    wait_for(lambda: redis_pid(home) not in (0, before), what="the keeper's Redis")
    wait_for(lambda: stock.site.url == f"http://127.0.0.1:{port}", what="the other address")
    assert get(stock, "/readyz").status_code == 200


def test_runserver_reloads_and_uses_the_redis_that_is_named(stock, redis_url):
    stock.settings["REDIS_URL"] = redis_url
    stock.manage("migrate")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert "is in use" in refusal_of(stock, f"python manage.py runserver {taken.getsockname()[1]}")
    # Django watches the module of the settings, so no file of the checkout has to change.
    changing = stock.home.parent / "changing.py"
    changing.write_text("from dmsweb.settings import *\n")
    port = find_free_port()
    web = stock.start(f"python manage.py runserver {port} --settings changing --pythonpath {changing.parent}")
    stock.says(web, "startup complete")
    wait_for(lambda: changing.touch() or "reloading" in stock.output(web), what="the reload", every_s=0.5)
    stock.says(web, "startup complete", times=2)
    assert get(stock, "/readyz").status_code == 200
    assert not is_broker_responding(Home(stock.home))
    assert interrupt(web) == 0
    wait_for(lambda: not stock.site.document["running"], what="the end of the reloader's child")


def test_no_process_starts_with_the_database_of_another_home(tmp_path, postgres_spare_url):
    settings = {"DATABASE_URL": postgres_spare_url}
    DjangoCommands(tmp_path / "real", settings).manage("migrate")
    port = find_free_port()
    with stop_afterwards(DjangoCommands(tmp_path / "other", settings)) as other:
        for line in (
            f"python manage.py runserver {port}",
            f"uvicorn dmsweb.asgi:application --port {port}",
            "celery -A dmsweb worker",
            "celery -A dmsweb beat",
            "python manage.py check",
        ):
            assert "share one home" in refusal_of(other, line), line


def test_down_stops_uvicorn_with_all_its_workers(stock):
    stock.manage("migrate")
    web = stock.start(f"uvicorn dmsweb.asgi:application --port {find_free_port()} --workers 2")
    stock.says(web, "startup complete", times=2)
    assert get(stock, "/readyz").status_code == 200
    stock.site.cli("down")
    assert web.wait(60) == 0


@pytest.mark.parametrize(
    ("line", "ready"),
    rotate(
        [
            ("celery -A dmsweb worker", " ready."),
            ("uvicorn dmsweb.asgi:application --port 0", "Uvicorn running"),
        ],
        1,
        others=pytest.mark.soak,
    ),
)
def test_status_knows_the_identity_of_a_restored_site(stock, tmp_path, line, ready):
    stock.manage("migrate")
    stock.site.cli("backup", str(tmp_path / "backup"))
    with stop_afterwards(DjangoCommands(tmp_path / "restored")) as restored:
        restored.site.cli("restore", str(tmp_path / "backup"))
        restored.says(restored.start(line), ready)
        assert restored.site.document["did"] == stock.site.document["did"] is not None


def test_purge_empties_all_queues_of_the_site(stock, redis_url):
    stock.settings["REDIS_URL"] = redis_url
    with redis.Redis.from_url(redis_url) as client:
        for queue in SITE_QUEUES:
            client.lpush(queue, "{}")
        assert stock.start("celery -A dmsweb purge -f").wait(240) == 0
        assert client.exists(*SITE_QUEUES) == 0


def refusal_of(stock: DjangoCommands, line: str) -> str:
    process = stock.start(line)
    assert process.wait(240) != 0
    assert "Traceback" not in stock.output(process)
    return stock.output(process)


def test_manage_py_test_runs_tests_without_touching_the_home(tmp_path):
    stock = DjangoCommands(tmp_path / "home")
    said = stock.manage(
        "test", "tests.unit.test_layout", "-k", "only_listed_modules", "--failfast", "-v", "2"
    )
    assert (
        "test_only_listed_modules_check_budget_quota_consent_and_allowances PASSED" in said
        and "1 passed" in said
    )
    assert "no tests are called nosuch" in stock.manage("test", "nosuch", code=1)
    assert not stock.home.exists()
