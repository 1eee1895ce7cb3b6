"""The main job on a real site, through the command line, REST, the admin and WebSockets. It runs on any machine."""

import json

import pytest
from websockets.sync.client import connect

from tests.support.envelopes import make_rest_client
from tests.support.live.operations import PATIENCE_S, deploy, make_ensemble, remove_all_work, wait_for_status
from tests.support.owner import log_in_as_admin, submit_form
from tests.support.require import ROOT, has, require
from tests.support.services import wait_for
from tests.support.site import running_site

pytestmark = pytest.mark.quick
SERVICE = "trap exit TERM; echo serving; while :; do sleep 0.2; done"


@pytest.fixture(scope="module")
def executor():
    if has("docker"):
        return "docker"
    require("sandbox")
    return "process"


@pytest.fixture(scope="module")
def site(executor):
    require("redis")
    # So small an offer fits on a laptop that is in use.
    with running_site({"DMS_ONBOARD_MIN_PERCENT": "0"}) as site:
        wait_for(lambda: site.read("/nodes/")["items"][0]["executors"], what="the node's executors")
        site.cli("machines", "onboard", "--cpu", "1", "--ram", "512MiB", "--disk", "1GiB", "--no-gpu")
        yield site
        remove_all_work(site)


def open_socket(site, path):
    headers = {"Authorization": f"Bearer {site.token}"}
    return connect(
        site.url.replace("http", "ws", 1) + path, origin=site.url, additional_headers=headers, proxy=None
    )


def test_the_command_line_runs_the_example_and_frees_its_resources(site, executor):
    example = ROOT / "examples" / ("hello.yaml" if executor == "docker" else "hello-process.yaml")
    deployment = site.json("deploy", "-f", str(example), "--wait")
    events = site.json("show", deployment["id"])["events"]
    statuses = [event["data"]["to"] for event in events if event["kind"] == "status"]
    assert statuses == ["Preparing", "Committing", "Provisioning", "Running", "Completed"]
    assert "hello" in site.cli("logs", deployment["id"]).stdout.lower()
    assert site.json("resources")["allocated"]["cpu_cores"] == 0


def test_rest_starts_stops_and_deletes_a_service(site, executor):
    request = {"name": "by-rest", "ensemble": json.dumps(make_ensemble(SERVICE, executor=executor))}
    with make_rest_client(site, site.token) as api:
        api.post("/deployments/", json=request).raise_for_status()
        deployment = api.get("/deployments/by-rest/").json()["id"]
        wait_for_status(site, deployment, "Running")
        api.post("/deployments/by-rest/stop/").raise_for_status()
        wait_for_status(site, deployment, "Completed")
        api.delete("/deployments/by-rest/").raise_for_status()
        assert api.get("/deployments/by-rest/").status_code == 404


def test_websockets_stream_a_service_log_and_announce_its_stop_by_the_admin(site, executor):
    deployment = deploy(site, make_ensemble(SERVICE, executor=executor))
    wait_for_status(site, deployment, "Running")
    (allocation,) = site.read("/allocations/", deployment=deployment)["items"]
    group = f"deployment.{deployment}"
    with (
        open_socket(site, f"/ws/logs/{allocation['id']}/") as log,
        open_socket(site, "/ws/live/") as live,
        log_in_as_admin(site) as browser,
    ):
        assert json.loads(log.recv(PATIENCE_S))["text"] == "serving\n"
        live.send(json.dumps({"subscribe": [group]}))
        assert json.loads(live.recv(PATIENCE_S))["subscribed"] == [group]

        action = {"action": "shut_down", "_selected_action": deployment}
        assert "is being shut down" in submit_form(browser, "/admin/deployments/deployment/", action).text
        assert json.loads(live.recv(PATIENCE_S)) == {"changed": [group]}
        wait_for_status(site, deployment, "Completed")
