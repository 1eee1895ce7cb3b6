"""Logs, terminals, files and ports of what runs on another site are as if it ran here."""

import hashlib
import os
import re
import subprocess
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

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
