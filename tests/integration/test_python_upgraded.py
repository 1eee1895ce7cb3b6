"""Sites of release 0.6 on an older Python are upgraded: a checkout, and a service with a worker node."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from dmsweb.testbed import release
from tests.support.live.service import SERVICE, get_only_container
from tests.support.machine import boot_machines
from tests.support.releases import V0_6, get_release_source
from tests.support.require import ROOT, require
from tests.support.services import wait_for
from tests.support.site import running_site

pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def released(tmp_path: Path) -> Path:
    release.unpack(str(get_release_source(V0_6)), tmp_path / "release")
    return tmp_path / "release"


def test_checkout_that_is_updated_under_its_running_site(released, tmp_path):
    older_python = os.path.realpath(release.get_python(released))
    (link := tmp_path / "dms").symlink_to(released / "dms")
    with running_site(start=False) as site:
        variables = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        variables |= {**site.environment, "DMS_HOME": str(site.home), "DMS_P2P": "off"}
        variables["PATH"] = os.pathsep.join([str(Path(sys.executable).resolve().parent), os.defpath])

        def dms(*arguments: str) -> str:
            return subprocess.check_output(
                [older_python, link, *arguments], cwd=tmp_path, env=variables, text=True
            )

        dms("up", "--detach", "--port", "0")
        dms("people", "add", "kim")
        # As `git pull` does, this leaves the environment and the generated files.
        for name in ("capabilities", "deployments", "dmsweb", "node", "workers", "templates"):
            shutil.rmtree(released / name)
        for name in subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).split("\0")[:-1]:
            (released / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, released / name)

        dms("site", "down")
        assert [path.name for path in released.glob(".venv/lib/*")] == ["python3.15"]
        dms("up", "--detach", "--port", "0")
        assert {user["name"] for user in json.loads(dms("people", "list", "--json"))["items"]} == {
            "admin",
            "kim",
        }
        dms("site", "down")


def test_worker_node_says_what_to_do_and_keeps_its_container(released):
    require("root")
    old, new = str(released / "dms"), str(ROOT / "dms")
    with boot_machines(["delta", "epsilon"]) as (host, worker):

        def dms(*arguments: str):
            return json.loads(host.run("dms", *arguments, "--json").stdout)

        def get_node():
            return next(node for node in dms("get", "nodes")["items"] if node["name"] == worker.name)

        for machine in (host, worker):
            machine.run("systemctl", "start", "docker")
        host.run(old, "site", "install", "--address", host.address)
        link = dms("machines", "invite", "--worker", "--node", worker.name)["Link"]
        worker.run(old, "site", "install", "--join", link, "--node", worker.name)
        dms("onboard", "--node", worker.name, "--cpu", "1", "--ram", "3GiB", "--disk", "1GiB", "--no-gpu")
        text = SERVICE.format(peer=get_node()["peer_id"])
        host.run("dms", "deploy", "-f", "-", "--name", "kept", "--wait", stdin=text)
        container = get_only_container(worker)

        assert "worker nodes cannot take this release" in host.run(new, "site", "upgrade").stderr
        wait_for(
            lambda: "to follow, install Python 3.15" in worker.run("journalctl", "-u", "dms").stdout,
            timeout_s=120,
            what="the advice in the worker node's journal",
        )
        assert (get_node()["state"], get_only_container(worker)) == ("offline", container)

        worker.run(new, "site", "upgrade")
        wait_for(lambda: get_node()["state"] == "ready", timeout_s=120, what="the worker node")
        assert get_only_container(worker) == container
        assert [item["status"] for item in dms("get", "deployments")["items"]] == ["Running"]
