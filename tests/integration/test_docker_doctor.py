"""`doctor` starts a real container, and leaves nothing behind."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from dmsweb.home import Home
from tests.integration.docker_rig import wait_for
from tests.support.require import ROOT
from workers.docker.self_test import run_trial_container


def list_trials(client, home):
    listed = client.api.containers(all=True, filters={"label": "dms.node=doctor"})
    return [container for container in listed if str(home.root) in json.dumps(container["Mounts"])]


@pytest.fixture
def home(docker_client, tmp_path):
    home = Home(tmp_path / "home")
    home.create()
    home.path("run", "base-image.lock").touch()
    before = set(home.root.rglob("*"))
    yield home
    assert set(home.root.rglob("*")) == before
    assert list_trials(docker_client, home) == []


def test_trial_container_has_guest_restrictions_and_is_ignored_by_nodes(home, rig, docker_client):
    script = "touch /data/up; until [ -e /data/go ]; do sleep 0.1; done; grep NoNewPrivs /proc/self/status"
    with ThreadPoolExecutor() as pool:
        output = pool.submit(run_trial_container, home.root, script)
        [marker] = wait_for(lambda: list(home.root.rglob("up")), "the file in the volume")
        [container] = list_trials(docker_client, home)
        external = [other.container_id for other in rig.docker.list_external_containers(rig.node)]
        executions = rig.docker.list_executions(rig.node)
        marker.with_name("go").touch()
    assert output.result().split() == ["NoNewPrivs:", "1"]
    assert container["Id"] not in external
    assert executions == []


def test_doctor_runs_the_trial_without_creating_a_home(docker_client, tmp_path):
    command = [sys.executable, "-m", "dmsweb.cli", "doctor", "--json", "--home", str(tmp_path / "none")]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    checks = {check["name"]: check for check in json.loads(result.stdout)["checks"]}
    assert checks["container"]["ok"], checks["container"]
    assert list(tmp_path.iterdir()) == []
