"""The form offers the machines of other sites, and asks those sites seldom."""

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest
from django.core.cache import cache
from django.test import Client

from capabilities.rules.refusal import Refusal
from deployments.consent.selectors import list_accepted_sites
from deployments.models import Array, Deployment, Schedule
from deployments.pages.form import summary as recent_bids
from deployments.pages.form.draft import find_site_template
from deployments.pages.form.rules import Fit
from dmsweb.accounts.services import create_user
from node.models import Peer
from tests.support.deployments.factories import make_allocation, make_ensemble
from tests.support.deployments.fake_provider import FakeProvider

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
NEW, SUMMARY = "/deployments/new/", "/deployments/new/summary/"
PLACES = "/account/machines/"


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


def read_hidden_fields(page: Any) -> dict[str, str]:
    return dict(re.findall(r'<input type="hidden"[^>]* name="([^"]+)" value="([^"]*)"', page.text))


@pytest.mark.parametrize(
    ("options", "model"),
    [({}, Deployment), ({"when": "@daily"}, Schedule), ({"array-indices": "0-1"}, Array)],
)
def test_form_does_not_submit_above_the_price_that_it_showed(browser, there, options, model):
    job = json.dumps(make_ensemble({"one": make_allocation("task")}))
    there.price, form = "0", {"source": job, "on": there.peer_id, "accept": there.other.did} | options
    page = browser.post(SUMMARY, form)
    assert "No charge" in page.text
    for price, before in (("0.30", "no charge"), ("0.40", "0.30 EUR an hour")):
        there.price = price
        page = browser.post(NEW, form | read_hidden_fields(page))
        assert (
            f"Not deployed yet: it costs {price} EUR an hour now, but the form showed {before}" in page.text
        )
    assert not model.objects.exists()
    there.price = "0.35"
    assert browser.post(NEW, form | read_hidden_fields(page)).status_code == 302
    assert model.objects.exists()


def test_review_does_not_apply_above_the_price_that_it_showed(browser, there):
    browser.post(NEW, fields(node=there.peer_id, image="web:1") | {"accept": there.other.did})
    deployment = Deployment.objects.get()
    change = f"/deployments/{deployment.pk}/change/"
    form = {"source": deployment.source.replace("web:1", "web:2"), "base": 1}
    page = browser.post(change, form)
    there.price = "5"
    page = browser.post(change, read_hidden_fields(page) | form | {"apply": 1})
    assert "it costs 5 EUR an hour now, but the form showed 0.30 EUR an hour" in page.text
    assert deployment.versions.count() == 1
    page = browser.post(change, read_hidden_fields(page) | form | {"apply": 1})
    assert "now, but the form showed" not in page.text


def test_question_about_another_owner_is_repeated_if_the_price_has_changed(browser, there):
    browser.post(NEW, fields(node=there.peer_id) | {"accept": there.other.did})
    browser.post(PLACES, {"withdraw": there.other.did})
    deployment = Deployment.objects.get()
    answer = {"deployment": deployment.pk, "accept": there.other.did}
    page = browser.post(PLACES, answer | {f"price:{there.other.did}": "free"})
    assert "The price has changed" in page.text and "0.30 EUR an hour" in page.text
    assert not list_accepted_sites(deployment.owner)
    assert browser.post(PLACES, answer | read_hidden_fields(page)).status_code == 302
    assert there.other.did in list_accepted_sites(deployment.owner)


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
