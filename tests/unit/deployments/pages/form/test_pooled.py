"""The form offers the machines of other sites, and asks those sites seldom."""

from collections.abc import Iterator
from typing import Any

import pytest
from django.core.cache import cache
from django.test import Client

from capabilities.rules.refusal import Refusal
from deployments.models import Deployment
from deployments.pages.form import recent_bids
from deployments.pages.form.draft import find_site_template
from deployments.pages.form.rules import Fit
from dmsweb.accounts.services import create_user
from node.models import Peer
from tests.support.deployments.fake_provider import FakeProvider

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
NEW, SUMMARY = "/deployments/new/", "/deployments/new/summary/"


@pytest.fixture
def browser(there: FakeProvider) -> Iterator[Client]:
    there.price = "0.30"
    client = Client()
    client.force_login(create_user("bob", "correct horse battery"))
    cache.clear()
    yield client
    cache.clear()


def fields(**values: str) -> dict[str, Any]:
    given = {
        f"field-{name}": value for name, value in (find_site_template("container").samples | values).items()
    }
    return {"mode": "form", "template": "container", **given}


def test_a_lent_machine_is_offered_with_owner_and_price_and_needs_consent(browser, there):
    owner, form = Peer.objects.get().name, fields(node=there.peer_id)
    answer = browser.post(SUMMARY, form)
    summary, lent = answer.context["summary"], answer.context["places"][-1]
    assert (lent.peer_id, lent.owner, lent.fit, lent.price) == (there.peer_id, owner, Fit.NOW, "0.30 EUR/h")
    assert (summary.owners, summary.costs) == ([(owner, True)], "0.30 EUR")
    assert b"can read the files and secrets of this work" in answer.content
    asked = browser.post(NEW, form)
    assert b'id="summary-consent" tabindex="-1" autofocus' in asked.content
    assert not Deployment.objects.exists()
    assert browser.post(NEW, form | {"accept": there.other.did}).status_code == 302


def test_opening_the_page_waits_for_no_other_site(browser, there):
    page = browser.get(NEW)
    assert (page.context["places"][-1].fit, page.context["pending"], there.told) == (Fit.ASKING, True, [])


def test_typing_requests_bids_only_for_changed_amounts_and_is_rate_limited(browser, there, monkeypatch):
    browser.post(SUMMARY, fields())
    first = len(there.told)
    browser.post(SUMMARY, fields(name="other", image="other:1", command="true"))
    assert there.told == ["request"] * first
    monkeypatch.setattr(recent_bids, "REQUESTS_MAX", first + 1)
    assert not browser.post(SUMMARY, fields(cores="2")).context["pending"]
    last = browser.post(SUMMARY, fields(cores="3")).context
    assert (last["pending"], last["summary"].fit, len(there.told)) == (True, Fit.ASKING, first + 1)


def test_a_site_that_does_not_answer_is_asked_once(browser, there):
    there.refuses["request"] = Refusal("busy", "not now", status=409)
    lent = browser.post(SUMMARY, fields()).context["places"][-1]
    assert (lent.fit, there.told) == (Fit.SILENT, ["request"])
    assert "not now" in lent.why


def test_own_machines_option_neither_offers_nor_asks_other_sites(browser, there):
    form = fields() | {"machines": "own"}
    answer = browser.post(SUMMARY, form).context
    assert [one.owner for one in answer["places"]] == [""] and there.told == []
    assert "--own-machines" in answer["command"]
    browser.post(NEW, form)
    assert Deployment.objects.get().machines == "own"
