"""A lab on three machines: the page of usage is right, and all pages still fit.

The soak has ten people with forty deployments, and a release run three people with six.
"""

import json
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any

import docker
import httpx
import pytest
from playwright.sync_api import Browser, expect

from tests.e2e.browser import log_in, open_window
from tests.support.examples import is_soak
from tests.support.live.operations import IMAGE, list_containers, onboard_when_free, remove_all_work
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.site import Site
from tests.support.workers import Machines, run_machines

PEOPLE = [f"student{number}" for number in range(10 if is_soak() else 3)]
WORK = ("notebook", "training-with-a-long-and-telling-name", *(("database", "web") if is_soak() else ()))
DEPLOYMENT_COUNT = len(PEOPLE) * len(WORK)
TEAMS = ("lab/vision", "lab/speech")
# The first person alone fills the machine `gpu`, beside one small deployment of the second.
ON_GPU = {(PEOPLE[0], name) for name in WORK} | {(PEOPLE[1], WORK[0])}
GIB = 1 << 30
pytestmark = pytest.mark.timeout(900)


def ensemble(peer: str, megabytes: int) -> str:
    """Return a service that takes some memory, which costs processor time, and then rests."""
    command = f"trap exit TERM; held=$(yes 42 | head -c {megabytes}000000); echo ready; sleep 3600 & wait"
    allocation = {
        "type": "service",
        "executor": "docker",
        "resources": {
            "cpu": {"cores": 0.05, "limit": 1},
            "ram": {"size": "64MiB"},
            "disk": {"size": "64MiB"},
        },
        "execution": {"type": "docker", "image": IMAGE, "cmd": ["sh", "-c", command]},
    }
    return json.dumps(
        {"allocations": {"main": allocation}, "nodes": {"there": {"allocations": ["main"], "peer": peer}}}
    )


@contextmanager
def busy_lab() -> Iterator[Machines]:
    """Run the lab with all its deployments."""
    for what in ("assets", "docker", "postgres", "redis"):
        require(what)
    with run_machines() as found:
        site = found.host
        for name in ("gpu", "rack"):
            found.join(name)
            found.reached(name, "not onboarded")
            onboard_when_free(site, "--node", name)
        onboard_when_free(site)
        peers = {node["name"]: node["peer_id"] for node in site.read("/nodes/")["items"]}
        gpu = peers.pop("gpu")
        for team in ("lab", *TEAMS):
            site.cli("team", "add", team)
        try:
            for number, person in enumerate(PEOPLE):
                site.cli("people", "add", person)
                site.cli("team", "member", "lab", person, "member")
                site.cli("team", "member", TEAMS[number % 2], person, "deployer")
                headers = {"Authorization": f"Bearer {site.json('people', 'token', person)['token']}"}
                for name in WORK:
                    peer = gpu if (person, name) in ON_GPU else sorted(peers.values())[number % 2]
                    asked = {"Ensemble": ensemble(peer, 12 - number), "Name": name, "Team": TEAMS[number % 2]}
                    url = f"{site.url}/api/v1/dms/node/deployment/new"
                    answer = httpx.post(url, json=asked, headers=headers, timeout=60, trust_env=False)
                    assert answer.is_success, answer.text
            wait_for(
                lambda: (
                    site.ask("/dms/node/deployment/list", Status=["Running"])["Total"] == DEPLOYMENT_COUNT
                ),
                timeout_s=240,
                every_s=1,
                what="all deployments",
            )
            yield found
        finally:
            for row in site.read("/deployments/", limit=100)["items"]:
                site.cli("stop", row["id"], check=False)
            remove_all_work(site)


@pytest.fixture(scope="module")
def lab() -> Iterator[Site]:
    with busy_lab() as found:
        yield found.host


@pytest.fixture(scope="module")
def cookies(lab: Site, browser: Browser) -> str:
    """Somebody is logged in on the lab's site."""
    with open_window(browser, lab) as window:
        return log_in(window)


def lines(site: Site, **asked: str) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the lines of usage of each machine, with its name."""
    for node in site.read("/nodes/")["items"]:
        for line in site.ask("/dms/node/usage/list", Node=node["name"], **asked)["Lines"]:
            yield node["name"], line


def counted(site: Site) -> dict[tuple[str, str, str], float]:
    """Return each person's GiB of memory and hours of processor time on each machine, by the engine's counters."""
    places = {line["ID"]: (line["Owner"], node) for node, line in lines(site, By="deployment")}
    assert len(places) == DEPLOYMENT_COUNT
    sums: Counter[tuple[str, str, str]] = Counter()
    # Old engines take a second for each container.
    with closing(docker.from_env(timeout=120)) as client, ThreadPoolExecutor(8) as pool:
        found = pool.map(lambda key: client.api.stats(*list_containers(key), stream=False), places)
        for place, stats in zip(places.values(), found, strict=True):
            memory = stats["memory_stats"]
            droppable = memory["stats"].get("total_inactive_file", memory["stats"].get("inactive_file", 0))
            sums[*place, "MemoryGiB"] += (memory["usage"] - droppable) / GIB
            sums[*place, "Cores"] += stats["cpu_stats"]["cpu_usage"]["total_usage"] / 3600e9
    return dict(sums)


def told(site: Site) -> dict[tuple[str, str, str], float]:
    """Return the same figures as the site tells them."""
    return {
        (line["Name"], node, figure): line[figure]
        for period, figure in (("now", "MemoryGiB"), ("day", "Cores"))
        for node, line in lines(site, Period=period)
    }


def test_usage_totals_match_the_containers(lab: Site) -> None:
    last: list[Any] = []

    def agree() -> bool:
        last[:] = told(lab), counted(lab)
        return last[0] == pytest.approx(last[1], rel=0.02)

    try:
        # The site's figures follow the counters by a sample.
        wait_for(agree, timeout_s=180, every_s=2, what="the samples of resting containers")
    finally:
        print(*last, sep="\n")


def test_usage_page_shows_who_fills_a_machine_in_one_click(lab: Site, browser: Browser, cookies: str) -> None:
    wait_for(
        lambda: lab.ask("/dms/node/usage/list", By="deployment")["Total"] == DEPLOYMENT_COUNT,
        timeout_s=60,
        what="usage",
    )
    with open_window(browser, lab, state=cookies) as window:
        page = window.open("/usage/?by=node")
        page.get_by_role("link", name="Who uses gpu").click()
        expect(page.locator("tbody .name")).to_have_count(2)
        expect(page.get_by_role("row", name=PEOPLE[0])).to_contain_text(f"{64 * len(WORK)} MiB")
        expect(page.get_by_role("row", name=PEOPLE[1])).to_contain_text("64 MiB")
        window.open("/usage/?by=node&period=day").get_by_role("link", name="Who uses gpu").click()
        expect(page.get_by_role("heading", level=1)).to_have_text("Usage of gpu")
        expect(page.locator("tbody tr").first).to_contain_text(PEOPLE[0])
        assert window.violations() == []


@pytest.mark.parametrize(
    ("width", "theme"), rotate([(1440, "dark"), (390, "light")], 1, others=pytest.mark.soak)
)
def test_pages_with_much_data_are_accessible_and_do_not_overflow(
    lab: Site, browser: Browser, cookies: str, width: int, theme: str
) -> None:
    nodes = [f"/nodes/{node['id']}/" for node in lab.read("/nodes/")["items"]]
    lists = ["/", "/deployments/", "/nodes/", "/people/", "/teams/", "/queue/", "/audit/", "/admin/"]
    usage = [f"/usage/?by={by}" for by in ("person", "team", "deployment", "deployment&period=week")]
    with open_window(browser, lab, width=width, theme=theme, state=cookies) as window:
        for path in (*lists, *usage, *nodes[:2], "/admin/deployments/deployment/"):
            window.open(path)
            assert (window.violations(), window.overflow() <= 0) == ([], True), path
        assert window.complaints == []
