"""The sum for an hour is the same in bids, plans and pages, and people are asked above their limit."""

import json

import pytest

from capabilities.rules.refusal import Refusal
from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.allocations.services.reports import record_allocation_end
from deployments.engine.advance import deployment_advance
from deployments.models import Bid, Deployment, PriceLimit
from node.actors.invocation import invoke
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments.factories import make_allocation, make_ensemble, submit_ensemble
from tests.support.random_words import strip_random_words

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
LAB = {"amount": "0", "currency": "EUR", "core": "0.02", "memory": "0.04"}
# Two times half a core and a quarter of a GiB.
TREE = make_ensemble({"one": make_allocation("service"), "two": make_allocation("service")})
SUM = "0.04 EUR an hour"


@pytest.fixture(autouse=True)
def priced(people, monkeypatch: pytest.MonkeyPatch) -> None:
    """What this machine happens to have free is not the test's business."""
    monkeypatch.setattr(OUTSIDE, "probe", None)
    Node.objects.update(price=LAB)


def test_bid_and_plan_show_the_same_price_and_pages_show_none_for_own_machines(people):
    bob = people.identity("bob")
    plan = invoke(
        identity=bob, path="/dms/node/deployment/plan", payload={"Ensemble": TREE}, source="rest"
    ).wire()
    amount = {"amount": "0.04", "currency": "EUR"}
    assert plan["price"] == {"amounts": [amount], "unpriced": 0, "words": SUM}
    assert [item["price"] for item in plan["placements"]] == [amount]
    people.node.refresh_from_db()
    deployment = submit_ensemble(people.node, bob, TREE)
    deployment_advance(deployment.pk)
    (bid,) = Bid.objects.filter(request__deployment=deployment)
    assert bid.bid["Terms"]["Price"] == amount
    browser = people.client("bob")
    assert SUM not in browser.get(f"/deployments/{deployment.pk}/").content.decode()
    assert browser.get(f"/api/v1/deployments/{deployment.pk}/").json()["price"] == plan["price"]
    form = {"source": json.dumps(TREE)}
    assert "EUR" not in strip_random_words(browser.post("/deployments/new/", form | {"plan": "1"}).text)
    assert "No charge" in browser.post("/deployments/new/summary/", form).content.decode()


def test_form_asks_for_confirmation_above_the_price_limit(people):
    browser, form = people.client("bob"), {"source": json.dumps(TREE)}
    browser.post("/account/price/", {"limit": "0.03 eur"})
    assert 'value="0.03 EUR"' in browser.get("/account/quota/").content.decode()
    asked = browser.post("/deployments/new/", form).content.decode()
    assert f"it costs {SUM}; your limit is 0.03 EUR an hour" in asked
    assert not Deployment.objects.exists()
    agreed = {"agreed": f"it costs {SUM}; your limit is 0.03 EUR an hour"}
    assert f'name="agreed" value="{agreed["agreed"]}"' in asked
    Node.objects.update(price=LAB | {"amount": "9"})
    asked_again = browser.post("/deployments/new/", form | agreed).text
    assert "The price has changed" in asked_again and "it costs 9.04 EUR" in asked_again
    Node.objects.update(price=LAB)
    assert browser.post("/deployments/new/", form | agreed).status_code == 302
    browser.post("/account/price/", {"limit": "0.04 EUR"})
    assert browser.post("/deployments/new/", form).status_code == 302
    assert Deployment.objects.count() == 2
    browser.post("/account/price/", {"limit": "much"})
    assert PriceLimit.objects.get().amount == "0.04"
    browser.post("/account/price/", {"limit": ""})
    assert not PriceLimit.objects.exists()


@pytest.mark.parametrize(("price", "said"), [(LAB, f"it costs {SUM}"), ({}, f"it cost {SUM} the last time")])
def test_restart_asks_for_confirmation_above_the_price_limit(people, price, said):
    people.node.refresh_from_db()
    deployment = submit_ensemble(people.node, people.identity("bob"), TREE)
    deployment_advance(deployment.pk)
    browser, page = people.client("bob"), f"/deployments/{deployment.pk}"
    browser.post(f"{page}/shutdown/")
    deployment_advance(deployment.pk)
    for row in deployment.allocations.all():
        record_allocation_end(row, ExecutionEnd("stopped"))
    assert deployment_advance(deployment.pk) == "Completed"
    Node.objects.update(price=price)
    browser.post("/account/price/", {"limit": "0.03 EUR"})
    asked = browser.post(f"{page}/start/")
    assert f"Not started yet: {said}; your limit" in asked.text
    assert browser.post(f"{page}/start/", {"agreed": "it costs 0.035 EUR an hour"}).status_code == 200
    assert Deployment.objects.get().status == "Completed"
    assert browser.post(f"{page}/start/", {"agreed": asked.context["question"]}).status_code == 302
    assert Deployment.objects.get().status == "Provisioning"


def test_queued_deployment_also_asks_for_price_confirmation(people):
    people.client("bob").post("/account/price/", {"limit": "5 EUR"})
    full = {"cpu": {"cores": 2}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}}
    submit_ensemble(
        people.node,
        people.identity("bob"),
        make_ensemble({"full": make_allocation("service", resources=full)}),
    )
    deployment_advance(Deployment.objects.get().pk)
    path = "/dms/node/deployment/price"
    answer = invoke(
        identity=people.identity("bob"), path=path, payload={"Ensemble": TREE}, source="rest"
    ).wire()
    assert answer["Ask"].startswith("no machine has capacity now")


VM = {"EngineSpec": {"type": "vm", "params": {"image": "/k/disk.raw"}}}


@pytest.mark.parametrize(
    ("path", "payload"),
    [
        ("/dms/node/deployment/new", {"Ensemble": TREE}),
        ("/dms/node/container/start", {"ExecutionType": "process", "Cmd": ["true"]}),
        ("/dms/node/vm/start/custom", {"Execution": VM}),
    ],
)
def test_api_clients_must_agree_to_a_price_above_the_limit(people, path, payload):
    Node.objects.update(executors=people.node.executors | {"vm": {"available": True}})
    bob = {"identity": people.identity("bob"), "path": path, "source": "rest"}
    assert invoke(**bob, payload=payload).wire()["EnsembleID"]
    people.client("bob").post("/account/price/", {"limit": "0.01 EUR"})
    with pytest.raises(
        Refusal, match=r"it costs 0\.\d+ EUR an hour; your limit is 0\.01 EUR an hour"
    ) as refused:
        invoke(**bob, payload=payload)
    assert (refused.value.code, '"Agreed": true' in refused.value.hint) == ("price_above_limit", True)
    assert Deployment.objects.count() == 1
    assert invoke(**bob, payload=payload | {"Agreed": True}).wire()["EnsembleID"]
