"""A site starts, restarts what dies, stops within its time, and starts again whatever was left behind."""

import json
import os
import signal
import socket
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dmsweb.home import Home
from dmsweb.launch.listen_settings import ListenSettings, load_remembered_settings, remember_settings
from dmsweb.launch.processes import table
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
        running.first_output = running.up("--port", str(find_free_port())).stdout
        yield running


def processes(site: Site) -> dict[str, dict[str, Any]]:
    return {entry["name"]: entry for entry in site.json("status")["processes"]}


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


def test_second_up_reports_that_the_site_is_already_running(live: Site) -> None:
    before = processes(live)
    assert "already running" in live.up().stdout
    assert processes(live) == {**before} or {n: e["pid"] for n, e in processes(live).items()} == {
        name: entry["pid"] for name, entry in before.items()
    }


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


@pytest.mark.parametrize("name", ["worker", "redis"])
def test_a_killed_process_is_started_again_and_shown(live: Site, name: str) -> None:
    before = processes(live)[name]
    os.kill(before["pid"], signal.SIGKILL)
    wait_until_restarted(live, before)


def test_visitors_wait_while_a_killed_web_process_is_started_again(live: Site) -> None:
    before = processes(live)["web"]
    os.kill(before["pid"], signal.SIGKILL)
    with urllib.request.urlopen(f"{live.url}/livez", timeout=30) as answer:
        assert answer.status == 200
    wait_until_restarted(live, before)


def test_sigterm_stops_everything_within_its_time_and_the_next_start_keeps_the_port(live: Site) -> None:
    url = live.url
    pids = [entry["pid"] for entry in processes(live).values()]
    os.kill(live.document["pid"], signal.SIGTERM)
    wait_for(
        lambda: not any(alive(pid) for pid in pids),
        timeout_s=STOP_LIMIT_S,
        what="the end of all processes",
    )
    ended = json.loads((live.home / "run" / "processes.json").read_text())["processes"]
    # An idle worker sleeps for seconds, and has to wake up for this.
    assert not [entry for entry in ended if entry["last_exit"] == -signal.SIGKILL]
    status = live.json("status")
    assert (status["ready"], status["processes"]) == (False, [])
    assert status["did"]
    second = live.up().stdout
    assert live.url == url
    assert "password:" not in second


def test_killed_supervisor_leaves_no_process_and_does_not_block_the_next_start(live: Site) -> None:
    pids = [entry["pid"] for entry in processes(live).values()]
    os.kill(live.document["pid"], signal.SIGKILL)
    wait_for(lambda: not any(alive(pid) for pid in pids), what="the end of all processes")
    assert (live.home / "run" / "site.json").exists()
    assert not live.json("status")["running"]
    live.up()
    assert live.json("status")["ready"]


def test_second_site_starts_beside_the_first_despite_a_stale_pid_file_and_socket(live: Site) -> None:
    with running_site(start=False, migrated=True) as other:
        (other.home / "run" / "supervisor.lock").write_text("1\n")
        table.write_json(
            other.home / "run" / "site.json", {"url": "http://127.0.0.1:1", "pid": 1, "ready": True}
        )
        with socket.socket(socket.AF_UNIX) as stale:
            stale.bind(str(Home(other.home).get_socket_path("redis.sock")))
        other.up()
        assert other.document["pid"] != 1
        assert other.url != live.url
        one, two = live.json("status"), other.json("status")
        assert one["ready"] and two["ready"]
        assert one["did"] != two["did"]
        assert live.token != other.token
        other.cli("down")
        assert live.json("status")["ready"]


def test_plain_up_remembers_address_port_and_tls() -> None:
    with running_site({"DMS_P2P": "off"}, start=False, migrated=True) as site:
        with_tls = Site(site.home, {**site.environment, "DMS_TLS": "self"})
        with_tls.up("--bind", "127.0.0.2", "--port", "0")
        url, port = site.url, site.document["port"]
        assert url == f"https://127.0.0.2:{port}"
        site.cli("down")

        output = site.up("--detach").stdout
        assert f"ready: {url}\nlistening on 127.0.0.2 (only this machine), port {port}, HTTPS" in output
        refused = site.up("--bind", "127.0.0.1", check=False)
        assert refused.returncode != 0
        assert "site down" in refused.stderr
        site.cli("down")

        # The machine has lost the address.
        gone = ListenSettings("192.0.2.77", port, tls=True)
        remember_settings(Home(site.home), gone)
        assert "192.0.2.77 is no longer an address of this machine" in site.up("--detach").stderr
        assert site.url == f"https://127.0.0.1:{port}"
        assert load_remembered_settings(Home(site.home)) == gone
