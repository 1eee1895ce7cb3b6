"""A service's life on another site: an update without a failed request, sleep and autoscaling."""

import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import httpx
import pytest

from tests.support.live.forwarding import forward_port
from tests.support.live.operations import (
    call,
    deploy,
    get_deployment_info,
    make_ensemble,
    onboard_when_free,
    shut_down,
    wait_for_status,
)
from tests.support.live.sleep import QUICK_SLEEP_TIMERS, wait_until_asleep
from tests.support.services import wait_for
from tests.support.site import running_site
from tests.support.web_service import PORT, build_web_image

pytestmark = pytest.mark.timeout(600)
REQUEST_PAUSE_S = 0.1
# Each start adds a letter to a file of the container.
COUNTS_STARTS = "trap exit TERM; printf x >> /tmp/starts; httpd -f -p 8000 -h /tmp & wait"


@pytest.fixture(scope="module")
def image():
    with build_web_image(tag=f"dms-test/visited:{os.getpid()}") as tag:
        yield tag


@pytest.fixture(scope="module")
def sites(image):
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


def test_no_request_fails_during_an_update_and_a_forwarded_port_follows(web, image):
    with web.require_no_failed_request(), forward_port(web.site, "visited", "one", f"0:{PORT}") as (port, _):
        web.update(make_version(image, 2))
        assert web.list_served_versions() == ["2"]
        assert httpx.get(f"http://127.0.0.1:{port}/", trust_env=False).json()["version"] == "2"


def test_posts_reuse_a_connection_to_the_lender(web):
    with web.connect() as http:
        assert len({http.post("/", content=b"row").json()["client"][1] for _ in range(20)}) < 10


def test_request_wakes_a_container_on_the_lender_with_its_files(sites):
    owner, lender = sites
    guest = deploy(owner, make_ensemble(COUNTS_STARTS) | {"sleep_after": "5s"})
    wait_until_asleep(owner, guest)
    assert guest not in lender.cli("prune", "--all", "--all-owners", "--yes", "--json").stdout

    token = call(owner, "open/token/new", EnsembleID=guest, Port=8000)["Token"]
    with httpx.Client(headers={"Authorization": f"Bearer {token}"}, trust_env=False, timeout=120) as http:
        assert http.get(f"{owner.url}/starts").text == "xx", format_timeline(owner, guest)
    owner.cli("stop", guest)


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
