"""The main job as a person does it: up, onboard, deploy, look, shut down, with the real command line and Docker."""

import json
import os
from pathlib import Path

import docker
import pytest

from tests.support.require import ROOT, require
from tests.support.site import Site, running_site
from workers.executors.docker.engine import INSTALL_HINT

EXAMPLES = ROOT / "examples"


def containers_of(deployment_id: str) -> list[str]:
    client = docker.from_env()
    try:
        found = client.containers.list(all=True, filters={"label": f"dms.deployment={deployment_id}"})
        return [container.status for container in found]
    finally:
        client.close()


@pytest.mark.ci
def test_task_completes_and_all_interfaces_show_the_same_result(site: Site) -> None:
    require("docker")
    answer = site.json("deploy", "-f", str(EXAMPLES / "hello.yaml"), "--wait")
    assert answer["status"] == "Completed", answer
    shown = site.json("show", answer["id"])
    assert [item["status"] for item in shown["allocations"]] == ["completed"]
    assert [item["exit_code"] for item in shown["allocations"]] == [0]
    moves = [event["data"]["to"] for event in shown["events"] if event["kind"] == "status"]
    assert moves == ["Preparing", "Committing", "Provisioning", "Running", "Completed"]
    assert "hello" in site.cli("logs", answer["id"]).stdout.lower()
    listed = site.json("get", "deployments")
    assert answer["id"] in {item["id"] for item in listed["items"]}
    assert containers_of(answer["id"]) == []
    left = site.json("resources")
    assert left["allocated"]["cpu_cores"] == 0
    assert left["free"] == left["onboarded"]


@pytest.mark.ci
def test_a_service_runs_until_it_is_shut_down(site: Site, tmp_path: Path) -> None:
    require("docker")
    spec = tmp_path / "service.yaml"
    spec.write_text(
        "allocations:\n  sleeper:\n    type: service\n    executor: docker\n"
        "    resources: {cpu: {cores: 0.25}, ram: {size: 64MiB}, disk: {size: 64MiB}}\n"
        "    execution: {type: docker, image: 'dms.local/base:1', cmd: [sleep, '600']}\n"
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


@pytest.mark.ci
def test_a_client_reaches_a_server_by_its_name(site: Site) -> None:
    require("docker")
    answer = site.json("deploy", "-f", str(EXAMPLES / "web-and-client.yaml"), "--wait", timeout_s=180)
    assert answer["status"] == "Running", answer
    shown = site.json("show", answer["id"])
    assert {item["status"] for item in shown["allocations"]} <= {"running", "completed"}
    site.cli("stop", answer["id"], "--wait")
    assert site.json("show", answer["id"])["status"] == "Completed"


def test_refused_run_on_a_lone_site_suggests_joining_a_friend(site: Site) -> None:
    done = site.cli("run", "--rm", "--gpu", "64", "dms.local/base:1", "true", check=False)
    assert done.returncode != 0
    assert "no machine fits" in done.stderr and "machines join LINK" in done.stderr


def test_a_failing_task_shows_its_exit_code(site: Site, tmp_path: Path) -> None:
    require("docker")
    spec = tmp_path / "failing.yaml"
    spec.write_text(
        "allocations:\n  failing:\n    type: task\n    executor: docker\n"
        "    resources: {cpu: {cores: 0.25}, ram: {size: 64MiB}, disk: {size: 64MiB}}\n"
        "    execution: {type: docker, image: 'dms.local/base:1', cmd: [sh, -c, 'echo oops >&2; exit 7']}\n"
        "nodes:\n  here: {allocations: [failing]}\n"
    )
    done = site.cli("deploy", "-f", str(spec), "--wait", "--json", check=False)
    assert done.returncode == 1
    answer = json.loads(done.stdout)
    assert answer["status"] == "Failed"
    shown = site.json("show", answer["id"])
    assert [(item["reason"], item["exit_code"]) for item in shown["allocations"]] == [("exit_code", 7)]
    assert "oops" in site.cli("logs", answer["id"], "--stream", "stderr").stdout


@pytest.mark.parametrize("hidden", [False, True])
def test_the_demo_runs_with_and_without_docker(hidden: bool, tmp_path: Path) -> None:
    require("bwrap" if hidden else "docker")
    elsewhere = {"DMS_URL": "http://127.0.0.1:9", "DMS_TOKEN": "x"}
    environment = elsewhere | ({"DOCKER_HOST": f"unix://{tmp_path}/nothing.sock"} if hidden else {})
    # The run with Docker shows the first start, which migrates.
    with running_site(environment, start=False, migrated=hidden) as fresh:
        done = fresh.cli("demo", "--once", "--json", timeout_s=300)
        assert f"ignoring DMS_URL ({elsewhere['DMS_URL']})" in done.stderr
        answer = json.loads(done.stdout)
        assert answer["status"] == "Completed"
        assert answer["executor"] == ("process" if hidden else "docker")
        assert INSTALL_HINT not in done.stderr
        assert "hello" in answer["log"].lower()
        assert answer["submit_to_running_s"] > 0
        assert not (fresh.home / "run" / "supervisor.pid").exists() or not _alive(fresh)


def test_a_demo_without_an_executor_announces_nothing_and_leaves_no_site(tmp_path: Path) -> None:
    for program in ("bwrap", "unshare"):
        (tmp_path / program).symlink_to("/bin/false")
    environment = {
        "DOCKER_HOST": f"unix://{tmp_path}/nothing.sock",
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
    }
    with running_site(environment, start=False, migrated=True) as fresh:
        done = fresh.cli("demo", check=False, timeout_s=300)
        assert done.returncode == 1 and "nothing can run here" in done.stderr, done.stderr
        assert "deploying" not in done.stderr and "onboarding" not in done.stderr
        assert not _alive(fresh)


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


def _alive(site: Site) -> bool:
    try:
        os.kill(int((site.home / "run" / "supervisor.pid").read_text()), 0)
    except OSError, ValueError:
        return False
    return True
