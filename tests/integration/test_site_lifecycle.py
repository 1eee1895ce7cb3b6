"""A site starts, restarts what dies, stops within its time, and starts again whatever was left behind.

A site that cannot start says why in one sentence, and leaves nothing running.
"""

import json
import os
import signal
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from dmsweb.home import Home
from dmsweb.launch import control
from dmsweb.launch.processes import table
from tests.support.live.guarded_redis import run_guarded_redis
from tests.support.require import require
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(300)

STOP_LIMIT_S = 20


@pytest.fixture(scope="module", autouse=True)
def needs() -> None:
    require("assets")


@pytest.fixture(scope="module")
def live() -> Iterator[Site]:
    with running_site(start=False) as running:
        running.first_output = running.up("--bind", "127.0.0.2", "--port", str(find_free_port())).stdout
        yield running


def processes(site: Site) -> dict[str, dict[str, Any]]:
    return {entry["name"]: entry for entry in site.json("status")["processes"]}


def list_pids(site: Site) -> list[int]:
    return [entry["pid"] for entry in site.processes]


def alive(pid: int) -> bool:
    return table.read_start_ticks(pid) is not None


def test_first_start_prints_the_admin_password_once(live: Site) -> None:
    assert "password:" in live.first_output
    status = live.json("status")
    assert status["ready"]
    assert status["did"].startswith("did:key:")
    assert status["home"] == str(live.home)
    assert {entry["name"] for entry in status["processes"]} == {"supervisor", "redis", "web", "worker"}
    assert all(entry["pss_bytes"] > 0 and entry["state"] == "running" for entry in status["processes"])


def test_second_up_changes_nothing_and_refuses_another_address(live: Site) -> None:
    before = list_pids(live)
    assert "already running" in live.up("--detach").stdout
    assert "site down" in live.up("--bind", "127.0.0.1", check=False).stderr
    assert list_pids(live) == before


def test_secret_files_are_readable_only_by_their_owner(live: Site) -> None:
    for path in [*(live.home / "secrets").iterdir(), *(live.home / "key").iterdir()]:
        assert path.stat().st_mode & 0o077 == 0, path


def test_keys_are_in_no_environment_and_no_argument(live: Site) -> None:
    passphrase = (live.home / "secrets" / "passphrase").read_text().strip()
    for entry in processes(live).values():
        for part in ("environ", "cmdline"):
            content = Path(f"/proc/{entry['pid']}/{part}").read_text()
            assert passphrase not in content
            assert "080112" not in content  # the beginning of a marshalled private key


def wait_until_restarted(site: Site, before: dict[str, Any]) -> None:
    """Wait until the status shows another process in the place of this one, and the site is ready."""
    name = before["name"]

    def back() -> bool:
        (entry,) = (process for process in site.processes if process["name"] == name)
        return bool(entry["restarts"] > before["restarts"] and entry["state"] == "running")

    wait_for(back, what=f"the restart of {name}", timeout_s=120, every_s=0.2)
    assert processes(site)[name]["pid"] != before["pid"]
    wait_for(lambda: site.json("status")["ready"], what="readiness", timeout_s=120, every_s=0.2)


def test_killed_processes_are_started_again_while_visitors_wait(live: Site) -> None:
    killed = [entry for name, entry in processes(live).items() if name != "supervisor"]
    for entry in killed:
        os.kill(entry["pid"], signal.SIGKILL)
    assert httpx.get(f"{live.url}/livez", timeout=60, trust_env=False).status_code == 200
    for entry in killed:
        wait_until_restarted(live, entry)


def test_killed_supervisor_leaves_no_process_and_the_next_start_keeps_the_address(live: Site) -> None:
    url, pids = live.url, list_pids(live)
    os.kill(live.document["pid"], signal.SIGKILL)
    wait_for(lambda: not any(alive(pid) for pid in pids), what="the end of all processes")
    assert (live.home / "run" / "site.json").exists()
    assert not live.json("status")["running"]
    output = live.up("--detach").stdout
    assert f"ready: {url}\nlistening on 127.0.0.2 (only this machine)" in output
    assert "password:" not in output


def test_sigterm_stops_everything_within_its_time(live: Site) -> None:
    pids = list_pids(live)
    os.kill(live.document["pid"], signal.SIGTERM)
    wait_for(lambda: not any(map(alive, pids)), timeout_s=STOP_LIMIT_S, what="the end of all processes")
    # An idle worker sleeps for seconds, and has to wake up for this.
    assert not [entry for entry in live.processes if entry["last_exit"] == -signal.SIGKILL]
    status = live.json("status")
    assert (status["ready"], status["processes"]) == (False, [])
    assert status["did"]


def read_refusal(home: Path, settings: dict[str, str], port: int = 0) -> dict[str, str]:
    site = Site(home, settings)
    result = site.cli("up", "--detach", "--port", str(port), "--json", check=False, timeout_s=300)
    assert result.returncode == 1 and "Traceback" not in result.stderr, result.stdout + result.stderr
    assert not control.read_site_status(Home(home))["running"]
    return json.loads(result.stdout)


def test_start_fails_if_the_port_is_in_use(live: Site) -> None:
    with socket.create_server(("127.0.0.2", 0)) as other:
        port = other.getsockname()[1]
        problem = read_refusal(live.home, {}, port)
    assert problem["detail"] == f"port {port} on 127.0.0.2 is in use"
    assert "--port" in problem["hint"]


def test_start_fails_if_redis_refuses_the_password(live: Site, tmp_path: Path) -> None:
    with run_guarded_redis(tmp_path) as url:
        problem = read_refusal(live.home, {"REDIS_URL": url.replace("://:", "://:s3cr3t")})
    assert "password" in problem["detail"].lower() and "s3cr3t" not in str(problem)
