"""One site on two machines, over a real PostgreSQL and Redis. The tests follow the worker node's life."""

import json
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from dmsweb.client import Client
from dmsweb.home import Home
from dmsweb.launch.pins import SharedService, get_pin_path
from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support.envelopes import make_rest_client
from tests.support.live.forwarding import exchange_data, forward_port
from tests.support.live.operations import IMAGE, make_ensemble
from tests.support.live.result_copies import wait_for_copies
from tests.support.live.timers import COPY_TIMERS
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site
from tests.support.workers import Machines, run_machines

pytestmark = pytest.mark.timeout(300)
SETTINGS = COPY_TIMERS | {"DMS_REMOTE_LOGS_LOOK_S": "2", "DMS_ALLOCATION_SAMPLE_S": "3"}
# The first attempt runs for ever, and the second one finishes.
TWO_ATTEMPTS = """
mkdir -p out; echo weights | md5sum >out/weights.md5
found=$(ls out | grep -c attempt); touch out/attempt$found; echo found $found
while [ $found = 0 ] && sleep 0.5; do date +%s > next; mv next out/time; done
"""


@pytest.fixture(scope="module")
def site() -> Iterator[Machines]:
    """The host, which has invited nobody yet."""
    for what in ("assets", "chromium", "docker", "postgres", "redis"):
        require(what)
    with run_machines(SETTINGS) as machines:
        yield machines


@pytest.fixture(scope="module")
def worker(site: Machines) -> Site:
    """The worker node `rack`. It is the only machine that is onboarded."""
    joined = site.join("rack")
    site.reached("rack", "not onboarded")
    site.host.cli("machines", "onboard", "--node", "rack")
    return joined


def list_files(folder: Path, word: str = "") -> list[str]:
    """Return the files below a folder whose paths have a word. Unlike `glob`, it bears a deletion meanwhile."""
    paths = (f"{above}/{name}" for above, _, names in os.walk(folder) for name in names)
    return [path for path in paths if word in path]


def test_redis_has_no_port_before_an_invitation(site: Machines) -> None:
    address, port = site.host.environment["DMS_BROKER_LISTEN"].split(":")
    with socket.create_server((address, int(port))):
        assert "cannot listen on port" in site.host.cli("invite", "--worker", check=False).stderr


def test_worker_has_its_own_key_and_pinned_connections_and_reports_its_hardware(
    site: Machines, worker: Site
) -> None:
    nodes = site.host.json("get", "nodes")["items"]
    assert len({node["did"] for node in nodes}) == len(nodes) == 2
    assert site.node("rack")["state"] == "ready" and site.node("rack")["hardware"]
    assert {process["name"] for process in worker.json("status")["processes"]} == {"supervisor", "worker"}
    assert not (worker.home / "db" / "dms.sqlite3").exists()
    addresses = json.loads((worker.home / "secrets" / "worker.json").read_text())
    assert addresses["redis_url"].startswith("rediss://")
    assert "sslmode=verify-ca" in addresses["database_url"]


def test_service_on_the_worker_is_managed_from_the_host(site: Machines, worker: Site) -> None:
    host = site.host
    volume = {"name": "kept", "type": "local", "src": "kept", "mount_destination": "/kept"}
    tree = make_ensemble("trap exit TERM; echo up; nc -ll -p 7000 -e cat & wait", volume=[volume])
    key = host.json("deploy", "-f", "-", "--wait", stdin=json.dumps(tree))["id"]
    (allocation,) = host.json("show", key)["allocations"]
    assert (allocation["node"], allocation["status"]) == ("rack", "running")

    done = host.cli("exec", key, "--", "sh", "-c", "echo in; exit 7", check=False)
    assert (done.stdout, done.returncode) == ("in\n", 7)
    host.cli("cp", __file__, f"{key}:/tmp/copy")
    assert Path(__file__).read_text() in host.cli("cp", f"{key}:/tmp/copy", "-").stdout
    blob = os.urandom(5 << 20)
    with forward_port(host, key, "0:7000") as (port, _):
        assert exchange_data(port, blob) == blob
    (row,) = [row for row in host.read("/volumes/")["items"] if row["name"] == "kept"]
    with make_rest_client(host, host.token) as http:
        files = f"/volumes/{row['id']}/files/"
        assert http.put(files, params={"path": "/new"}, content=b"sent").json() == {"files": 1, "bytes": 4}
        assert http.get(f"{files}content/", params={"path": "/new"}).content == b"sent"
    wait_for(
        lambda: host.read(f"/allocations/{allocation['id']}/samples/")["items"], what="a sample of its use"
    )
    assert "hold resources of this machine" in worker.cli("worker", "leave", check=False).stderr

    host.cli("stop", key, "--wait")
    assert host.cli("logs", key).stdout == "up\n"
    assert host.json("resources", "--node", "rack")["allocated"]["ram_bytes"] == 0


@pytest.mark.usefixtures("worker")
def test_worker_builds_from_uploaded_files_and_its_log_and_results_move_to_a_storage(
    site: Machines, tmp_path: Path
) -> None:
    host = site.host
    for name in ("folder", "share"):
        (tmp_path / name).mkdir()
    (tmp_path / "folder" / "large").write_bytes(b"0123456789abcdef" * 100_000)
    (tmp_path / "folder" / "Dockerfile").write_text(f"FROM {IMAGE}\nRUN echo made there; mkdir /out\n")
    tree = make_ensemble("cat /files/large /files/large >/out/two", kind="task", results=["/out"])
    tree["allocations"]["one"]["execution"] |= {
        "files": [{"path": "/files", "bundle": "${folder:folder}"}],
        "build": "folder",
    }
    (tmp_path / "ensemble.yaml").write_text(json.dumps(tree))
    host.cli("deploy", "-f", str(tmp_path / "ensemble.yaml"), "--name", "built", "--wait")
    host.cli("deployments", "wait", "built")

    assert host.json("site", "storage", str(tmp_path / "share"))["Moving"] is False
    wait_for(
        lambda: len(list_files(tmp_path / "share", ".tar.")) == 2,
        timeout_s=60,
        what="both logs",
    )
    assert list_files(tmp_path / "share", "/bundles/")


def test_logs_results_and_copies_outlive_the_worker_and_a_job_continues_on_the_host(
    site: Machines, worker: Site, tmp_path: Path
) -> None:
    host = site.host
    with Client(home=host.home) as client:
        job = client.run(IMAGE, ["sh", "-c", TWO_ATTEMPTS], name="training", results="out", on="rack")
    host.cli("machines", "onboard")
    wait_for_copies(host, 1)
    worker.cli("down")

    assert site.node("rack")["state"] == "offline"
    assert "made there\n" in host.cli("logs", "built").stdout
    host.cli("cp", "built:/out/two", str(tmp_path / "two"))
    assert (tmp_path / "two").read_bytes() == b"0123456789abcdef" * 200_000
    with run_chromium() as browser, open_window(browser, host) as window:
        log_in(window)
        page = window.open(f"/deployments/{job.id}/")
        page.get_by_role("button", name="Continue elsewhere").click()
        expect(page.get_by_text("it may run twice until rack is reached")).to_be_visible()
        page.get_by_role("button", name="Move it").click()
        assert host.cli("deployments", "wait", job.id).stdout == "0\n"
        assert window.complaints == []
    assert host.cli("logs", "training").stdout == "found 1\n"


def test_worker_that_joined_without_pins_takes_them_from_the_database(site: Machines, worker: Site) -> None:
    """Release 0.7 left a worker's home in this state."""
    worker.cli("down")
    file = worker.home / "secrets" / "worker.json"
    addresses = json.loads(file.read_text())
    plain = {name: addresses[name].partition("?")[0] for name in ("redis_url", "database_url")}
    file.write_text(json.dumps(addresses | plain).replace("rediss://", "redis://"))
    for service in SharedService:
        get_pin_path(Home(worker.home), service).unlink()

    worker.cli("worker", "--detach")

    site.reached("rack", "ready")
    addresses = json.loads(file.read_text())
    assert addresses["redis_url"].startswith("rediss://")
    assert "sslmode=verify-ca" in addresses["database_url"]


@pytest.mark.usefixtures("worker")
def test_drain_moves_a_service_with_its_volume_to_the_host(site: Machines) -> None:
    host = site.host
    volume = {"name": "moved", "type": "local", "src": "moved", "mount_destination": "/data"}
    tree = make_ensemble("trap exit TERM; echo started >>/data/starts; sleep 600 & wait", volume=[volume])
    host.cli("drain")  # `--on rack` would pin the service, and pinned work never moves
    key = host.json("deploy", "-f", "-", "--wait", stdin=json.dumps(tree))["id"]
    host.cli("drain", "--off")

    host.cli("drain", "rack", "--move")

    wait_for(
        lambda: host.ask("/dms/node/deployment/info/move", ID=key)["State"] == "done",
        timeout_s=60,
        what="the move",
    )
    site.reached("rack", "drained")
    assert host.cli("exec", key, "--", "cat", "/data/starts").stdout == "started\n" * 2
    host.cli("stop", key, "--wait")


def test_worker_that_leaves_forgets_the_site(site: Machines, worker: Site) -> None:
    wait_for(lambda: not worker.cli("worker", "leave", "--yes", check=False).returncode, what="its leaving")
    left = site.node("rack")
    assert (left["state"], left["onboarded"]) == ("offline", False)
    assert not (worker.home / "secrets" / "worker.json").exists()
    assert "does not know the site" in worker.cli("worker", check=False).stderr
