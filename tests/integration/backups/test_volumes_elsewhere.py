"""Volumes on a worker node and on another site are saved and restored, and those machines learn no key."""

import json
from pathlib import Path

import pytest

from tests.support.multisite.volumes import list_volume_folders
from tests.support.people import Person
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import create_testbed
from tests.support.trees import describe_folder, fill_folder, find_files_containing

pytestmark = pytest.mark.timeout(1500)
KEY = "the key of the repository"
# Only a pause gives a backup in which the two volumes are at most one step apart.
COUNTS = "while :; do echo >>/one/steps; echo >>/two/steps; usleep 2000; done"


def ensemble(peer: str, prefix: str) -> str:
    service = {
        "type": "service",
        "executor": "docker",
        "resources": {"cpu": {"cores": 0.5}, "ram": {"size": "64MiB"}, "disk": {"size": "200MiB"}},
        "execution": {
            "type": "docker",
            "image": "dms.local/base:1",
            "cmd": ["sh", "-c", COUNTS],
            "init": True,
        },
        "volume": [
            {"type": "local", "src": f"{prefix}-{name}", "mount_destination": f"/{name}"}
            for name in ("one", "two")
        ],
        "backup": {"command": ["sh", "-c", "echo dumped >/one/dump"], "pause": True},
    }
    nodes = {"n": {"allocations": ["count"], "peer": peer}}
    return json.dumps({"version": "V1", "allocations": {"count": service}, "nodes": nodes})


def test_volumes_of_a_paused_service_are_restored_to_a_worker_and_another_site(tmp_path: Path) -> None:
    require("restic")
    with create_testbed("--nodes", "2", "--workers", "1") as bed:
        (here, there), (worker,) = bed.sites, bed.workers
        here.ask("/dms/backup/set", Address=str(tmp_path / "repository"), Password=KEY, Schedule="")
        kim, file = Person.added(here, "kim", tmp_path), tmp_path / "count.json"
        node = next(row["peer_id"] for row in here.read("/nodes/")["items"] if row["name"] == worker.name)
        for name, machine, peer in (("near", worker, node), ("far", there, there.document["peer_id"])):
            file.write_text(ensemble(peer, name))
            kim.cli("apply", "-f", str(file), "--name", name, "--wait")
            wait_for(lambda name=name: f"{name}-two" in kim.volumes(), what="its volumes", timeout_s=90)
            (one,), (two,) = (list_volume_folders(machine, f"{name}-{which}") for which in ("one", "two"))
            fill_folder(one / "tree")
            (one / "tree" / "nowhere").unlink()  # restic 0.14 stores the target of a link as UTF-8
            before = describe_folder(one / "tree")
            file.write_text(ensemble(peer, name).replace("200MiB", "201MiB"))
            said = kim.cli("apply", "-f", str(file), "--name", name, "--backup", "--wait").stderr
            assert said.count("is saved as backup") == 2

            kim.cli(
                "volumes", "restore", f"{name}-one", "--file", "tree/db/table", "--file-as", "table", "--wait"
            )
            assert describe_folder(one)["table"][:3] == before["db/table"][:3]
            kim.cli("stop", name, "--wait")
            last = (one / "steps").stat().st_size
            for which in ("one", "two"):
                kim.cli("volumes", "restore", f"{name}-{which}", "--replace", "--wait")
                kim.get(
                    f"/volumes/{kim.volumes()[f'{name}-{which}']['id']}/files/", path="/"
                ).raise_for_status()
            steps = [(folder / "steps").stat().st_size for folder in (one, two)]
            assert steps[0] - steps[1] in (0, 1) and 0 < steps[0] < last
            assert (describe_folder(one / "tree"), (one / "dump").read_text()) == (before, "dumped\n")
            assert not (one / "table").exists()

        for secret in (KEY, str(tmp_path / "repository")):
            assert find_files_containing(secret, there.home) == []

        bed.cli("kill", there.name)
        assert "far-one is not saved" in kim.cli("volumes", "backup", "far-one", "--wait", check=False).stderr
        kim.cli("volumes", "restore", "far-one", "--to", here.document["peer_id"], "--as", "home", "--wait")
        assert (list_volume_folders(here, "home")[0] / "dump").read_text() == "dumped\n"
