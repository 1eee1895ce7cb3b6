"""Logs, terminals, files, ports and usage of what runs on another site are as if it ran here."""

import hashlib
import os
import re
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import log_in, open_window
from tests.support.envelopes import make_rest_client
from tests.support.live.exec_command import (
    EXEC,
    is_process_running,
    run_exec,
    run_exec_with_pipes,
    start_exec_on_terminal,
)
from tests.support.live.forwarding import exchange_data, forward_port
from tests.support.live.operations import (
    deploy,
    get_only_allocation,
    kill_process,
    make_ensemble,
    shut_down,
    wait_for_replacement,
    wait_for_status,
)
from tests.support.services import wait_for
from tests.support.site import ROOT, Site

pytestmark = pytest.mark.xdist_group("lending")
TICKS = """
trap exit TERM; nc -ll -p 7000 -e cat &
i=0; while :; do i=$((i+1)); echo "tick $i"; echo "tock $i" >&2; sleep 0.1; done
"""


@pytest.fixture(scope="module")
def ticking(sites: tuple[Site, Site]) -> Iterator[str]:
    """A service on the lender that writes for ever, and echoes on port 7000."""
    site, _ = sites
    deployment = deploy(site, make_ensemble(TICKS), Name="ticking")
    wait_for_status(site, deployment, "Running")
    yield deployment
    shut_down(site, deployment)


def read_log(site: Site, row: str, **params: Any) -> str:
    with make_rest_client(site, site.token) as http:
        response = http.get(f"/allocations/{row}/logs/", params=params)
    assert response.status_code == 200, response.text
    return response.text


def list_audit_entries(site: Site, behavior: str) -> list[dict[str, Any]]:
    entries = site.read("/audit/", outcome="allowed", limit=200)["items"]
    return [entry for entry in entries if entry["path"] == behavior]


def find_numbers(text: str, word: str = "tick") -> list[int]:
    return [int(found) for found in re.findall(rf"{word} (\d+)", text)]


def test_followed_log_survives_a_kill_of_the_providers_web_process(
    sites: tuple[Site, Site], ticking: str, tmp_path: Path
) -> None:
    site, lender = sites
    path = tmp_path / "followed"
    with path.open("wb") as out:
        follower = subprocess.Popen(
            [str(ROOT / "dms"), "logs", ticking, "--follow", "--timestamps"],
            env={**os.environ, **site.environment, "DMS_HOME": str(site.home)},
            stdout=out,
            stderr=subprocess.STDOUT,
        )
        try:
            wait_for(lambda: find_numbers(path.read_text())[-1:] > [20], what="lines of the other site")
            pid = kill_process(lender, "web")
            last = find_numbers(path.read_text())[-1]
            wait_for_replacement(lender, "web", pid)
            wait_for(
                lambda: find_numbers(path.read_text())[-1] > last + 20,
                timeout_s=60,
                what="more after the kill",
            )
        finally:
            follower.terminate()
            follower.wait()
    text = path.read_text()
    for word in ("tick", "tock"):
        found = find_numbers(text, word)
        assert all(after == before + 1 for before, after in pairwise(found)), (word, text[-3000:])
    assert "which does not answer" in text


def test_all_log_options_work_for_remote_work(sites: tuple[Site, Site], ticking: str) -> None:
    site, _ = sites
    row = get_only_allocation(site, ticking)["id"]
    wait_for(lambda: find_numbers(read_log(site, row))[-1:] > [20], what="some lines")
    # What is written while it is read comes along.
    assert 10 <= len(read_log(site, row, tail=10).splitlines()) < 20 < len(read_log(site, row).splitlines())
    assert "tock" not in read_log(site, row, stream="stdout", tail=10)
    found = read_log(site, row, search="tick 7", context=1, timestamps=1)
    assert re.search(r"^20\S+Z tick 7$", found, re.M), found
    first = read_log(site, row, timestamps=1).splitlines()[0].split()[0]
    assert find_numbers(read_log(site, row, until=first)) in ([1], [])
    asked = datetime.now(UTC)
    recent = re.findall(r"^(20\S+Z) ", read_log(site, row, since="0s", timestamps=1), re.M)
    assert all(datetime.fromisoformat(at) >= asked for at in recent)


def test_remote_exec_supports_pipes_exit_codes_and_terminals(sites: tuple[Site, Site], ticking: str) -> None:
    site, lender = sites
    blob = os.urandom(2 << 20)
    done = run_exec_with_pipes(site, ticking, "--", "sh", "-c", "cat; echo err >&2; exit 7", data=blob)
    assert (done.returncode, done.stderr) == (7, b"err\n")
    assert hashlib.sha256(done.stdout).digest() == hashlib.sha256(blob).digest()
    assert run_exec(site, ticking, "--", "no-such-program").returncode == 127
    shell = start_exec_on_terminal(site, ticking, "--", "sh", rows=30, columns=90)
    shell.type("stty size\r")
    shell.until("30 90")
    shell.resize(40, 100)
    shell.type("until stty size | grep '40 100'; do sleep 0.1; done; echo resi''zed\r")
    shell.until("resized")
    shell.type("sleep 777\r")
    wait_for(lambda: is_process_running("in-docker", ticking, "sleep 777"), what="the sleeper")
    shell.type("\x03")
    shell.type("exit 5\r")
    assert shell.ended() == 5
    for member in sites:
        entries = list_audit_entries(member, EXEC)
        codes = [entry["request"].get("ExitCode") for entry in entries]
        assert {7, 127, 5} <= set(codes), codes


def test_files_are_copied_to_and_from_remote_work(
    sites: tuple[Site, Site], ticking: str, tmp_path: Path
) -> None:
    site, _ = sites
    (tmp_path / "there" / "empty").mkdir(parents=True)
    (tmp_path / "there" / "large").write_bytes(os.urandom(3_000_001))
    site.cli("cp", str(tmp_path / "there"), f"{ticking}:/tmp/copy")
    site.cli("cp", f"{ticking}:/tmp/copy", str(tmp_path / "back"))
    assert subprocess.run(["diff", "-r", tmp_path / "there", tmp_path / "back"]).returncode == 0
    refused = site.cli("cp", f"{ticking}:/tmp/nothing", str(tmp_path), check=False)
    assert (refused.returncode, "/tmp/nothing does not exist" in refused.stderr) == (1, True)


def test_port_is_forwarded_and_each_site_audits_it(sites: tuple[Site, Site], ticking: str) -> None:
    blob = os.urandom(5 << 20)
    with forward_port(sites[0], ticking, "0:7000") as (port, _):
        assert hashlib.sha256(exchange_data(port, blob)).digest() == hashlib.sha256(blob).digest()
        assert [exchange_data(port, word) for word in (b"one", b"two", b"three")] == [
            b"one",
            b"two",
            b"three",
        ]
    # One signed message serves all connections.
    behaviors = "/dms/node/deployment/open", f"/dms/ensemble/{ticking}/allocation/open"
    for member, behavior in zip(sites, behaviors, strict=True):
        assert len(list_audit_entries(member, behavior)) == 1


def test_both_sites_show_the_deployment_in_full(browser, sites: tuple[Site, Site], ticking: str) -> None:
    for site, card in zip(sites, ("#parts", "#job"), strict=True):
        with open_window(browser, site) as window:
            log_in(window)
            page = window.open(f"/deployments/{ticking}/details/")
            for width in (1440, 390):
                window.page.set_viewport_size({"width": width, "height": 900})
                expect(page.locator(card)).to_be_visible()
                assert window.overflow() <= 0, (card, width)
                # A long label must leave room for the values beside it.
                values = page.locator(f"{card} dd").evaluate_all("all => all.map(one => one.offsetWidth)")
                assert all(value > width / 3 for value in values), (card, width)


def test_remote_work_reports_usage_restarts_and_stops(sites: tuple[Site, Site], ticking: str) -> None:
    site, _ = sites

    def used() -> dict[str, Any] | None:
        (now,) = site.json("stats", ticking)["Allocations"]
        return now if now["cpu_percent"] is not None and now["ram_used_bytes"] else None

    wait_for(used, what="usage of the other site")
    site.cli("restart", ticking)
    wait_for(lambda: get_only_allocation(site, ticking)["attempt"] == 2, what="another attempt")
    wait_for(lambda: get_only_allocation(site, ticking)["status"] == "running", what="that it runs again")
    row = get_only_allocation(site, ticking)["id"]
    assert find_numbers(read_log(site, row, attempt="previous"))[0] == 1
