"""The stock worker in the middle of long work: it stops within seconds, and hanging pulls delay nothing else."""

import copy
import json
import secrets
import signal
import sqlite3
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import psutil
import pytest
from docker import DockerClient
from docker.errors import APIError

from tests.integration.docker_registry import run_relay
from tests.support.hanging_registry import HangingRegistry, run_hanging_registry
from tests.support.live import operations
from tests.support.migrated_databases import copy_into_home
from tests.support.plain_django_site import DjangoCommands, stop_afterwards
from tests.support.rotation import rotate
from tests.support.services import wait_for
from workers.images.access import OWNER
from workers.images.building.steps import compute_owner_label

pytestmark = pytest.mark.timeout(900)
ENGINE = Path("/var/run/docker.sock")
PROMISED_S = 10
WAIT_S = 120
BACKSTOP = "the worker ends now"
UNTIL_TOLD = "until test -e /tmp/go; do sleep 0.2; done"
HOSTS = "SELECT 1 FROM node_networkhost WHERE holder != ''"
RESULT_BYTES = 64 << 20
STARTS_AT_ONCE = 16
Worker = subprocess.Popen[bytes]


@pytest.fixture(scope="module")
def stock(tmp_path_factory: pytest.TempPathFactory, docker_client: DockerClient) -> Iterator[DjangoCommands]:
    """An onboarded site without a worker."""
    settings = {"DMS_ONBOARD_MIN_PERCENT": "1", "DMS_PERIODIC_NOTED_S": "1"}
    settings["DMS_STARTS_AT_ONCE"] = str(STARTS_AT_ONCE)
    with stop_afterwards(DjangoCommands(tmp_path_factory.mktemp("busy") / "home", settings)) as made:
        copy_into_home(made.home)
        made.manage("migrate")
        made.superuser()
        made.says(made.start("uvicorn dmsweb.asgi:application --port 0"), "Uvicorn running")
        operations.onboard_when_free(made.site)
        yield made
        for (did,) in sql(made, "SELECT did FROM capabilities_identity"):
            for image in docker_client.images.list(filters={"label": f"{OWNER}={compute_owner_label(did)}"}):
                with suppress(APIError):
                    image.remove(force=True)


@pytest.fixture(autouse=True)
def clean(stock: DjangoCommands) -> Iterator[None]:
    yield
    operations.remove_all_work(stock.site)
    for worker in stock.started[1:]:
        worker.terminate()
        worker.wait(WAIT_S)


@pytest.fixture
def registry(docker_client: DockerClient) -> Iterator[HangingRegistry]:
    with run_hanging_registry(docker_client) as made:
        yield made


def start(stock: DjangoCommands, options: str = "", *, engine: str = "") -> Worker:
    """Start a worker with beat. One that reaches the engine through a relay also hosts libp2p."""
    through = (
        f"env DOCKER_HOST=tcp://{engine} DMS_P2P=on DMS_P2P_LISTEN=/ip4/127.0.0.1/tcp/0 " if engine else ""
    )
    worker = stock.start(f"{through}celery -A dmsweb worker --beat -l info {options}")
    stock.says(worker, " ready.")
    wait_for(
        lambda: sql(stock, "SELECT 1 FROM node_node WHERE executors LIKE '%docker%'"), what="the executors"
    )
    return worker


def stop(worker: Worker, number: signal.Signals = signal.SIGTERM) -> None:
    """Send the signal, and expect the worker and its beat to be gone in the promised time."""
    beat = [one for one in psutil.Process(worker.pid).children() if "celery" in " ".join(one.cmdline())]
    until = time.monotonic() + PROMISED_S
    worker.send_signal(number)
    worker.wait(PROMISED_S)

    def gone(process: psutil.Process) -> bool:
        with suppress(psutil.NoSuchProcess):
            return process.status() == psutil.STATUS_ZOMBIE
        return True

    assert beat
    wait_for(lambda: all(map(gone, beat)), timeout_s=until - time.monotonic(), what="the end of beat")


def sql(stock: DjangoCommands, query: str, *values: str) -> list[Any]:
    with closing(sqlite3.connect(f"file:{stock.home}/db/dms.sqlite3?mode=ro", uri=True)) as database:
        return database.execute(query, values).fetchall()


def rows(stock: DjangoCommands, deployment: str, columns: str) -> list[Any]:
    return sql(stock, f"SELECT {columns} FROM deployments_allocation WHERE deployment_id = ?", deployment)  # noqa: S608


def shows(stock: DjangoCommands, deployment: str, progress: str) -> None:
    def look() -> bool:
        return any(progress in text for (text,) in rows(stock, deployment, "progress"))

    wait_for(look, timeout_s=WAIT_S, every_s=0.2, what=progress)


def copying(stock: DjangoCommands) -> str:
    """Deploy a task, and wait until its results are being copied."""
    command = f"head -c {RESULT_BYTES} /dev/urandom > /tmp/out"
    key = operations.deploy(
        stock.site, operations.make_ensemble(command, kind="task", disk="256MiB", results=["/tmp/out"])
    )
    shows(stock, key, "storing its results")
    return key


def list_result_sizes(stock: DjangoCommands) -> list[int]:
    """Return the size of each stored version of results."""
    return [size for (size,) in sql(stock, "select size_bytes from deployments_resultsversion")]


def wait_until_copy_hangs(stock):
    """Wait until the results stop growing. A worker that still reads buffered data notices a stop by itself."""
    sizes = [None]

    def has_stopped_growing():
        sizes.append(len(list(stock.home.glob("work/volumes/*/.files/parts/*/*"))))
        return sizes[-2] == sizes[-1] > 0

    wait_for(has_stopped_growing, timeout_s=WAIT_S, every_s=1, what="the copy to hang")


def completed_with_results(stock: DjangoCommands, deployment: str) -> None:
    operations.wait_for_status(stock.site, deployment, "Completed")
    assert list_result_sizes(stock) == [RESULT_BYTES]
    assert rows(stock, deployment, "status, attempt") == [("completed", 1)]


def test_at_sigterm_all_long_work_stays_due_and_the_next_worker_completes_it(
    stock: DjangoCommands, registry: HangingRegistry, docker_client: DockerClient, tmp_path: Path
) -> None:
    site, mark = stock.site, secrets.token_hex(8)
    (tmp_path / "Dockerfile").write_text(f"FROM {operations.IMAGE}\nRUN {UNTIL_TOLD} # {mark}\n")
    built = operations.make_ensemble("true", kind="task", image="mine:1")
    built["allocations"]["one"]["execution"]["build"] = "."
    (tmp_path / "built.yaml").write_text(json.dumps(built))
    slow = operations.make_ensemble(f"trap 'echo asked' TERM; {UNTIL_TOLD}")
    slow["allocations"]["one"]["execution"]["stop_grace_period"] = "10m"

    def builders() -> list[Any]:
        running = docker_client.api.containers()
        return [docker_client.containers.get(one["Id"]) for one in running if mark in one["Command"]]

    with run_relay(ENGINE, bytes_per_s=1 << 19) as narrow:
        first = start(stock, engine=narrow.host)
        stopping = operations.deploy(site, slow)
        operations.wait_for_status(site, stopping, "Running")
        (service,) = map(docker_client.containers.get, operations.list_containers(stopping))
        operations.call(site, "shutdown", ID=stopping)
        pulling = operations.deploy(site, operations.make_ensemble("true", kind="task", image=registry.image))
        building = site.json("deploy", "-f", str(tmp_path / "built.yaml"))["id"]
        assert registry.hangs.wait(WAIT_S)
        wait_for(
            lambda: b"asked" in service.logs() and builders(), timeout_s=WAIT_S, what="the stop and the build"
        )
        storing = copying(stock)
        wait_for(lambda: sql(stock, HOSTS), timeout_s=WAIT_S, what="the libp2p host")
        stop(first)
    assert not sql(stock, HOSTS)
    assert first.returncode == 0 and BACKSTOP not in stock.output(first)
    assert "Traceback" not in stock.output(first)
    for key, status in {
        pulling: "pending",
        building: "pending",
        storing: "running",
        stopping: "running",
    }.items():
        assert rows(stock, key, "status, attempt, reason") == [(status, 1, "")]
    assert not list_result_sizes(stock) and not builders()
    service.reload()
    assert service.status == "running"

    registry.answers.set()
    start(stock)
    for container in (service, *wait_for(builders, timeout_s=WAIT_S, what="the build again")):
        container.exec_run(["touch", "/tmp/go"])
    completed_with_results(stock, storing)
    for key, status in {pulling: "completed", building: "completed", stopping: "terminated"}.items():
        operations.wait_for_status(site, key, "Completed")
        assert rows(stock, key, "status, attempt, exit_code") == [(status, 1, 0)]


def test_worker_exits_despite_a_hanging_copy_and_the_standby_takes_over(stock: DjangoCommands) -> None:
    with run_relay(ENGINE, most_bytes=RESULT_BYTES // 2) as stalling:
        first = start(stock, engine=stalling.host)
        start(stock, "-n second@%h")
        storing = copying(stock)
        assert stalling.stalled.wait(WAIT_S)
        wait_until_copy_hangs(stock)
        stop(first)
    assert BACKSTOP in stock.output(first)
    completed_with_results(stock, storing)


@pytest.mark.parametrize("how", rotate(["SIGINT", "SIGQUIT", "control"], 1, others=pytest.mark.soak))
def test_other_worker_stop_signals_also_interrupt_a_pull(
    stock: DjangoCommands, registry: HangingRegistry, how: str
) -> None:
    first = start(stock)
    pulling = operations.deploy(
        stock.site, operations.make_ensemble("true", kind="task", image=registry.image)
    )
    assert registry.hangs.wait(WAIT_S)
    if how == "control":
        stock.start("celery -A dmsweb control shutdown")
        first.wait(WAIT_S)
    else:
        stop(first, signal.Signals[how])
    assert BACKSTOP not in stock.output(first) and "Traceback" not in stock.output(first)
    assert rows(stock, pulling, "status, attempt") == [("pending", 1)]
    registry.answers.set()
    start(stock)
    operations.wait_for_status(stock.site, pulling, "Completed")


def crowd(image: str, count: int) -> dict[str, Any]:
    one = operations.make_ensemble("true", kind="task", image=image)["allocations"]["one"]
    one["resources"]["cpu"]["cores"], one["resources"]["ram"]["size"] = 0.01, "32MiB"
    many = {f"task{number}": copy.deepcopy(one) for number in range(count)}
    return {"allocations": many, "nodes": {"here": {"allocations": list(many)}}}


def test_hanging_pulls_delay_no_stop_no_sweep_and_no_other_person(
    stock: DjangoCommands, registry: HangingRegistry, tmp_path: Path
) -> None:
    site, other, at_once = stock.site, "kim", STARTS_AT_ONCE // 2
    pulls = STARTS_AT_ONCE + 2
    start(stock, "-c 4")
    service = operations.deploy(site, operations.make_ensemble("sleep 600"))
    operations.wait_for_status(site, service, "Running")
    unwanted = operations.deploy(site, crowd(registry.image, 1))
    assert registry.hangs.wait(WAIT_S)
    waiting = operations.deploy(site, crowd(registry.image, pulls))

    def pulling() -> int:
        return len(sql(stock, "SELECT 1 FROM deployments_allocation WHERE progress LIKE 'image%'"))

    def goes_on(query: str) -> None:
        before = sql(stock, query)
        wait_for(lambda: sql(stock, query) > before, timeout_s=WAIT_S, every_s=0.2, what=query)

    wait_for(lambda: pulling() == at_once, timeout_s=WAIT_S, every_s=0.2, what="a full part of the pool")
    operations.shut_down(site, service)
    site.cli("cancel", unwanted, "--wait")
    assert rows(stock, unwanted, "status") == [("terminated",)]
    wait_for(lambda: pulling() == at_once, timeout_s=WAIT_S, every_s=0.2, what="the next pull in its place")
    goes_on("SELECT last_run_at FROM node_periodictask WHERE name = 'sweep'")

    site.cli("people", "add", other)
    (tmp_path / "small.yaml").write_text(json.dumps(operations.make_ensemble("true", kind="task")))
    login = ("--url", site.url, "--token", site.json("people", "token", other)["token"])
    theirs = site.json("deploy", "-f", str(tmp_path / "small.yaml"), *login)["id"]
    operations.wait_for_status(site, theirs, "Completed")

    assert pulling() == at_once
    registry.answers.set()
    done = [("completed", 1)] * pulls
    wait_for(
        lambda: rows(stock, waiting, "status, attempt") == done, timeout_s=600, every_s=1, what="all tasks"
    )
