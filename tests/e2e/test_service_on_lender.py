"""A service's life on another site: updates without a failed request, sleep, autoscaling, and bad conditions.

The tests run in order on one pair of sites. The owner's site offers no capacity until replicas are spread.
"""

import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
import psutil
import pytest

from tests.support.live.forwarding import forward_port
from tests.support.live.operations import (
    IMAGE,
    call,
    deploy,
    get_deployment_info,
    get_process,
    list_containers,
    make_ensemble,
    onboard_when_free,
    pause_process,
    query_column,
    shut_down,
    wait_for_status,
)
from tests.support.live.sleep import QUICK_SLEEP_TIMERS, wait_until_asleep
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import running_site
from tests.support.web_service import PORT, build_web_image
from workers.executors.process import cgroups

pytestmark = pytest.mark.timeout(600)
REQUEST_PAUSE_S = 0.1
STARVED_PATIENCE_S = 400
WAITS = "trap exit TERM; sleep 600 & wait"
ALL_EVENTS = "SELECT text FROM deployments_deploymentevent UNION SELECT text FROM node_nodeevent"
# Each start adds a letter to a file of the container.
COUNTS_STARTS = "trap exit TERM; printf x >> /tmp/starts; httpd -f -p 8000 -h /tmp & wait"


@pytest.fixture(scope="module")
def image():
    with build_web_image(tag=f"dms-test/visited:{os.getpid()}") as tag:
        yield tag


@pytest.fixture(scope="module")
def control_groups():
    """Groups to remove after the sites have ended, because a removal kills the members."""
    groups = []
    yield groups
    for group in groups:
        cgroups.remove_cgroups(group.folders)


@pytest.fixture(scope="module")
def sites(image, control_groups):
    """The owner's site, and one that lends it a core."""
    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        owner, lender = (
            stack.enter_context(running_site(QUICK_SLEEP_TIMERS, start=False, migrated=True))
            for _ in range(2)
        )
        list(pool.map(lambda site: site.up(), (owner, lender)))
        onboard_when_free(lender)
        link = owner.json("invite", "--can", "/dms/deployment", "--want", "/dms/deployment")["Link"]
        lender.cli("join", link, "--yes")
        lender.cli("machines", "allow", "images", image)
        yield owner, lender


def make_version(image, number, **fields):
    ensemble = make_ensemble("", image=image, **fields)
    service = ensemble["allocations"]["one"]
    service["execution"] = {"type": "docker", "image": image, "environment": [f"VERSION={number}"]}
    service["resources"] |= {"cpu": {"cores": 0.15, "limit": "offer"}, "ram": {"size": "128MiB"}}
    return ensemble


def format_timeline(site, key):
    events = get_deployment_info(site, key)["Events"]
    return "\n".join(f"{event['at'][11:23]} {event['text']}" for event in events)


class PublishedService:
    def __init__(self, site, key):
        self.site, self.key = site, key
        self.host = (
            call(site, "publish", EnsembleID=key, Port=PORT, Access="everybody")["WebName"] + ".localhost"
        )

    def connect(self):
        return httpx.Client(base_url=self.site.url, headers={"Host": self.host}, trust_env=False, timeout=60)

    def list_served_versions(self):
        """Return the version of each replica that answers new visitors."""
        versions = {}
        with self.connect() as http:
            for _ in range(20):
                http.cookies.clear()
                response = http.get("/").json()
                versions[response["host"]] = response["version"]
        return list(versions.values())

    def update(self, ensemble):
        call(self.site, "update", EnsembleID=self.key, Ensemble=json.dumps(ensemble))
        self.wait_for_update()

    def wait_for_update(self):
        def read_state():
            return call(self.site, "info/history", ID=self.key, Limit=1)["Versions"][0]["update"]["state"]

        wait_for(lambda: read_state() != "rolling", timeout_s=240, what="the end of the update", every_s=0.5)
        assert read_state() == "done", format_timeline(self.site, self.key)

    @contextmanager
    def require_no_failed_request(self):
        is_over = threading.Event()

        def visit(method):
            responses = []
            with self.connect() as http:
                while not is_over.wait(REQUEST_PAUSE_S):
                    http.cookies.clear()
                    responses.append(
                        http.request(method, "/hash", content=b"row" if method == "POST" else None)
                    )
            return responses

        with ThreadPoolExecutor(2) as pool:
            visitors = [pool.submit(visit, method) for method in ("GET", "POST")]
            try:
                yield
            finally:
                is_over.set()
        for responses in (visitor.result() for visitor in visitors):
            assert (
                responses and [response.text for response in responses if response.status_code != 200] == []
            )


@pytest.fixture(scope="module")
def web(sites, image):
    """A published service on the lender, which runs through all tests."""
    owner, _ = sites
    wait_for_status(owner, key := deploy(owner, make_version(image, 1), Name="visited"), "Running")
    service = PublishedService(owner, key)
    with service.connect() as http:
        wait_for(lambda: http.get("/").status_code == 200, timeout_s=60, what="a response", every_s=0.5)
    yield service
    shut_down(owner, key)


def test_no_request_fails_during_updates_and_a_forwarded_port_follows(web, image):
    with web.require_no_failed_request(), forward_port(web.site, "visited", "one", f"0:{PORT}") as (port, _):
        web.update(make_version(image, 2))
        assert web.list_served_versions() == ["2"]
        web.update(make_version(image, 3, update={"order": "stop-first"}))
        assert httpx.get(f"http://127.0.0.1:{port}/", trust_env=False).json()["version"] == "3"


def test_posts_reuse_a_connection_to_the_lender(web):
    with web.connect() as http:
        assert len({http.post("/", content=b"row").json()["client"][1] for _ in range(20)}) < 10


def test_version_that_crashes_on_the_lender_shows_its_last_lines(web, tmp_path):
    crashing = make_ensemble("echo version 4; exit 7", failure_recovery="one_for_one")
    (file := tmp_path / "ensemble.yaml").write_text(json.dumps(crashing))
    done = web.site.cli("apply", "-f", str(file), "--name", web.key, "--wait", check=False, timeout_s=240)
    assert done.returncode == 1 and done.stderr.endswith("\nversion 4\n"), done.stderr
    instance = done.stderr.splitlines()[-2].removeprefix("== last lines of ")
    assert web.site.cli("logs", web.key, instance).stdout == "version 4\n"


def test_http_ssh_and_forward_wake_containers_with_their_files(sites, tmp_path, monkeypatch):
    owner, lender = sites
    monkeypatch.setitem(lender.environment, "HOME", os.fspath(tmp_path))
    guest = deploy(owner, make_ensemble(COUNTS_STARTS) | {"sleep_after": "5s"})
    command = ("--cpu", "0.1", "--sleep-after", "5s", IMAGE, "sh", "-c", COUNTS_STARTS)
    by_ssh, by_port = (lender.cli("run", "--name", name, *command).stdout.strip() for name in ("ssh", "port"))
    for site, key in ((owner, guest), (lender, by_ssh), (lender, by_port)):
        wait_until_asleep(site, key)
    assert "Sleeping" in lender.cli("ps").stdout
    assert guest not in lender.cli("prune", "--all", "--all-owners", "--yes", "--json").stdout

    token = call(owner, "open/token/new", EnsembleID=guest, Port=8000)["Token"]
    with httpx.Client(headers={"Authorization": f"Bearer {token}"}, trust_env=False, timeout=120) as http:
        assert http.get(f"{owner.url}/starts").text == "xx", format_timeline(owner, guest)
    assert lender.cli("ssh", "ssh", "--", "cat", "/tmp/starts").stdout == "xx"
    with forward_port(lender, "port", "0:8000") as (port, _):
        assert httpx.get(f"http://127.0.0.1:{port}/starts", trust_env=False, timeout=120).text == "xx"
    owner.cli("stop", guest)
    for key in (by_ssh, by_port):
        lender.cli("stop", key)


def test_replicas_follow_the_number_of_open_requests(sites, image):
    owner, _ = sites
    autoscale = {"min": 1, "max": 2, "requests": 1, "shrink_after": "5s"}
    wait_for_status(
        owner, key := deploy(owner, make_version(image, 1, autoscale=autoscale), Name="auto"), "Running"
    )
    service = PublishedService(owner, key)

    def count_replicas():
        return owner.read("/allocations/", deployment=key, status="running")["total"]

    with service.connect() as http:
        wait_for(lambda: http.get("/").status_code == 200, timeout_s=60, what="a response", every_s=0.5)
        with http.stream("GET", "/slow"):
            with http.stream("GET", "/slow"):
                wait_for(lambda: count_replicas() == 2, timeout_s=60, what="a second replica", every_s=1)
            wait_for(lambda: count_replicas() == 1, timeout_s=60, what="one replica", every_s=1)
    assert "one shrinks from 2 to 1" in format_timeline(owner, key)
    shut_down(owner, key)


def test_lease_is_renewed_while_both_brokers_are_silent(sites):
    owner, lender = sites
    ensemble = make_ensemble(WAITS)
    ensemble["nodes"]["here"]["failure_recovery"] = "redeploy"
    wait_for_status(owner, key := deploy(owner, ensemble), "Running")
    containers, renewals = list_containers(key), set()

    def count_renewals():
        renewals.update(
            query_column(lender, "SELECT confirmed_at FROM deployments_job WHERE deployment_id = ?", key)
        )
        return len(renewals) - 1

    with pause_process(owner, "redis"), pause_process(lender, "redis"):
        # The first may come from a task that had begun before.
        wait_for(lambda: count_renewals() >= 2, timeout_s=60, every_s=0.5, what="renewals of the lease")
    assert (list_containers(key), get_deployment_info(owner, key)["Status"]) == (containers, "Running")
    shut_down(owner, key)


def test_no_request_fails_while_replicas_spread_over_both_sites_and_shrink(web):
    def read_column(column):
        return {row[column] for row in get_deployment_info(web.site, web.key)["Allocations"]}

    onboard_when_free(web.site)
    with web.require_no_failed_request():
        call(web.site, "update/scale", ID=web.key, Replicas={"one": 2}, Spread=True)
        web.wait_for_update()
        assert (len(read_column("node")), len(web.list_served_versions())) == (2, 2)
        web.site.cli("scale", "visited", "one=1", "--wait")
        assert len(web.list_served_versions()) == 1


def limit_processor(site, centicores):
    """Put all processes of the site into a control group with this limit, and return the group."""
    limits = {"ram_bytes": 4 << 30, "pids": 4096, "cpu_centicores": centicores}
    group = cgroups.CgroupManager(f"test{os.getpid()}").create(site.home.parent.name, **limits)
    supervisor = psutil.Process(get_process(site, "supervisor")["pid"])
    for process in (supervisor, *supervisor.children(recursive=True)):
        with suppress(ProcessLookupError):  # a short helper
            for file in group.procs_files:
                Path(file).write_text(str(process.pid))
    return group


@pytest.fixture
def starved_sites(sites, control_groups):
    require("cgroup")
    control_groups.extend(limit_processor(site, 10) for site in sites)
    yield sites
    for site in sites:
        limit_processor(site, 200)


def test_sites_with_a_tenth_of_a_core_finish_a_task_and_lose_nothing(starved_sites):
    """This comes last, because the sites stay in their groups, whose memory limit they would take for the machine's."""
    owner, lender = starved_sites
    ensemble = make_ensemble("true", kind="task")
    ensemble["nodes"]["here"]["peer"] = lender.document["peer_id"]
    key = deploy(owner, ensemble)
    wait_for(
        lambda: call(owner, "status", ID=key)["Status"] in ("Completed", "Failed"),
        what="the end of the task",
        timeout_s=STARVED_PATIENCE_S,
        every_s=5,  # each question takes from the site's tenth of a core
    )
    (task,) = wait_for_status(owner, key, "Completed")["Allocations"]
    assert (task["status"], task["attempt"]) == ("completed", 1)
    for site in starved_sites:
        events = query_column(site, ALL_EVENTS)
        assert [text for text in events if "lost" in text or "silent for" in text] == []
