"""Two real sites sign a contract in the browser, and agree on what ran under it, whatever happened meanwhile."""

import json
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import docker
import pytest
from playwright.sync_api import expect

from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support.history import list_runs
from tests.support.multisite.deployments import (
    WEB,
    deploy,
    get_held_resources,
    get_peer_id,
    get_placement,
    get_status,
    write_ensemble,
)
from tests.support.services import wait_for
from tests.support.testbed import create_testbed
from workers.executors.base import LABEL

pytestmark = pytest.mark.timeout(900)
A_SECOND = Decimal("0.01")
WAITS = "trap exit TERM; until [ -e /tmp/end ]; do sleep 0.2; done"


@pytest.fixture(scope="module")
def bed():
    with create_testbed("--nodes", "2") as found:
        yield found


@pytest.fixture(scope="module")
def windows(bed):
    with (
        run_chromium() as browser,
        open_window(browser, bed.sites[0]) as lab,
        open_window(browser, bed.sites[1]) as owner,
    ):
        for window in (lab, owner):
            log_in(window)
        yield lab, owner


def looked_at(window):
    """Check a page on a desk and on a phone."""
    assert window.violations() == []
    window.page.set_viewport_size({"width": 390, "height": 800})
    assert window.overflow() <= 0, window.page.url
    window.page.set_viewport_size({"width": 1440, "height": 900})


def work(did, version="1", **more):
    execution = WEB["execution"] | {"cmd": ["sh", "-c", WAITS]}
    web = WEB | {"execution": execution | {"environment": [f"VERSION={version}"]}}
    allocations = {"web": web} | {
        name: WEB | {"type": kind, "execution": execution} for name, kind in more.items()
    }
    return {
        "metadata": {"name": "survey"},
        "contracts": {"main": {"did": did}} if did else {},
        "allocations": allocations,
        "nodes": {"n": {"allocations": list(allocations)}},
    }


def signed_in_the_browser(lab, owner):
    page = lab.open("/costs/contracts/")
    page.get_by_role("link", name="New contract").click()
    page.get_by_label("Way to pay").select_option("pay_per_time_utilization")
    expect(page.get_by_label("For a core")).to_be_hidden()
    page.get_by_label("Amount").fill(str(A_SECOND))
    page.get_by_label("For each").select_option("second")
    page.get_by_label("Cores").fill("1")
    page.get_by_label("Last day").fill(f"{datetime.now(UTC) + timedelta(days=30):%Y-%m-%d}")
    page.get_by_label("Notice", exact=True).fill("20s")
    looked_at(lab)
    other = owner.open("/costs/contracts/")
    page.get_by_role("button", name="Sign and propose").click()
    other.get_by_role("link", name="Work for site1").click()
    looked_at(owner)
    other.get_by_role("button", name="Accept and sign").click()
    expect(page.locator("h1")).to_contain_text("Active")
    looked_at(lab)
    return page.locator("#terms .copy").get_attribute("data-copy")


def test_both_statements_match_real_runtimes_after_an_update_a_kill_and_an_outage(bed, windows, tmp_path):
    (here, there), (lab, owner), begin = bed.sites, windows, time.time()
    did = signed_in_the_browser(lab, owner)
    for window in windows:
        window.page.goto("about:blank")  # a live page would complain of the kill
    there.cli("preferences", "--set", "require_contracts_for_deployment=true")
    there.cli("capability", "--price", "500 EUR per core")
    without = work("") | {"nodes": {"n": {"allocations": ["web"], "peer": get_peer_id(there)}}}
    assert "only under a contract" in json.dumps(deploy(here, write_ensemble(tmp_path, without), ok=False))

    key = deploy(here, write_ensemble(tmp_path, work(did, fit="task")), "--name", "survey-2")["id"]
    assert get_placement(here, key) == {"n": get_peer_id(there)}
    here.cli(
        "apply", "-f", write_ensemble(tmp_path, work(did, "2", fit="task")), "--name", "survey-2", "--wait"
    )

    # The task ends while its site is dead, so only the engine knows when.
    bed.cli("kill", there.name)
    with closing(docker.DockerClient(there.docker)) as engine:
        (task,) = (
            one
            for one in engine.containers.list()
            if one.labels.get(f"{LABEL}.allocation", "").endswith(".fit")
        )
        task.exec_run(["touch", "/tmp/end"])
        task.wait(timeout=60)
    bed.cli("start", there.name)
    wait_for(lambda: "fit finished" in here.cli("show", key).stdout, what="the task's end", timeout_s=120)

    # The service runs on until its provider hears of the stop.
    bed.cli("partition", "site1|site2")
    here.ask("/dms/node/deployment/shutdown", ID=key)
    wait_for(lambda: get_status(here, key) == "Completed", what="the unconfirmed end", timeout_s=120)
    bed.cli("heal")
    wait_for(lambda: here.read(f"/deployments/{key}/")["outcome"] == "stopped", what="the end", timeout_s=180)
    runs = [
        one
        for one in list_runs(there.docker, begin, time.time(), f"{LABEL}.allocation")
        if key in one.allocation
    ]
    assert (len(runs), all(one.until for one in runs)) == (3, True), runs

    page = owner.open("/costs/")
    looked_at(owner)
    with page.expect_download() as download:
        page.get_by_role("link", name="CSV").click()
    assert ",site1,given,person " in download.value.path().read_text()
    page.locator("#cost-sites").get_by_role("link", name="site1").click()
    page.get_by_role("button", name="Sign a statement now").click()
    expect(page.locator("h1")).to_contain_text("Unpaid", timeout=120_000)
    looked_at(owner)
    number = page.url.split("/")[-2]
    wait_for(lambda: here.json("costs", "show", number)["State"] == "unpaid", what="the second signature")
    ours, theirs = (site.cli("costs", "show", number, "--signed").stdout for site in bed.sites)
    assert ours == theirs
    body = json.loads(ours)["statement"]
    (line,), (total,) = body["lines"], body["totals"]
    assert (line["provider"], line["contract"], line["person_name"]) == (line["requestor"], did, "")
    # Each instance counts in whole seconds, so it is less than one off.
    by_the_engine = Decimal(sum(one.until - one.since for one in runs)) / 10**9 * A_SECOND
    assert abs(Decimal(total["amount"]) - by_the_engine) <= len(runs) * A_SECOND, (total, by_the_engine)
    (given,), (taken,) = (site.json("costs", "month", body["start"][:7])["Sites"] for site in (there, here))
    assert given["Given"]["Amounts"] == taken["Taken"]["Amounts"] == [total]
    (file := tmp_path / "statement.json").write_text(ours)
    assert "both sites have signed" in here.cli("costs", "verify", str(file), "--home", str(tmp_path)).stdout

    paying = lab.open(f"/costs/statements/{number}/")
    paying.get_by_role("button", name="Mark as paid").click()
    paying.get_by_label("Reference").fill("<b>transfer 7</b>")
    paying.get_by_role("button", name="It is paid").click()
    expect(page.locator("#due")).to_contain_text("<b>transfer 7</b>")
    page.get_by_role("button", name="Confirm the payment").click()
    expect(paying.locator("#due")).to_contain_text("site2 has confirmed that")
    # The sites of a test-bed have no TLS, so the browser ignores one header.
    assert [one for one in lab.complaints + owner.complaints if "Cross-Origin-Opener-Policy" not in one] == []


def rented(here, there, notice):
    terms = ("--model", "fixed_rental", "--fee", "864", "--period", "day", "--currency", "chf", "--end", "1d")
    did = there.json("contract", "new", "--requestor", "site1", *terms, "--notice", notice)["contract_did"]
    wait_for(lambda: here.cli("contract", "accept", did, check=False).returncode == 0, what="the proposal")
    wait_for(lambda: there.json("contract", "show", did)["current_state"] == "ACTIVE", what="the acceptance")
    return did


def test_work_continues_under_the_next_contract_and_moves_back_when_the_last_one_ends(bed, tmp_path):
    here, there = bed.sites
    first, second = rented(here, there, "5s"), rented(here, there, "30s")
    key = deploy(here, write_ensemble(tmp_path, work(first)), "--name", "tenant")["id"]
    both = work(first) | {"contracts": {"old": {"did": first}, "new": {"did": second}}}
    here.cli("apply", "-f", write_ensemble(tmp_path, both), "--name", "tenant", "--wait")
    (before,) = get_held_resources(there)[1]

    def runs_on_site(site):
        running = [one for one in get_held_resources(site)[1] if one != before]
        return (
            running
            and get_status(here, key) == "Running"
            and get_placement(here, key) == {"n": get_peer_id(site)}
        )

    here.cli("contract", "terminate", first)
    wait_for(lambda: runs_on_site(there), what="its place under the next contract", timeout_s=180)
    there.cli("contract", "terminate", second)
    wait_for(lambda: runs_on_site(here) and not get_held_resources(there)[1], what="the move", timeout_s=180)
    wait_for(lambda: "must_move" in here.cli("notice", "list", "--json").stdout, what="the notice")
    late = here.json("deploy", "-f", write_ensemble(tmp_path, work(second)), "--name", "late", check=False)
    assert "contract_ended" in json.dumps(late)
