"""A site whose worker node has a network and a Docker Engine of its own.

The tests follow each other: the node gets work, is cut off, returns, and is given up.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime

import pytest

from tests.support.multisite.worker_machines import (
    deploy_ensemble,
    find_running_machines,
    get_node,
    is_running_elsewhere,
    list_containers,
    make_ensemble,
)
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed
from tests.support.trees import find_files_containing

pytestmark = pytest.mark.timeout(600)
# Shorter than usual, and in the same relation: a loss, a lease and the end of what ran under it.
QUICK = {"DMS_JOB_LEASE_S": "12", "DMS_PART_LOST_S": "27"}
WAIT_S = 120
OFFER = ("--cpu", "1", "--ram", "3GiB", "--disk", "3GiB", "--no-gpu")
SECRET = "s3cr3t-for-a-further-machine"
DIARY = """name: diary
services:
  app:
    image: dms.local/base:1
    command: [sh, -c, "trap exit TERM; sleep 900 & wait"]
    volumes: ["notes:/notes"]
    deploy: {resources: {reservations: {cpus: "0.1", memory: 64M}}}
    x-dms: {failure_recovery: restore}
volumes: {notes: {name: notes}}
"""


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    """A site that offers nothing, with a worker node that nobody has onboarded."""
    for what in ("docker", "postgres", "restic"):
        require(what)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in QUICK.items():
            patch.setenv(name, value)
        with create_testbed("--nodes", "1", "--workers", "1", "--no-onboard") as testbed:
            testbed.sites[0].ask("/dms/node/onboarding/offboard")
            yield testbed


@dataclass
class Work:
    """The deployments on the worker node: a pinned one and a movable one."""

    pinned: str
    movable: str


@pytest.fixture(scope="module")
def work(bed: Bed, tmp_path_factory: pytest.TempPathFactory) -> Work:
    """Offer the node, and give it work. `diary` has one note in its backup, and a later one."""
    (site,), (worker,) = bed.sites, bed.workers
    site.cli("machines", "onboard", "--node", worker.name, *OFFER)

    tree = json.loads(make_ensemble("pinned", peer=get_node(bed, worker.name)["peer_id"]))
    tree["allocations"]["box"]["execution"] |= {
        "cmd": ["sh", "-c", 'trap exit TERM; echo "is $T"; sleep 900 & wait'],
        "environment": ["T=${secret:TOKEN}"],
    }
    site.cli("secrets", "set", "TOKEN", stdin=SECRET)
    pinned = deploy_ensemble(site, json.dumps(tree))
    movable = deploy_ensemble(site, make_ensemble("movable", failure_recovery="redeploy"))

    folder = tmp_path_factory.mktemp("diary")
    (folder / "compose.yaml").write_text(DIARY)
    site.ask("/dms/backup/set", Address=str(folder / "repository"), Schedule="")
    site.cli("apply", "-f", str(folder / "compose.yaml"), "--wait")
    site.cli("exec", "diary", "--", "sh", "-c", "echo saved >/notes/note")
    site.cli("volumes", "backup", "notes", "--wait")
    site.cli("exec", "diary", "--", "sh", "-c", "echo too late >>/notes/note")
    site.cli("onboard", *OFFER)
    return Work(pinned, movable)


def get_only_allocation(site: BedSite, deployment: str):
    (allocation,) = site.json("show", deployment)["allocations"]
    return allocation


def read_timeline(site: BedSite, deployment: str) -> str:
    return "\n".join(event["text"] for event in site.json("show", deployment)["events"])


def list_volume_folders(machine: BedSite) -> list[str]:
    return sorted(folder.name for folder in machine.home.glob("work/volumes/*/[!.]*"))


def test_broker_refuses_a_worker_without_a_password(bed: Bed) -> None:
    script = (
        f"import socket, ssl; s = socket.create_connection(('{bed.sites[0].address}', 6379), 50); "
        "s = ssl._create_unverified_context().wrap_socket(s); "
        "s.sendall(b'PING\\r\\n'); print(s.recv(64))"
    )
    assert "NOAUTH" in bed.workers[0].within("python3", "-c", script)


def test_worker_node_gets_a_secret_and_does_not_store_it(bed: Bed, work: Work) -> None:
    (container,) = list_containers(bed.workers[0], work.pinned)
    assert f"T={SECRET}" in container.attrs["Config"]["Env"]
    assert bed.sites[0].cli("logs", work.pinned).stdout == "is ***\n"
    assert find_files_containing(SECRET, *(machine.home for machine in (*bed.sites, *bed.workers))) == []


def test_cut_off_node_stops_movable_work_before_the_replacement_starts(bed: Bed, work: Work) -> None:
    site, worker = bed.sites[0], bed.workers[0]
    bed.cli("partition", f"{worker.name}|{site.name}")

    wait_for(lambda: is_running_elsewhere(bed, work.movable, worker.name), what="its move", timeout_s=WAIT_S)
    assert find_running_machines(bed, work.movable) == [site.name]
    (former,), (replacement,) = (
        list_containers(node, work.movable, running=False) for node in (worker, site)
    )
    ended_at = datetime.fromisoformat(former.attrs["State"]["FinishedAt"])
    assert ended_at < datetime.fromisoformat(replacement.attrs["State"]["StartedAt"])


def test_service_comes_back_from_its_backup_on_another_machine(bed: Bed, work: Work) -> None:
    site, worker = bed.sites[0], bed.workers[0]
    wait_for(lambda: is_running_elsewhere(bed, "diary", worker.name), what="its restore", timeout_s=WAIT_S)
    assert site.cli("exec", "diary", "--", "cat", "/notes/note").stdout == "saved\n"
    notices = {notice["Title"]: notice["Text"] for notice in site.ask("/dms/notice/list")["Notices"]}
    assert f"is back on {site.name} from its backup" in notices["diary goes on from its backup"]


def test_returning_node_keeps_pinned_work_and_the_lost_volume_and_drops_what_has_moved(
    bed: Bed, work: Work
) -> None:
    (site,), (worker,) = bed.sites, bed.workers
    (kept,) = re.findall(r"is kept as (notes-lost-\S+)", read_timeline(site, "diary"))
    bed.cli("heal")

    wait_for(lambda: get_node(bed, worker.name)["state"] == "ready", what="its return", timeout_s=WAIT_S)
    wait_for(lambda: list_volume_folders(worker) == [kept], what="the new name", timeout_s=WAIT_S)
    (note,) = worker.home.glob(f"work/volumes/*/{kept}/**/note")
    assert note.read_text() == "saved\ntoo late\n"
    wait_for(
        lambda: not list_containers(worker, work.movable, running=False), what="the removal of the moved work"
    )
    wait_for(lambda: get_only_allocation(site, work.pinned)["status"] == "running", what="the pinned work")
    assert get_only_allocation(site, work.pinned)["attempt"] == 1
    # The node needs a new connection to the broker for this.
    assert site.cli("exec", work.pinned, "--", "echo", "here").stdout == "here\n"


def test_forced_removal_fails_pinned_work_and_the_node_removes_it_on_its_return(bed: Bed, work: Work) -> None:
    site, worker = bed.sites[0], bed.workers[0]
    end = ("worker", "end", "--node", worker.name)
    assert f"the worker of {worker.name} runs" in site.cli(*end, "--force", check=False).stderr
    worker.cli("down")
    assert "--force" in site.cli(*end, check=False).stderr
    assert find_running_machines(bed, work.pinned) == [worker.name]

    assert site.json(*end, "--force")["Allocations"] == 1
    wait_for(lambda: site.json("show", work.pinned)["status"] == "Failed", what="its end")
    assert "was given up" in site.json("show", work.pinned)["reason"]
    bed.cli("start", worker.name)
    wait_for(
        lambda: not list_containers(worker, running=False), what="the removal of its containers", timeout_s=60
    )
