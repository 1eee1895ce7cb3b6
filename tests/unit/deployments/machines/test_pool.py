"""Machines lists own and lent machines, and shows no old answer as a fact."""

import re

import pytest
from django.core.cache import cache
from django.test import Client

from capabilities.rules.refusal import Refusal
from deployments.bids.rules.signed import BidTerms, GpuKind
from deployments.bids.services.bid_terms import count_gpu_kinds
from deployments.ensemble.parse import parse_ensemble
from deployments.machines import pool
from deployments.models import Deployment
from dmsweb.accounts.services import create_user
from dmsweb.sockets.live import filter_allowed_groups
from node.machines.rules.gpu_state import find_gpu_states
from node.machines.rules.hardware import GpuUse
from node.machines.rules.resources import Gpu
from tests.support.guest_accounts import make_guest_account

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
LIVE = {"X-Live": "1"}


@pytest.fixture
def browser(there):
    there.price = "0.30"
    client = Client()
    client.force_login(create_user("bob", "correct horse battery"))
    cache.clear()
    yield client
    cache.clear()


def sites(browser, query="", **more):
    return browser.get(f"/nodes/{query}", **more).context["pool"].sites


def test_the_page_waits_for_no_site_and_its_live_update_asks_once(browser, there):
    _, other = sites(browser)
    assert (other.current, other.machines, there.told) == (False, [], [])
    for _ in range(3):
        page = browser.get("/nodes/", headers=LIVE)
    (machine,) = page.context["pool"].sites[1].machines
    assert (machine.peer_id, machine.state, machine.price) == (there.peer_id, "ready", "0.30 EUR")
    assert there.told == ["request"]
    assert f"/deployments/new/?on={there.peer_id}" in page.text


def test_a_site_that_stops_answering_keeps_its_figures_but_takes_no_work(browser, there, monkeypatch):
    def silent(*_):
        raise Refusal("no_answer", "it is switched off")

    sites(browser, "?ask")
    cache.delete(f"pool-asked:{there.other.did}")
    monkeypatch.setattr(pool, "send_bid_request", silent)
    page = browser.get("/nodes/?ask")
    other = page.context["pool"].sites[1]
    assert (other.current, other.why, len(other.machines)) == (False, "it is switched off", 1)
    assert "Figures of" in page.text and f"?on={there.peer_id}" not in page.text


def test_site_whose_machines_take_no_work_is_not_said_to_lend(browser, there):
    there.declines = [{"check": "onboarding", "message": "machine is not offered"}]
    page = browser.get("/nodes/?ask").text
    assert "Lends you nothing at present" in page and "Lends to you" not in page


def test_filters_hide_machines_and_invalid_filters_are_ignored(browser):
    assert not any(site.did for site in sites(browser, "?ask&no_charge=1"))
    assert sites(browser, "?gpu=1") == sites(browser, "?cores=9999") == []
    assert len(sites(browser, "?cores=many")) == 2


def test_deploy_here_pins_the_machine_for_a_form_and_a_compose_file(browser, there):
    assert browser.get(f"/deployments/new/?template=jupyterlab&on={there.peer_id}").context["asked"].pinned
    form = {"source": "services: {web: {image: nginx}}", "on": there.peer_id, "accept": there.other.did}
    assert browser.post("/deployments/new/", form).status_code == 302
    assert [
        node.peer
        for node in parse_ensemble(Deployment.objects.get().source).require_ensemble().nodes.values()
    ] == [there.peer_id]


def test_bid_counts_a_gpu_as_free_only_if_entirely_unused():
    whole, half = (Gpu(1, "NVIDIA", "L4", vram_bytes=size) for size in (24, 12))
    idle = Gpu(0, "NVIDIA", "L4", vram_bytes=24)
    kinds = count_gpu_kinds(find_gpu_states((idle, whole), (GpuUse(idle), GpuUse(whole)), held=[half]))
    assert kinds == (GpuKind("NVIDIA L4", 24, free=1, offered=2),)
    assert BidTerms.parse(BidTerms(gpus=kinds).document()).gpus == kinds


def test_home_page_loads_totals_separately_and_includes_lent_machines(browser, there):
    assert "being asked" in browser.get("/").text and there.told == []
    assert "on one machine" in browser.get("/free/").text and there.told == ["request"]


@pytest.mark.usefixtures("browser")
def test_guest_account_may_subscribe_to_a_group_that_loads_the_totals_of_home():
    guest, client = make_guest_account(), Client()
    client.force_login(guest.user)
    for path in ("/", "/free/"):
        (groups,) = re.findall(r'id="pool-totals" data-live-group="([^"]*)"', client.get(path).text)
        assert filter_allowed_groups(guest, groups.split())
