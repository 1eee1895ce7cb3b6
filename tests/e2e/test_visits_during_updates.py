"""No request through the web address fails while a service is updated or scaled, here and on another site."""

import json
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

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
from tests.support.live.site_pair import sites as sites
from tests.support.rotation import take_turns
from tests.support.services import wait_for
from tests.support.site import Site
from tests.support.web_service import PORT, build_web_image

pytestmark = pytest.mark.timeout(900)
PAUSE_S = 0.04  # two clients make up to 50 requests a second


@pytest.fixture(scope="module")
def image() -> Iterator[str]:
    # Its tests may run in two processes, and each removes its image.
    with build_web_image(tag=f"dms-test/visited:{os.getpid()}") as tag:
        yield tag


def version(image: str, number: int, **more: Any) -> dict[str, Any]:
    tree = make_ensemble("", image=image, **more)
    one = tree["allocations"]["one"]
    one["execution"] = {"type": "docker", "image": image, "environment": [f"VERSION={number}"]}
    one["resources"] |= {"cpu": {"cores": 0.15, "limit": "offer"}, "ram": {"size": "128MiB"}}
    return tree


class Visited:
    """A published service, and the answers that its visitors have got."""

    def __init__(self, site: Site, key: str) -> None:
        self.site, self.key = site, key
        name = call(site, "publish", EnsembleID=key, Port=PORT, Access="everybody")["WebName"]
        self.host = f"{name}.localhost"
        self.failures: list[str] = []
        self.count = 0

    def client(self) -> httpx.Client:
        return httpx.Client(base_url=self.site.url, headers={"Host": self.host}, trust_env=False, timeout=60)

    def answering(self) -> list[str]:
        """Return the version of each copy that answers strangers."""
        found = {}
        with self.client() as http:
            for _ in range(40):
                http.cookies.clear()
                told = http.get("/").json()
                found[told["host"]] = told["version"]
        return list(found.values())

    def change(self, verb: str, **payload: Any) -> None:
        call(self.site, verb, **payload)

        def state() -> str:
            latest = call(self.site, "info/history", ID=self.key, Limit=1)["Versions"][0]["update"]["state"]
            return "" if latest == "rolling" else str(latest)

        ended = wait_for(state, timeout_s=240, what="the end of the update", every_s=0.5)
        assert ended == "done", "\n".join(
            event["text"] for event in get_deployment_info(self.site, self.key)["Events"]
        )

    def apply(self, tree: dict[str, Any]) -> None:
        self.change("update", EnsembleID=self.key, Ensemble=json.dumps(tree))

    def _load(self, method: str, over: threading.Event) -> None:
        with self.client() as http:
            while not over.wait(PAUSE_S):
                http.cookies.clear()
                answer = http.request(method, "/hash", content=b"row" if method == "POST" else None)
                self.count += 1
                if answer.status_code != 200:
                    self.failures.append(f"{method} {answer.status_code} {answer.text}")

    @contextmanager
    def loaded(self) -> Iterator[None]:
        over = threading.Event()
        with ThreadPoolExecutor(2) as pool:
            loads = [pool.submit(self._load, method, over) for method in ("GET", "POST")]
            try:
                yield
            finally:
                over.set()
        assert [load.result() for load in loads] == [None, None]
        assert self.count and not self.failures, (self.count, self.failures[:5])


@contextmanager
def changed_under_load(site: Site, image: str) -> Iterator[Visited]:
    """Take a service through each kind of change, and give it for more."""
    key = deploy(site, version(image, 1), Name="visited")
    try:
        wait_for_status(site, key, "Running")
        web = Visited(site, key)
        wait_for(
            lambda: web.client().get("/").status_code == 200, timeout_s=60, what="an answer", every_s=0.5
        )
        with web.loaded(), forward_port(site, "visited", "one", f"0:{PORT}") as (port, _):
            web.apply(version(image, 2))
            assert web.answering() == ["2"]
            web.apply(version(image, 3, update={"order": "stop-first"}))
            before = get_deployment_info(site, key)["Allocations"][0]["execution_id"]
            web.change("update/scale", ID=key, Replicas={"one": 3})
            assert web.answering() == ["3"] * 3
            assert before in [row["execution_id"] for row in get_deployment_info(site, key)["Allocations"]]
            web.apply(version(image, 4, replicas=3))
            site.cli("scale", "visited", "one=1", "--wait")
            assert web.answering() == ["4"]
            assert httpx.get(f"http://127.0.0.1:{port}/", trust_env=False).json()["version"] == "4"
            yield web
    finally:
        shut_down(site, key)


# Each run covers both places: `test_updates_under_load` takes the other one.
@take_turns(1, 2, others=pytest.mark.soak)
def test_no_request_fails_on_this_site(site: Site, image: str) -> None:
    with changed_under_load(site, image) as web:
        web.apply(version(image, 5))
        assert web.answering() == ["5"]


@take_turns(0, 2, others=pytest.mark.soak)
def test_no_request_fails_on_another_site_or_on_both(sites: tuple[Site, Site], image: str) -> None:
    asking, providing = sites
    providing.cli("machines", "allow", "images", image)
    with changed_under_load(asking, image) as web:
        with web.client() as http:
            assert len({http.post("/", content=b"row").json()["client"][1] for _ in range(20)}) < 10
        onboard_when_free(asking)
        web.change("update/scale", ID=web.key, Replicas={"one": 2}, Spread=True)
        assert len({row["node"] for row in get_deployment_info(asking, web.key)["Allocations"]}) == 2
        assert web.answering() == ["4", "4"]
