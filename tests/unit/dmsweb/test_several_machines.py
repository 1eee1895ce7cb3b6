"""A compose project stays on one machine, and an ensemble on several machines comes with a warning."""

import json
from typing import Any

import pytest
from django.utils import timezone

from deployments.compose.translation import translate_compose
from deployments.engine.advance import deployment_advance
from deployments.machines.loss import handle_node_heartbeat
from deployments.models import Deployment
from dmsweb.pages.templatetags.dms import advice
from node.actors.invocation import invoke
from node.models import Node, Onboarding
from node.outside import OUTSIDE
from tests.support.deployments import factories

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
WARNING = "names do not reach across"


@pytest.fixture(autouse=True)
def two_machines_of_one_core(people, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    monkeypatch.setenv("DMS_NODE_ID", str(people.node.pk))
    for node in (people.node, factories.make_node()):
        handle_node_heartbeat(node, timezone.now(), starting=True)
    Onboarding.objects.update(cpu_centicores=100)


def project(more: str = "") -> str:
    text = translate_compose(
        f"services: {{proxy: {{image: x, cpus: 0.9}}, app: {{image: x, cpus: 0.9, {more}}}}}"
    ).text
    assert text is not None
    return text


def ask(people, verb: str, ensemble: str) -> dict[str, Any]:
    path, payload = f"/dms/node/deployment/{verb}", {"Ensemble": ensemble}
    return invoke(identity=people.identity("bob"), path=path, payload=payload, source="rest").wire()


def test_a_project_that_fits_on_no_single_machine_is_refused_with_the_choices(people) -> None:
    Node.objects.filter(pk=people.node.pk).update(hardware=people.node.hardware | {"cpu": {"cores": 1}})
    plan = ask(people, "plan", project())
    key = ask(people, "new", project())["EnsembleID"]
    deployment_advance(key)
    deployment = Deployment.objects.get(pk=key)
    assert (plan["placeable"], deployment.status) == (False, "Failed")
    for reasons in (plan["reasons"], deployment.reasons):
        assert [reason["check"] for reason in reasons] == ["cpu", "cpu", "one_machine"]
        assert "proxy, app need one machine" in reasons[-1]["message"]
        assert all(choice in reasons[-1]["hint"] for choice in ("ask for less", "larger machine", "x-dms"))
        assert "--queue" not in reasons[-1]["hint"]
        assert {reason["hint"] for reason in reasons[:2]} == {
            "no machine is this large: ask for 1 core or less"
        }
    assert "no machine is this large" in deployment.reason
    assert [reason["oversize"] for reason in deployment.reasons] == ["all_machines", "all_machines", ""]
    assert advice(deployment.reasons[0]) == "ask for 1 core or less"


def test_waiting_is_advised_only_for_a_machine_that_is_large_enough(people) -> None:
    Onboarding.objects.filter(node=people.node).update(cpu_centicores=200)
    deployment_advance(ask(people, "new", project())["EnsembleID"])
    hints = {reason["hint"].partition(";")[0] for reason in ask(people, "plan", project())["reasons"]}
    assert hints == {
        "ask for 0.2 cores or less, or wait until more is free",
        "this machine is too small: ask for 1 core or less",
        "ask for less, or add a larger machine, or wait for capacity with ./dms deploy --queue",
    }


def test_plan_answer_and_pages_warn_of_several_machines(people) -> None:
    text, browser = project("x-dms: {node: apart}"), people.client("bob")
    accepted = ask(people, "new", text)
    assert WARNING in accepted["Warnings"][0]["message"]
    assert WARNING in ask(people, "plan", text)["warnings"][0]["message"]
    assert WARNING in browser.post("/deployments/new/", {"source": text, "plan": "1"}).content.decode()
    key = accepted["EnsembleID"]
    deployment_advance(key)
    (warning,) = browser.get(f"/api/v1/deployments/{key}/").json()["warnings"]
    assert f"app on {Deployment.objects.get().allocations.get(name='app').node.name}" in warning["message"]
    assert WARNING in browser.get(f"/deployments/{key}/").content.decode()


def test_ensemble_nodes_on_the_same_machine_get_no_warning(people) -> None:
    nodes = {name: {"allocations": [name], "peer": people.node.peer_id} for name in ("one", "two")}
    text = json.dumps(
        {"allocations": {name: factories.make_allocation("service") for name in nodes}, "nodes": nodes}
    )
    assert ask(people, "plan", text)["warnings"] == []
    key = ask(people, "new", text)["EnsembleID"]
    deployment_advance(key)
    assert Deployment.objects.get().allocations.count() == 2
    assert people.client("bob").get(f"/api/v1/deployments/{key}/").json()["warnings"] == []
