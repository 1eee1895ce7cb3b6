"""Two real sites sign a contract in the browser, agree on what ran, record the payment, and limit further work."""

import json
import re
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest
from playwright.sync_api import expect

from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support.engine import connect_to_engine
from tests.support.live.operations import deploy, make_ensemble, shut_down, wait_for_status
from tests.support.live.site_pair import sites
from tests.support.services import wait_for
from workers.executors.base import LABEL

__all__ = ["sites"]

pytestmark = pytest.mark.timeout(600)
A_SECOND = Decimal("0.01")
TASK = make_ensemble("until [ -e /tmp/end ]; do sleep 0.2; done", kind="task")
ENDLESS_TASK = make_ensemble("trap exit TERM; sleep 600 & wait", kind="task")


@pytest.fixture(scope="module")
def windows(sites):
    with (
        run_chromium() as browser,
        open_window(browser, sites[0]) as lab,
        open_window(browser, sites[1]) as owner,
    ):
        for window in (lab, owner):
            log_in(window)
        yield lab, owner
        assert lab.complaints + owner.complaints == []


def check_page(window):
    """Check a page on a desk and on a phone."""
    assert window.violations() == []
    window.page.set_viewport_size({"width": 390, "height": 800})
    assert window.overflow() <= 0, window.page.url
    window.page.set_viewport_size({"width": 1440, "height": 900})


def submit(site, contract, *words):
    """Give a command a task under the contract, and return its result or its refusal."""
    ensemble = ENDLESS_TASK | {"contracts": {"main": {"did": contract}}}
    return site.json(*words, "-f", "-", stdin=json.dumps(ensemble), check=False)


def list_running_containers(engine, deployment):
    labels = [f"{LABEL}.deployment={deployment}", f"{LABEL}.allocation"]
    return engine.containers.list(filters={"label": labels}, ignore_removed=True)


@pytest.fixture(scope="module")
def contract(windows):
    """The DID of a contract that both sites have signed in the browser."""
    lab, owner = windows
    page = lab.open("/costs/contracts/")
    page.get_by_role("link", name="New contract").click()
    page.get_by_label("Way to pay").select_option("pay_per_time_utilization")
    expect(page.get_by_label("For a core")).to_be_hidden()
    page.get_by_label("Amount").fill(str(A_SECOND))
    page.get_by_label("For each").select_option("second")
    page.get_by_label("Cores").fill("1")
    page.get_by_label("Last day").fill(f"{datetime.now(UTC) + timedelta(days=30):%Y-%m-%d}")
    page.get_by_label("Notice", exact=True).fill("20s")
    check_page(lab)
    other = owner.open("/costs/contracts/")
    page.get_by_role("button", name="Sign and propose").click()
    other.get_by_role("link", name=re.compile("^Work for ")).click()
    other.get_by_role("button", name="Accept and sign").click()
    expect(page.locator("h1")).to_contain_text("Active")
    did = page.locator("#terms .copy").get_attribute("data-copy")
    for window in windows:
        window.page.goto("about:blank")  # a live page would complain of a stopped site
    return did


@pytest.fixture(scope="module")
def runtime_s(sites, contract):
    """The seconds of a task under the contract. It ends while its site is down, so only the engine knows when."""
    here, there = sites
    key = deploy(here, TASK | {"contracts": {"main": {"did": contract}}})
    wait_for_status(here, key, "Running")
    port = str(there.document["port"])
    there.cli("site", "down")
    with closing(connect_to_engine()) as engine:
        (task,) = list_running_containers(engine, key)
        task.exec_run(["touch", "/tmp/end"])
        task.wait(timeout=60)
        task.reload()
    there.up("--port", port)
    wait_for_status(here, key, "Completed")
    start, end = (datetime.fromisoformat(task.attrs["State"][name]) for name in ("StartedAt", "FinishedAt"))
    return Decimal((end - start).total_seconds())


@pytest.fixture(scope="module")
def statement_id(sites, windows, runtime_s):
    _, owner = windows
    page = owner.open("/costs/")
    page.locator("#cost-sites").get_by_role("link").first.click()
    page.get_by_role("button", name="Sign a statement now").click()
    expect(page.locator("h1")).to_contain_text("Unpaid", timeout=120_000)
    number = page.url.split("/")[-2]
    wait_for(lambda: sites[0].json("costs", "show", number)["State"] == "unpaid", what="the second signature")
    return number


def test_lender_can_refuse_work_without_a_contract(sites, contract):
    here, there = sites
    there.cli("preferences", "--set", "require_contracts_for_deployment=true")
    there.cli("capability", "--price", "500 EUR per core")

    assert "only under a contract" in json.dumps(wait_for_status(here, deploy(here, TASK), "Failed"))


def test_both_sites_sign_for_the_real_runtime_at_the_price_of_the_contract(
    sites, contract, runtime_s, statement_id, tmp_path
):
    here, there = sites
    ours, theirs = (site.cli("costs", "show", statement_id, "--signed").stdout for site in sites)

    assert ours == theirs
    body = json.loads(ours)["statement"]
    (line,), (total,) = body["lines"], body["totals"]
    assert (line["provider"], line["contract"], line["person_name"]) == (line["requestor"], contract, "")
    # An instance counts in whole seconds, so it is less than one off.
    assert abs(Decimal(total["amount"]) - runtime_s * A_SECOND) <= A_SECOND, (total, runtime_s)
    (given,), (taken,) = (site.json("costs", "month", body["start"][:7])["Sites"] for site in (there, here))
    assert given["Given"]["Amounts"] == taken["Taken"]["Amounts"] == [total]
    (file := tmp_path / "statement.json").write_text(ours)
    assert "both sites have signed" in here.cli("costs", "verify", str(file), "--home", str(tmp_path)).stdout


def test_payment_is_marked_and_confirmed_in_the_browser(windows, statement_id):
    paying, page = (window.open(f"/costs/statements/{statement_id}/") for window in windows)

    paying.get_by_role("button", name="Mark as paid").click()
    paying.get_by_label("Reference").fill("<b>transfer 7</b>")
    paying.get_by_role("button", name="It is paid").click()
    expect(page.locator("#due")).to_contain_text("<b>transfer 7</b>")
    page.get_by_role("button", name="Confirm the payment").click()

    expect(paying.locator("#due")).to_contain_text("has confirmed that")


@pytest.mark.usefixtures("runtime_s")
def test_metered_work_uses_up_a_budget(sites, contract):
    here, _ = sites
    here.cli("costs", "budget", "set", "admin", f"{A_SECOND} EUR")
    refusal = submit(here, contract, "deploy")
    here.cli("costs", "budget", "remove", "admin")

    assert refusal["type"] == "urn:dms:problem:budget_used_up"


@pytest.fixture
def price_limit(sites):
    """A limit below the price of the contract, which is 36 EUR an hour."""
    sites[0].cli("costs", "ask-above", "1 EUR")
    yield
    sites[0].cli("costs", "ask-above", "")


@pytest.mark.usefixtures("price_limit")
def test_price_above_the_users_limit_needs_confirmation(sites, contract):
    refusal = submit(sites[0], contract, "deploy")

    assert refusal["type"] == "urn:dms:problem:price_above_limit"
    assert "it costs 36 EUR an hour; your limit is 1 EUR an hour" in refusal["detail"]


@pytest.mark.usefixtures("price_limit")
def test_confirmed_work_runs_until_the_guest_hours_end(sites, contract, docker_client):
    here, there = sites
    key = submit(here, contract, "deploy", "--yes")["id"]
    wait_for_status(here, key, "Running")
    assert list_running_containers(docker_client, key)
    hours = {"open": [{"days": [f"{datetime.now(UTC) + timedelta(days=3):%a}".lower()]}]}

    there.cli("preferences", "--set", f"guest_hours={json.dumps(hours)}")

    wait_for(lambda: not list_running_containers(docker_client, key), timeout_s=60, what="the eviction")
    assert "for its owners now" in json.dumps(submit(here, contract, "plan")["reasons"])
    shut_down(here, key)


def test_notice_of_the_lender_closes_the_contract_for_new_work(sites, contract):
    here, there = sites

    there.cli("costs", "contract", "terminate", contract)

    wait_for(
        lambda: here.json("costs", "contract", "show", contract).get("termination_started"), what="the notice"
    )
    assert submit(here, contract, "deploy")["type"] == "urn:dms:problem:contract_ended"
