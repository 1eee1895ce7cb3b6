"""Beat on a running site: inside the supervisor's worker, and as the stock command beside it."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from redis import Redis

from dmsweb.home import Home
from dmsweb.launch.broker import build_embedded_broker_url
from node.periodic.lease import KEY
from tests.support.live.operations import get_process, query_column, wait_for_replacement
from tests.support.services import run_postgres, wait_for
from tests.support.site import ROOT, Site, running_site
from workers.runtime.schedule import BEAT_SCHEDULE

BEAT = [sys.executable, "-m", "celery", "-A", "dmsweb", "beat"]


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with running_site({"DMS_P2P": "off", "DMS_PERIODIC_NOTED_S": "0", "DMS_SWEEP_REST_FACTOR": "2"}) as made:
        yield made


def environment_of(site: Site) -> dict[str, str]:
    return os.environ | dict(site.environment) | {"DMS_HOME": str(site.home), "PYTHONPATH": str(ROOT)}


def sender(site: Site) -> int:
    """Return the pid of the beat that has the lease, or 0."""
    with Redis.from_url(build_embedded_broker_url(Home(site.home))) as client:
        return int((client.get(KEY) or b"process 0").split()[1])


def sweeps_go_on(site: Site) -> None:
    """Wait for two more runs: a worker that starts sends itself one."""
    query = "SELECT last_run_at FROM node_periodictask WHERE name = 'sites'"
    seen: set[str] = set()
    wait_for(lambda: seen.update(query_column(site, query)) or len(seen) > 2, timeout_s=60, what="sweeps")


def test_a_worker_that_starts_runs_every_periodic_task_at_once(site: Site) -> None:
    query = "SELECT name FROM node_periodictask WHERE last_run_at IS NOT NULL AND error = ''"
    wait_for(
        lambda: set(query_column(site, query)) == set(BEAT_SCHEDULE),
        what="a run of each, also the hourly ones",
    )


def test_beat_of_postgresql_site_is_a_process_that_the_supervisor_replaces() -> None:
    with run_postgres() as url, running_site({"DMS_P2P": "off", "DATABASE_URL": url}) as site:
        first, worker = wait_for(lambda: sender(site)), get_process(site, "worker")["pid"]
        assert psutil.Process(first).ppid() == worker
        os.kill(first, signal.SIGKILL)
        wait_for_replacement(site, "worker", worker)
        assert "beat has ended" in site.log("worker")
        wait_for(lambda: sender(site) not in (0, first), timeout_s=90, what="the next beat")


def test_stock_celery_beat_waits_takes_over_and_leaves_no_file(site: Site, tmp_path: Path) -> None:
    inside = psutil.Process(wait_for(lambda: sender(site)))
    assert inside.pid == get_process(site, "worker")["pid"]
    folder, log = tmp_path / "folder", tmp_path / "log"
    folder.mkdir()
    log.touch()
    command = [*BEAT, "-l", "info", "-f", str(log)]
    with subprocess.Popen(command, cwd=folder, env=environment_of(site)) as second:
        try:
            wait_for(lambda: "stands by" in log.read_text(), timeout_s=90, what="the second beat")
            inside.suspend()
            wait_for(lambda: sender(site) == second.pid, what="its take-over")
            inside.resume()  # it is the worker, too
            sweeps_go_on(site)
        finally:
            inside.resume()
            second.terminate()
        assert second.wait(30) == 0
    assert sender(site) != second.pid
    assert "Sending due task sites@network" in log.read_text()
    assert list(folder.iterdir()) == []
    wait_for(lambda: sender(site) == inside.pid, what="the first beat")


def test_beat_refuses_a_custom_scheduler_option(site: Site, tmp_path: Path) -> None:
    command = [*BEAT, "--scheduler", "celery.beat:Scheduler"]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment_of(site), capture_output=True, text=True, timeout=90
    )
    assert done.returncode == 1
    assert "leave out --scheduler" in done.stderr
