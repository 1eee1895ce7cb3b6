"""One site, three machines: the host and two further nodes, over a real PostgreSQL and Redis with passwords."""

import json
import os
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import docker
import httpx
import psycopg
import pytest

from dmsweb.cli.common.session import Session
from dmsweb.client.files.results.downloader import ResultsDownloader
from dmsweb.client.files.results.mapping import ResultMapping
from dmsweb.client.files.upload import upload_path
from dmsweb.home import Home
from tests.support.envelopes import make_rest_client
from tests.support.live.forwarding import exchange_data, forward_port
from tests.support.live.operations import IMAGE
from tests.support.multisite.worker_machines import onboard_machine
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.workers import Machines, run_machines

TICKS = 'echo "runs in $(hostname)"; i=0; while :; do echo tick $i; i=$((i+1)); sleep 0.2; done'
pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def site() -> Iterator[Machines]:
    """Two further nodes have joined, and all three are onboarded."""
    for what in ("assets", "bwrap", "docker", "postgres", "redis"):
        require(what)
    with run_machines() as found:
        for name in ("two", "three"):
            found.join(name)
        for name in ("two", "three"):
            found.reached(name, "not onboarded")
            onboard_machine(found, "--node", name)
        onboard_machine(found)
        yield found


def service(name: str, peer: str, executor: str = "docker", **changes: Any) -> str:
    execution: dict[str, Any] = {"type": executor, "cmd": ["sh", "-c", TICKS]}
    if executor == "docker":
        execution["image"] = IMAGE
    allocation = {
        "type": "service",
        "executor": executor,
        "resources": {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}},
        "execution": execution,
    }
    return json.dumps(
        {
            "allocations": {name: allocation | changes},
            "nodes": {"there": {"allocations": [name], "peer": peer}},
        }
    )


def deployed(site: Machines, name: str, node: str, executor: str = "docker") -> dict[str, Any]:
    peer = site.node(node)["peer_id"]
    answer = site.host.json("deploy", "-f", "-", "--wait", stdin=service(name, peer, executor))
    assert answer["status"] == "Running", (answer, logs_of(site))
    return dict(answer)


def logs_of(site: Machines) -> str:
    return "\n".join(one.log("worker")[-3000:] for one in (site.host, *site.workers.values()))


def allocation(site: Machines, deployment: str) -> dict[str, Any]:
    (found,) = site.host.json("show", deployment)["allocations"]
    return dict(found)


def test_each_machine_has_its_own_key_and_reports_its_hardware(site: Machines) -> None:
    nodes = site.host.json("get", "nodes")["items"]
    assert {node["name"] for node in nodes} >= {"two", "three"}
    assert len({node["did"] for node in nodes}) == len(nodes) == 3
    assert all(node["state"] == "ready" and node["hardware"] and node["release"] for node in nodes)
    assert len({node["release"] for node in nodes}) == 1
    keys = {(one.home / "key" / "dms.json").read_text() for one in (site.host, *site.workers.values())}
    assert len(keys) == 3
    for one in site.workers.values():
        names = {process["name"] for process in one.json("status")["processes"]}
        assert names == {"supervisor", "worker"}
        assert not (one.home / "db" / "dms.sqlite3").exists()


def test_container_runs_on_the_named_machine_and_is_managed_from_the_host(site: Machines) -> None:
    made = deployed(site, "box", "two")
    row = allocation(site, made["id"])
    assert (row["node"], row["status"], row["standing"]) == ("two", "running", "running")
    ledger = site.host.json("resources", "--node", "two")
    assert ledger["allocated"]["ram_bytes"] == 64 << 20
    wait_for(partial(logged, site, made["id"], "tick 3"), what="its log")
    done = site.host.cli("exec", made["id"], "--", "sh", "-c", "echo in; exit 7", check=False)
    assert (done.stdout, done.returncode) == ("in\n", 7)
    site.host.cli("cp", __file__, f"{made['id']}:/tmp/copy")
    copied = site.host.cli("cp", f"{made['id']}:/tmp/copy", "-").stdout
    assert Path(__file__).read_text() in copied
    wait_for(partial(samples, site, row["id"]), timeout_s=40, what="a sample of its use")
    site.host.cli("stop", made["id"], "--wait")
    assert "tick" in site.host.cli("logs", made["id"]).stdout
    assert site.host.json("resources", "--node", "two")["allocated"]["ram_bytes"] == 0


def test_freed_capacity_on_a_worker_is_offered_to_the_queue_at_once(site: Machines) -> None:
    large = {"resources": {"cpu": {"cores": 0.9}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}}
    peer = site.node("two")["peer_id"]
    first = site.host.json("deploy", "-f", "-", "--wait", stdin=service("first", peer, "process", **large))[
        "id"
    ]
    waits = site.host.json("deploy", "-f", "-", "--queue", stdin=service("second", peer, "process", **large))[
        "id"
    ]
    wait_for(lambda: site.host.json("show", waits)["queue_place"], what="the second one in the queue")
    site.host.cli("stop", first, "--wait")
    wait_for(lambda: site.host.json("show", waits)["status"] == "Running", what="its turn")
    site.host.cli("stop", waits, "--wait")


def test_port_and_volume_on_a_worker_node_are_reached_through_the_site(site: Machines) -> None:
    peer = site.node("three")["peer_id"]
    text = json.loads(service("echoes", peer))
    kept = {"name": "kept", "type": "local", "src": "kept", "mount_destination": "/kept"}
    text["allocations"]["echoes"]["volume"] = [kept]
    text["allocations"]["echoes"]["execution"]["cmd"] = ["nc", "-ll", "-p", "7000", "-e", "cat"]
    made = site.host.json("deploy", "-f", "-", "--wait", stdin=json.dumps(text))
    blob = os.urandom(5 << 20)
    with forward_port(site.host, made["id"], "0:7000") as (port, _):
        assert exchange_data(port, blob) == blob
        assert {exchange_data(port, f"{number}".encode()) for number in range(3)} == {b"0", b"1", b"2"}
    (volume,) = [row for row in site.host.read("/volumes/")["items"] if row["name"] == "kept"]
    with make_rest_client(site.host, site.host.token) as http:
        files = f"/volumes/{volume['id']}/files/"
        assert http.put(files, params={"path": "/new"}, content=b"sent").json() == {"files": 1, "bytes": 4}
        assert http.get(f"{files}content/", params={"path": "/new"}).content == b"sent"
    assert site.host.cli("exec", made["id"], "--", "cat", "/kept/new").stdout == "sent"
    site.host.cli("stop", made["id"], "--wait")


def test_worker_node_builds_from_uploaded_files_and_returns_results(site: Machines, tmp_path: Path) -> None:
    folder, session = tmp_path / "folder", Session(home=Home(site.host.home))
    folder.mkdir()
    (folder / "large").write_bytes(b"0123456789abcdef" * 100_000)
    (folder / "Dockerfile").write_text("FROM dms.local/base:1\nRUN echo made there; mkdir /out\n")
    found = upload_path(session, folder, "folder")
    text = json.loads(service("reads", site.node("two")["peer_id"]))
    one = text["allocations"]["reads"]
    one |= {"type": "task", "results": ["/out"]}
    files = [{"path": "/files", "bundle": found.digest}]
    one["execution"] |= {
        "files": files,
        "build": {"context": found.digest},
        "cmd": ["sh", "-c", "cat /files/large /files/large >/out/two"],
    }
    made = site.host.json("deploy", "-f", "-", "--wait", stdin=json.dumps(text))
    (row,) = site.host.read("/allocations/", deployment=made["id"])["items"]
    assert ResultsDownloader(session, [ResultMapping("/out", tmp_path / "out")]).download(
        "results", row["id"]
    )
    assert (tmp_path / "out" / "two").read_bytes() == b"0123456789abcdef" * 200_000
    assert "made there\n" in site.host.cli("logs", made["id"]).stdout


def logged(site: Machines, deployment: str, text: str) -> bool:
    return text in site.host.cli("logs", deployment).stdout


def stopped(site: Machines, name: str) -> bool:
    return not site.workers[name].json("status")["running"]


def samples(site: Machines, key: str) -> list[Any]:
    headers = {"Authorization": f"Bearer {site.host.token}"}
    answer = httpx.get(f"{site.host.url}/api/v1/allocations/{key}/samples/", headers=headers, timeout=60)
    assert answer.status_code == 200, answer.text
    return list(answer.json()["items"])


def test_killed_worker_is_marked_lost_and_is_consistent_after_its_return(site: Machines) -> None:
    """One deployment outlasts the outage, one ends during it, and one is stopped during it."""
    made = deployed(site, "goes-on", "two", "process")
    ending, unwanted = (deployed(site, name, "two")["id"] for name in ("ends", "unwanted"))
    site.kill("two")
    killed_at = datetime.now(UTC)
    site.reached("two", "node lost", timeout_s=60)
    noted = str(wait_for(lambda: site.node("two")["lost_at"], what="the loss to be noted"))
    assert (datetime.fromisoformat(noted) - killed_at).total_seconds() <= 30
    wait_for(lambda: allocation(site, made["id"])["standing"] == "node lost", what="the allocation")
    row = allocation(site, made["id"])
    assert (row["status"], row["reason"]) == ("running", "")
    refused = site.host.cli("logs", made["id"], check=False)
    assert refused.returncode == 1
    assert "two" in refused.stderr
    assert "lost" in refused.stderr
    other = site.host.json("plan", "-f", "-", stdin=service("x", site.node("two")["peer_id"]), check=False)
    assert "presence" in {reason["check"] for reason in other["reasons"]}
    remove_containers(allocation(site, ending)["id"])
    unconfirmed = site.host.cli("stop", unwanted, "--wait", check=False)
    assert unconfirmed.returncode == 4
    assert unconfirmed.stdout.endswith(" is asked to stop, two not reached yet\n")
    assert site.host.json("show", unwanted)["status"] == "Completed"

    site.workers["two"].cli("worker", "--detach")
    site.reached("two", "ready")
    row = allocation(site, made["id"])
    assert (row["standing"], row["attempt"]) == ("running", 1)
    wait_for(partial(logged, site, made["id"], "tick"), what="its log")
    told = [event["text"] for event in site.host.json("show", made["id"])["events"]]
    assert [text for text in told if "is lost" in text]
    assert [text for text in told if "is back" in text]
    wait_for(lambda: site.host.json("show", ending)["status"] == "Failed", what="its end", timeout_s=60)
    assert allocation(site, ending)["reason"] in ("killed", "exit_code", "gone", "oom_killed")
    with closing(docker.from_env()) as engine:
        assert engine.api.containers(all=True, filters={"label": f"dms.deployment={unwanted}"}) == []
    site.host.cli("stop", made["id"], "--wait")
    assert site.host.json("resources", "--node", "two")["allocated"]["ram_bytes"] == 0


def remove_containers(allocation_id: str) -> None:
    engine = docker.from_env()
    found = [
        one for one in engine.containers.list(ignore_removed=True) if allocation_id in one.labels.values()
    ]
    assert found
    for one in found:
        one.remove(force=True)
    engine.close()


def test_stopped_worker_and_worker_of_another_release_are_offline_and_come_back(site: Machines) -> None:
    site.workers["three"].cli("down")
    assert site.node("three")["state"] == "offline"

    release = site.node("two")["release"]
    host = next(
        node for node in site.host.json("get", "nodes")["items"] if node["name"] not in ("two", "three")
    )
    with psycopg.connect(site.database_url, autocommit=True) as rows:
        rows.execute("UPDATE node_node SET release = 'newer' WHERE id = %s", [host["id"]])
        try:
            # A worker checks the site's release every few seconds.
            site.reached("two", "offline", timeout_s=90)
            wait_for(partial(stopped, site, "two"), what="its end")
            refused = site.workers["two"].cli("worker", "--detach", check=False)
            assert refused.returncode == 1
            assert f"the site runs release newer, this machine has {release}" in refused.stderr
        finally:
            rows.execute("UPDATE node_node SET release = %s WHERE id = %s", [release, host["id"]])
    for name in ("two", "three"):
        wait_for(partial(stopped, site, name), what="its end")
        site.workers[name].cli("worker", "--detach")
        site.reached(name, "ready")


def test_invitation_works_once_and_a_home_cannot_be_two_nodes(site: Machines) -> None:
    command = site.host.json("invite", "--worker", "--node", "four")
    assert "postgresql" not in command["Link"]
    again = site.host.cli("invite", "--worker", "--node", "two", check=False)
    assert "the name two is taken by a node" in again.stderr
    other = site.workers["three"].cli("worker", "--node", "other", check=False)
    assert other.returncode == 1
    own = site.host.cli("worker", "--node", "x", check=False)
    assert "runs in" in own.stderr


def test_worker_can_leave_only_when_it_holds_no_resources(site: Machines) -> None:
    made = deployed(site, "stays", "three", "process")
    busy = site.workers["three"].cli("worker", "leave", check=False)
    assert busy.returncode == 1
    assert "hold resources of this machine" in busy.stderr
    site.host.cli("stop", made["id"], "--wait")
    site.workers["three"].cli("worker", "leave", "--yes")
    left = site.node("three")
    assert (left["state"], left["onboarded"]) == ("offline", False)
    assert not (site.workers["three"].home / "secrets" / "worker.json").exists()
    unknown = site.workers["three"].cli("worker", check=False)
    assert "does not know the site" in unknown.stderr
