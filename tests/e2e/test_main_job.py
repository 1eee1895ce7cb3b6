"""The main job as a person does it: up, onboard, deploy, look, shut down, with the real command line and Docker."""

import json
import os
from pathlib import Path

import docker

from tests.support.require import require
from tests.support.site import Site, running_site
from workers.executors.docker.engine import INSTALL_HINT


def containers_of(deployment_id: str) -> list[str]:
    client = docker.from_env()
    try:
        found = client.containers.list(all=True, filters={"label": f"dms.deployment={deployment_id}"})
        return [container.status for container in found]
    finally:
        client.close()


def test_a_service_runs_until_it_is_shut_down(site: Site, tmp_path: Path) -> None:
    require("docker")
    spec = tmp_path / "service.yaml"
    spec.write_text(
        "allocations:\n  sleeper:\n    type: service\n    executor: docker\n"
        "    resources: {cpu: {cores: 0.25}, ram: {size: 64MiB}, disk: {size: 64MiB}}\n"
        "    execution: {type: docker, image: 'dms.local/base:1', cmd: [sh, -c, 'trap exit TERM; sleep 600 & wait']}\n"
        "nodes:\n  here: {allocations: [sleeper]}\n"
    )
    answer = site.json("deploy", "-f", str(spec), "--wait")
    assert answer["status"] == "Running", answer
    assert containers_of(answer["id"]) == ["running"]
    during = site.json("resources")
    assert during["allocated"] == {
        "cpu_cores": 0.25,
        "ram_bytes": 64 << 20,
        "disk_bytes": 64 << 20,
        "gpus": [],
    }
    refused = site.cli("offboard", check=False)
    assert refused.returncode == 1
    assert "sleeper" in refused.stdout + refused.stderr
    site.cli("stop", answer["id"], "--wait")
    assert site.json("show", answer["id"])["status"] == "Completed"
    assert containers_of(answer["id"]) == []
    assert site.json("resources")["allocated"]["cpu_cores"] == 0


def is_supervisor_alive(site: Site) -> bool:
    try:
        os.kill(int((site.home / "run" / "supervisor.pid").read_text()), 0)
    except OSError, ValueError:
        return False
    return True


def test_demo_starts_a_site_and_runs_the_example_in_a_sandbox_without_docker(tmp_path: Path) -> None:
    require("bwrap")
    elsewhere = {"DMS_URL": "http://127.0.0.1:9", "DMS_TOKEN": "x"}
    environment = elsewhere | {"DOCKER_HOST": f"unix://{tmp_path}/nothing.sock"}
    with running_site(environment, start=False, migrated=True) as fresh:
        done = fresh.cli("demo", "--once", "--json", timeout_s=300)
        assert f"ignoring DMS_URL ({elsewhere['DMS_URL']})" in done.stderr
        answer = json.loads(done.stdout)
        assert (answer["status"], answer["executor"]) == ("Completed", "process")
        assert INSTALL_HINT not in done.stderr
        assert "hello" in answer["log"].lower()
        assert answer["submit_to_running_s"] > 0
        assert not is_supervisor_alive(fresh)


def test_a_demo_that_cannot_be_placed_says_why(site: Site) -> None:
    require("docker")
    site.cli("preferences", "--set", 'executors=["process"]')
    try:
        done = site.cli("demo", check=False, timeout_s=300)
    finally:
        site.cli("preferences", "--clear")
    assert done.returncode == 1
    for said in ("the example is Failed", "no machine fits", "docker", "what to do"):
        assert said in done.stdout, done.stdout
