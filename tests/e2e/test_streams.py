"""Logs, usage and terminals of what runs on another site: as if it ran here, whatever is killed meanwhile."""

import hashlib
import os
import re
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.live.exec_command import (
    is_process_running,
    list_audit_entries,
    run_exec,
    run_exec_with_pipes,
    start_exec_on_terminal,
)
from tests.support.live.operations import (
    deploy,
    get_deployment_info,
    get_only_allocation,
    kill_process,
    make_ensemble,
    onboard_when_free,
    shut_down,
    wait_for_replacement,
    wait_for_status,
)
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.site import ROOT, Site, running_site

# So long a site that gives no answer is waited for: for more than commands take on a busy machine.
OPEN_S = 60.0
ENVIRONMENT = {
    "DMS_PEER_PLAIN_HTTP": "1",
    "DMS_ALLOCATION_SAMPLE_S": "2",
    "DMS_STREAM_OPEN_TIMEOUT_S": str(OPEN_S),
}
TICKS = 'i=0; while :; do i=$((i+1)); echo "tick $i"; echo "tock $i" >&2; sleep 0.1; done'


@pytest.fixture(scope="module")
def sites() -> Iterator[tuple[Site, Site]]:
    """One that orchestrates and has nothing to offer, and one that provides."""
    for name in ("docker", "bwrap"):
        require(name)
    with ExitStack() as stack:
        made = [stack.enter_context(running_site(ENVIRONMENT, start=False)) for _ in range(2)]
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda site: site.up(), made))
        asking, providing = made
        onboard_when_free(providing)
        link = asking.json("invite", "--can", "/dms/deployment", "--want", "/dms/deployment")["Link"]
        providing.cli("join", link, "--yes")
        yield asking, providing


@pytest.fixture(scope="module", params=rotate(["process", "docker"], 1, others=pytest.mark.soak))
def ticking(request: pytest.FixtureRequest, sites: tuple[Site, Site]) -> Iterator[str]:
    """A service that writes for ever, on the other site."""
    asking, _ = sites
    deployment = deploy(asking, make_ensemble(TICKS, executor=request.param), Name=f"ticking-{request.param}")
    wait_for_status(asking, deployment, "Running")
    yield deployment
    shut_down(asking, deployment)


def log(site: Site, row: str, **params: Any) -> str:
    headers = {"Authorization": f"Bearer {site.token}"}
    url = f"{site.url}/api/v1/allocations/{row}/logs/"
    answer = httpx.get(url, params=params, headers=headers, trust_env=False, timeout=60)
    assert answer.status_code == 200, answer.text
    return answer.text


def grown(path: Path, size: int) -> bool:
    return path.stat().st_size > size


def numbers(text: str, word: str = "tick") -> list[int]:
    return [int(found) for found in re.findall(rf"{word} (\d+)", text)]


def test_followed_log_survives_a_kill_of_the_providers_web_process(
    sites: tuple[Site, Site], ticking: str, tmp_path: Path
) -> None:
    asking, providing = sites
    path = tmp_path / "followed"
    with path.open("wb") as out:
        follower = subprocess.Popen(
            [str(ROOT / "dms"), "logs", ticking, "--follow", "--timestamps"],
            env={**os.environ, **asking.environment, "DMS_HOME": str(asking.home)},
            stdout=out,
            stderr=subprocess.STDOUT,
        )
        try:
            wait_for(lambda: numbers(path.read_text())[-1:] > [20], what="lines of the other site")
            lags = []
            for _ in range(20):
                seen = path.stat().st_size
                wait_for(partial(grown, path, seen), what="more lines")
                written = re.findall(r"^(20\S+Z) tick \d+$", path.read_text(), re.M)[-1]
                lags.append((datetime.now(UTC) - datetime.fromisoformat(written)).total_seconds())
            assert sorted(lags)[len(lags) // 2] < 1.0, lags
            pid = kill_process(providing, "web")
            last = numbers(path.read_text())[-1]
            wait_for_replacement(providing, "web", pid)
            wait_for(
                lambda: numbers(path.read_text())[-1] > last + 50, timeout_s=60, what="more after the kill"
            )
        finally:
            follower.terminate()
            follower.wait()
    text = path.read_text()
    for word in ("tick", "tock"):
        found = numbers(text, word)
        assert all(after == before + 1 for before, after in pairwise(found)), (word, text[-3000:])
    assert "which does not answer" in text


def test_all_log_options_work_for_remote_work(sites: tuple[Site, Site], ticking: str) -> None:
    asking, providing = sites
    row = get_only_allocation(asking, ticking)["id"]
    wait_for(lambda: numbers(log(asking, row))[-1:] > [20], what="some lines")
    # What is written while it is read comes along.
    assert 10 <= len(log(asking, row, tail=10).splitlines()) < 20 < len(log(asking, row).splitlines())
    assert "tock" not in log(asking, row, stream="stdout", tail=10)
    found = log(asking, row, search="tick 7", context=1, timestamps=1)
    assert re.search(r"^20\S+Z tick 7$", found, re.M), found
    whole, there = log(asking, row), log(providing, row)
    assert there.startswith(whole[: len(whole) // 2])
    first = log(asking, row, timestamps=1).splitlines()[0].split()[0]
    assert numbers(log(asking, row, until=first)) in ([1], [])
    asked = datetime.now(UTC)
    recent = re.findall(r"^(20\S+Z) ", log(asking, row, since="0s", timestamps=1), re.M)
    assert all(datetime.fromisoformat(at) >= asked for at in recent)


def test_remote_exec_supports_pipes_exit_codes_and_terminals(sites: tuple[Site, Site], ticking: str) -> None:
    asking, providing = sites
    blob = os.urandom(2 << 20)
    done = run_exec_with_pipes(asking, ticking, "--", "sh", "-c", "cat; echo err >&2; exit 7", data=blob)
    assert (done.returncode, done.stderr) == (7, b"err\n")
    assert hashlib.sha256(done.stdout).digest() == hashlib.sha256(blob).digest()
    assert run_exec(asking, ticking, "--", "no-such-program").returncode == 127
    shell = start_exec_on_terminal(asking, ticking, "--", "sh", rows=30, columns=90)
    shell.type("stty size\r")
    shell.until("30 90")
    shell.resize(40, 100)
    shell.type("until stty size | grep '40 100'; do sleep 0.1; done; echo resi''zed\r")
    shell.until("resized")
    shell.type("sleep 777\r")
    kind = get_deployment_info(asking, ticking)["Allocations"][0]["executor"]
    wait_for(lambda: is_process_running(f"in-{kind}", ticking, "sleep 777"), what="the sleeper")
    shell.type("\x03")
    shell.type("exit 5\r")
    assert shell.ended() == 5
    for site in sites:
        codes = [entry["request"].get("ExitCode") for entry in list_audit_entries(site, "allowed")]
        assert {7, 127, 5} <= set(codes), codes


def test_files_are_copied_to_and_from_remote_work(
    sites: tuple[Site, Site], ticking: str, tmp_path: Path
) -> None:
    asking, _ = sites
    (tmp_path / "there" / "empty").mkdir(parents=True)
    (tmp_path / "there" / "large").write_bytes(os.urandom(3_000_001))
    asking.cli("cp", str(tmp_path / "there"), f"{ticking}:/tmp/copy")
    asking.cli("cp", f"{ticking}:/tmp/copy", str(tmp_path / "back"))
    assert subprocess.run(["diff", "-r", tmp_path / "there", tmp_path / "back"]).returncode == 0
    refused = asking.cli("cp", f"{ticking}:/tmp/nothing", str(tmp_path), check=False)
    assert (refused.returncode, "/tmp/nothing does not exist" in refused.stderr) == (1, True)


def test_remote_work_reports_usage_restarts_and_stops(sites: tuple[Site, Site], ticking: str) -> None:
    asking, _ = sites

    def used() -> dict[str, Any] | None:
        (now,) = asking.json("stats", ticking)["Allocations"]
        return now if now["cpu_percent"] is not None and now["ram_used_bytes"] else None

    wait_for(used, what="usage of the other site")
    asking.cli("restart", ticking)
    wait_for(lambda: get_only_allocation(asking, ticking)["attempt"] == 2, what="another attempt")
    wait_for(lambda: get_only_allocation(asking, ticking)["status"] == "running", what="that it runs again")
    row = get_only_allocation(asking, ticking)["id"]
    assert numbers(log(asking, row, attempt="previous"))[0] == 1


def test_the_log_of_a_task_stays_when_its_provider_is_gone(sites: tuple[Site, Site]) -> None:
    asking, providing = sites
    task = deploy(asking, make_ensemble("echo out; echo err >&2; exit 0", kind="task", executor="process"))
    wait_for_status(asking, task, "Completed")
    row = get_only_allocation(asking, task)
    assert row["exit_code"] == 0
    kept = asking.home / "work" / "deployments" / task
    wait_for(lambda: list(kept.glob("*/attempt-1/.whole")), what="the kept log")
    gone = deploy(asking, make_ensemble("sleep 300", executor="process"))
    wait_for_status(asking, gone, "Running")
    providing.cli("down")
    try:
        assert log(asking, row["id"]) == "out\nerr\n"
        begun = time.monotonic()
        done = asking.cli("logs", gone, check=False)
        assert "no connection" in done.stderr + done.stdout
        assert done.returncode == 1
        assert run_exec(asking, gone, "--", "true").returncode == 125
        asking.cli("restart", gone)  # a wish, which waits for the provider
        assert time.monotonic() - begun < OPEN_S
    finally:
        providing.up()
    wait_for(lambda: get_only_allocation(asking, gone)["attempt"] == 2, what="the restart", timeout_s=OPEN_S)
    shut_down(asking, gone)
