"""One site with two further machines in namespaces of their own, and another site that uses them; one of them is lost.

Everything is real: each machine has a network, a Docker Engine and a home of its own, and joined by its invitation.
"""

import json
import os
import re
import time
from collections.abc import Iterator
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
from playwright.sync_api import Page, expect

from tests.e2e.browser import Visitor, log_in, open_window, run_chromium, wait_for_deployment_page
from tests.support.multisite.worker_machines import (
    connect_to_engine,
    deploy_ensemble,
    find_running_machines,
    get_node,
    is_running_elsewhere,
    list_containers,
    make_ensemble,
)
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed
from tests.support.trees import find_files_containing

pytestmark = pytest.mark.timeout(600)
# Shorter than usual, and in the same relation: a loss, a lease and the end of what ran under it.
QUICK = {"DMS_JOB_LEASE_S": "12", "DMS_PART_LOST_S": "27"}


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    """Two sites, the first with two workers that nobody has onboarded."""
    for what in ("assets", "chromium", "docker", "postgres"):
        require(what)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in QUICK.items():
            patch.setenv(name, value)
        with create_testbed("--nodes", "2", "--workers", "2", "--no-onboard") as found:
            yield found


@pytest.fixture(scope="module")
def window(bed: Bed) -> Iterator[Visitor]:
    """A browser on the first site, logged in."""
    with run_chromium() as browser, open_window(browser, bed.sites[0]) as opened:
        log_in(opened)
        yield opened


@pytest.fixture(autouse=True)
def mended(bed: Bed) -> Iterator[None]:
    """Every machine is back after each test, and nothing runs."""
    yield
    bed.mend()
    for site in bed.sites:
        for row in site.json("get", "deployments")["items"]:
            if row["status"] not in {"Completed", "Failed"} and not row.get("site"):
                site.cli("stop", row["id"], check=False)
    for site in bed.sites:
        wait_for(partial(idle, site), what=f"nothing to run on {site.name}", timeout_s=90)


def idle(site: BedSite) -> bool:
    return {row["status"] for row in site.json("get", "deployments")["items"]} <= {"Completed", "Failed"}


def peer_ids(bed: Bed) -> dict[str, str]:
    return {item["name"]: item["peer_id"] for item in bed.sites[0].json("get", "nodes")["items"]}


def allocation(site: BedSite, deployment: str) -> dict[str, Any]:
    (found,) = site.json("show", deployment)["allocations"]
    return dict(found)


def seen(window: Visitor, name: str) -> None:
    """Keep pictures where somebody wants to look at them (DMS_PICTURES): both widths, light and dark."""
    if folder := os.environ.get("DMS_PICTURES"):
        for theme in ("light", "dark"):
            window.page.emulate_media(color_scheme=theme)
            for width in (1440, 390):
                window.page.set_viewport_size({"width": width, "height": 900})
                window.page.reload()
                window.page.wait_for_timeout(1000)
                window.page.screenshot(path=str(Path(folder) / f"{name}-{width}-{theme}.png"), full_page=True)
    window.page.emulate_media(color_scheme="light")
    window.page.set_viewport_size({"width": 1440, "height": 900})


def fits(window: Visitor) -> None:
    """Neither wide nor narrow a window scrolls sideways, and nothing keeps anybody from reading it."""
    for width in (390, 1440):
        window.page.set_viewport_size({"width": width, "height": 900})
        window.page.reload()
        wait_for(lambda: window.overflow() <= 0, what=f"{window.page.url} to fit {width} px", timeout_s=10)
    assert window.violations() == []


def onboard(window: Visitor, name: str) -> None:
    page = window.open("/nodes/")
    page.get_by_role("main").get_by_role("link", name=name, exact=True).click()
    page.get_by_role("link", name="Offer this machine", exact=True).click()
    page.get_by_label("CPU").fill("1")
    page.get_by_label("Memory").fill("3")
    page.get_by_label("Disk").fill("1")
    page.get_by_role("button", name="Offer this machine", exact=True).click()
    expect(page.locator("#node-head")).to_contain_text("Ready")


def deploy(window: Visitor, text: str) -> str:
    page = window.open("/deployments/new/?mode=text")
    page.locator("#source").fill(text)
    page.get_by_role("button", name="Deploy", exact=True).click()
    expect(page.locator("#deployment-head .page-title")).to_contain_text("Running", timeout=60_000)
    return wait_for_deployment_page(page)


def row_of(page: Page, name: str) -> Any:
    return page.locator("#nodes tr", has=page.get_by_role("link", name=name, exact=True))


def ledger(bed: Bed, name: str) -> int:
    return int(bed.sites[0].json("resources", "--node", name)["allocated"]["ram_bytes"]) >> 20


def test_two_machines_are_used_from_the_dashboard_and_from_another_site_and_one_is_lost(
    bed: Bed, window: Visitor
) -> None:
    one, two = bed.sites
    lost, stays = bed.workers
    for worker in bed.workers:
        page = window.open("/nodes/")
        expect(row_of(page, worker.name)).to_contain_text("Not offered")
        onboard(window, worker.name)
    peers = peer_ids(bed)

    # A container each through the dashboard, and one more on each for another site, over HTTPS' adapter.
    own = {
        name.name: deploy(window, make_ensemble(f"on-{name.name}", peer=peers[name.name]))
        for name in bed.workers
    }
    theirs = {
        name.name: deploy_ensemble(two, make_ensemble(f"for-site2-{name.name}", peer=peers[name.name]))
        for name in bed.workers
    }
    for worker in bed.workers:
        for key in (own[worker.name], theirs[worker.name]):
            assert find_running_machines(bed, key) == [worker.name]
        assert ledger(bed, worker.name) == 128
        row = allocation(two, theirs[worker.name])
        assert row["status"] == "running"
        wait_for(partial(logged, two, theirs[worker.name]), what="its log over both hops")
    ran = {one.id for one in list_containers(lost)}

    page = window.open("/nodes/")
    page.evaluate("window.stayed = true")
    bed.cli("kill", lost.name)
    killed_at = time.monotonic()  # nothing of it lives any more
    expect(row_of(page, lost.name)).to_contain_text("Not answering", timeout=30_000)
    assert time.monotonic() - killed_at <= 30
    assert page.evaluate("window.stayed") is True
    expect(row_of(page, stays.name)).to_contain_text("Ready")
    fits(window)
    seen(window, "nodes-lost")
    page.get_by_role("link", name=lost.name, exact=True).click()
    expect(page.locator("#node-head")).to_contain_text("Not answering")
    page.get_by_role("link", name="Events", exact=True).click()
    expect(page.locator("#events")).to_contain_text("lost: its worker was last seen")
    fits(window)
    seen(window, "node-lost")
    page = window.open(f"/deployments/{own[lost.name]}/")
    expect(page.locator("#allocations")).to_contain_text("Not answering")
    fits(window)
    seen(window, "deployment-lost")
    window.open(f"/deployments/{own[lost.name]}/details/")
    expect(page.locator("#timeline")).to_contain_text("unknown whether this still runs")
    # Who pins it now hears why not, on this site and on the other.
    for site in bed.sites:
        refused = site.json("plan", "-f", "-", stdin=make_ensemble("x", peer=peers[lost.name]), check=False)
        assert "presence" in {reason["check"] for reason in refused["reasons"]}, refused
    # The other site is told as well, while its share goes on.
    wait_for(
        lambda: "is lost" in told(two, theirs[lost.name]), what="the other site to be told", timeout_s=20
    )
    assert allocation(two, theirs[stays.name])["standing"] == "running"

    bed.cli("start", lost.name)
    page = window.open("/nodes/")
    expect(row_of(page, lost.name)).to_contain_text("Ready", timeout=30_000)
    assert {one.id for one in list_containers(lost)} == ran
    for name in (own[lost.name], theirs[lost.name]):
        assert find_running_machines(bed, name) == [lost.name]
    row = allocation(one, own[lost.name])
    assert (row["standing"], row["attempt"]) == ("running", 1)
    assert ledger(bed, lost.name) == 128
    wait_for(lambda: "is back" in told(two, theirs[lost.name]), what="its return to be told", timeout_s=20)
    assert allocation(two, theirs[lost.name])["attempt"] == 1
    page = window.open(f"/deployments/{own[lost.name]}/")
    expect(page.locator("#allocations")).to_contain_text("Running")
    expect(page.locator("#log-text")).to_contain_text("tick")
    fits(window)
    seen(window, "deployment-back")
    for site, keys in ((one, own), (two, theirs)):
        for key in keys.values():
            site.cli("stop", key, "--wait")
    assert [list_containers(worker, running=False) for worker in bed.workers] == [[], []]
    assert [ledger(bed, worker.name) for worker in bed.workers] == [0, 0]
    # The address is not one of https: the browser says which headers count for nothing there.
    assert [line for line in window.complaints if "trustworthy-origin" not in line] == []


def logged(site: BedSite, deployment: str) -> bool:
    return "tick" in site.cli("logs", deployment).stdout


def told(site: BedSite, deployment: str) -> str:
    return "\n".join(event["text"] for event in site.json("show", deployment)["events"])


def moving(bed: Bed, window: Visitor) -> tuple[str, BedSite, BedSite]:
    """Run something that is placed anew when it is lost; return it, its machine, and the one that is free."""
    for worker in bed.workers:
        if not get_node(bed, worker.name)["onboarded"]:
            onboard(window, worker.name)
    peers = peer_ids(bed) | {"site2": bed.sites[1].json("status")["peer_id"]}
    others = [peers["site1"], peers["site2"]]
    tree = json.loads(make_ensemble("moves", failure_recovery="redeploy")) | {"exclude_peers": others}
    key = deploy_ensemble(bed.sites[0], json.dumps(tree))
    (name,) = find_running_machines(bed, key)
    machine, free = sorted(bed.workers, key=lambda one: one.name != name)
    return key, machine, free


def moment(text: str) -> datetime:
    return datetime.fromisoformat(re.sub(r"\.(\d{6})\d*Z$", r".\1+00:00", text))


def test_cut_off_machine_stops_its_work_before_the_replacement_starts(bed: Bed, window: Visitor) -> None:
    key, machine, free = moving(bed, window)
    rest = [one.name for one in (*bed.sites, *bed.workers) if one.name != machine.name]
    (first,) = list_containers(machine, key)
    bed.cli("partition", f"{machine.name}|{','.join(rest)}")
    wait_for(
        lambda: is_running_elsewhere(bed, key, machine.name), what="its new place", timeout_s=120, every_s=1
    )
    assert find_running_machines(bed, key) == [free.name]
    (second,) = list_containers(free, key)
    with connect_to_engine(machine) as client:
        ended = moment(client.containers.get(first.id).attrs["State"]["FinishedAt"])
    assert ended < moment(second.attrs["State"]["StartedAt"])
    row = allocation(bed.sites[0], key)
    assert (row["node"], row["status"], row["attempt"]) == (free.name, "running", 2)
    assert (ledger(bed, machine.name), ledger(bed, free.name)) == (0, 64)

    bed.cli("heal")
    wait_for(
        lambda: get_node(bed, machine.name)["state"] == "ready", what="its return", timeout_s=90, every_s=1
    )
    assert list_containers(machine, key, running=False) == []
    assert find_running_machines(bed, key) == [free.name]
    assert allocation(bed.sites[0], key)["attempt"] == 2
    assert ledger(bed, machine.name) == 0


def test_worker_node_gets_secrets_of_its_own_site_and_of_other_sites(bed: Bed, window: Visitor) -> None:
    worker = bed.workers[0]
    if not get_node(bed, worker.name)["onboarded"]:
        onboard(window, worker.name)
    value = "s3cr3t-for-a-further-machine"
    tree = json.loads(make_ensemble("secretive", peer=peer_ids(bed)[worker.name]))
    run = tree["allocations"]["box"]["execution"]
    run |= {"cmd": ["sh", "-c", 'echo "is $T"; sleep 600'], "environment": ["T=${secret:TOKEN}"]}
    for site in bed.sites:
        site.cli("secrets", "set", "TOKEN", stdin=value)
        key = deploy_ensemble(site, json.dumps(tree))
        (box,) = list_containers(worker, key)
        assert f"T={value}" in box.attrs["Config"]["Env"]
        wait_for(lambda site=site, key=key: "is" in site.cli("logs", key).stdout, what="its log")
        assert site.cli("logs", key).stdout == "is ***\n"
        site.cli("stop", key, "--wait")
        assert site.cli("logs", key).stdout == "is ***\n"
        site.cli("secrets", "delete", "TOKEN", "--force")
    assert find_files_containing(value, *(one.home for one in (*bed.sites, *bed.workers))) == []


def test_broker_refuses_a_worker_without_a_password(bed: Bed) -> None:
    address = bed.sites[0].address
    assert httpx.get(f"{bed.sites[0].url}/livez", timeout=60, trust_env=False).status_code == 200
    asked = (
        f"import socket, ssl; s = socket.create_connection(('{address}', 6379), 50); "
        "s = ssl._create_unverified_context().wrap_socket(s); "
        "s.sendall(b'PING\\r\\n'); print(s.recv(64))"
    )
    assert "NOAUTH" in bed.workers[0].within("python3", "-c", asked)
