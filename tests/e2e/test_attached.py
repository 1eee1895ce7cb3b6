"""Clients stay attached to a real job over a failing connection and a restart of the site."""

import os
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path

import pytest

from dmsweb.client import Client
from tests.support.flaky_link import run_flaky_link
from tests.support.live.exec_command import is_process_running, start_exec_on_terminal
from tests.support.live.operations import IMAGE
from tests.support.require import ROOT, require
from tests.support.services import wait_for
from tests.support.site import Site

# Counts until /tmp/go exists, and leaves its last number as the result.
COUNTER = "n=0; until [ -e /tmp/go ]; do n=$((n + 1)); echo $n; sleep 0.05; done; echo $n > /tmp/last"


@contextmanager
def start_command(site: Site, url: str, *words: str) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(
        [str(ROOT / "dms"), *words],
        env=os.environ | {"DMS_HOME": str(site.home), "DMS_URL": url, "DMS_TOKEN": site.token},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def read_numbers(process: subprocess.Popen[str], count: int | None = None) -> list[int]:
    assert process.stdout is not None
    return [int(line) for line in islice(process.stdout, count)]


def check_run_over_flaky_link(site: Site, folder: Path) -> None:
    """Break the connection of `run` and restart its job. Both attempts' numbers and the result have to arrive."""
    words = ("run", "--name", "flaky", "--results", f"/tmp/last:{folder}/last", IMAGE, "sh", "-c", COUNTER)
    with run_flaky_link(site.url) as link, start_command(site, link.url, *words) as run:
        numbers = read_numbers(run, 5)
        link.cut()
        numbers += read_numbers(run, 40)
        link.is_down = True
        link.cut()
        with Client(site.url, site.token) as client:
            client.invoke("/dms/node/allocation/restart", {"ID": "flaky"})
            job = client.get("flaky")
            wait_for(
                lambda: site.read("/allocations/", deployment=job.id)["items"][0]["attempt"] == 2,
                what="attempt 2",
            )
        link.is_down = False
        while numbers.count(1) < 2:
            numbers += read_numbers(run, 1) or pytest.fail("the output has ended")
        site.cli(
            "--url", site.url, "--token", site.token, "exec", "flaky", "--", "touch", "/tmp/go", check=False
        )
        numbers += read_numbers(run)
        assert run.wait(60) == 0
    last_of_first = len(site.ask("/dms/node/deployment/logs", EnsembleID=job.id, Attempt=1)["Stdout"].split())
    assert numbers == [*range(1, last_of_first + 1), *range(1, int((folder / "last").read_text()) + 1)]


@pytest.mark.ci
def test_run_prints_every_line_once_over_a_flaky_link(site: Site, tmp_path: Path) -> None:
    require("docker")
    check_run_over_flaky_link(site, tmp_path)


def test_restart_of_the_site_ends_terminals_but_no_followed_log_or_wait(site: Site) -> None:
    key = site.cli("run", "-d", IMAGE, "sh", "-c", COUNTER).stdout.strip()
    port = str(site.document["port"])
    with (
        Client(site.url, site.token) as client,
        ThreadPoolExecutor(2) as threads,
        start_command(site, "", "logs", "-f", key) as follower,
    ):
        numbers = read_numbers(follower, 1)
        job = client.get(key)
        waited = threads.submit(job.wait, 180)
        lines = threads.submit(list, job.logs(follow=True))
        with closing(start_exec_on_terminal(site, key, "--", "sh", "-c", "echo on; sleep 7004; :")) as shell:
            shell.until("on")
            try:
                site.cli("down")
                assert "waiting for your site" in follower.stderr.readline()
                assert (shell.ended(), shell.raw()) == (125, False)
                assert not is_process_running("in-docker", key, "sleep 7004")
            finally:
                site.up("--port", port)
        assert not waited.done() and not lines.done()
        # The container may end before `exec` has its exit code.
        site.cli("exec", key, "--", "touch", "/tmp/go", check=False)
        numbers += read_numbers(follower)
        assert (follower.wait(60), waited.result().state) == (0, "Finished")
    log = site.cli("logs", key).stdout.split()
    assert lines.result() == log
    assert numbers == [int(line) for line in log]
