"""A plan says what deploying does, names every number that fails, and changes nothing."""

from typing import Any

import pytest
from django.apps import apps
from django.utils import timezone
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from capabilities.models import AuditEntry, Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.engine import advance
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.plans.plan import plan_placement
from deployments.plans.preview import preview_launch
from deployments.quotas.services import set_quota
from deployments.rules import states
from deployments.rules.reasons import ReasonLine
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.models import Node, Onboarding, PortReservation, Reservation, UsageSample
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.factories import GIB
from tests.support.examples import count_examples
from tests.support.reports import report_prepared

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
DOCKER: dict[str, Any] = {"executor": "docker", "execution": {"type": "docker", "image": "x"}}
PLAN, STATUS = "/dms/node/deployment/plan", "/dms/node/deployment/status"


def rows() -> dict[str, list[Any]]:
    """Return every row of the site, but the audit of calls."""
    return {
        model._meta.label: list(model._default_manager.using("default").order_by("pk").values())
        for model in apps.get_models()
        if model is not AuditEntry and getattr(model, "database", "default") == "default"
    }


def sized(cores: float, ram: int = GIB, disk: int = GIB, **more: Any) -> dict[str, Any]:
    resources = {"cpu": {"cores": cores}, "ram": {"size": f"{ram}B"}, "disk": {"size": f"{disk}B"}}
    return factories.make_allocation("service", resources=resources, **more)


def ask(node: Node, who: Identity, tree: dict[str, Any], **more: Any) -> dict[str, Any]:
    return invoke(identity=who, path=PLAN, payload={"Ensemble": tree} | more, source="rest", node=node).wire()


def next_step(node: Node, who: Identity, key: str) -> dict[str, Any]:
    payload = {"ID": key, "IncludePlan": True}
    return invoke(identity=who, path=STATUS, payload=payload, source="rest", node=node).wire()["Plan"]


def verbs(answer: dict[str, Any]) -> list[str]:
    return [f"{one['action']} {one['subject']}".strip() for one in answer["actions"]]


@pytest.fixture(autouse=True)
def unmeasured(monkeypatch: pytest.MonkeyPatch) -> None:
    """What this machine happens to have free is not the test's business."""
    monkeypatch.setattr(OUTSIDE, "probe", None)


@pytest.fixture
def node() -> Node:
    return factories.make_node()


@pytest.fixture
def alice(node: Node) -> Identity:
    return ensure_user_identity(create_user("alice"))


def test_placeable_plan_lists_machine_and_ports_and_changes_nothing(node, alice) -> None:
    tree = factories.make_ensemble({"web": sized(0.5, **DOCKER), "db": sized(1, **DOCKER)})
    tree["nodes"]["here"]["ports"] = [
        {"public": 20_000, "private": 80, "allocation": "web"},
        {"public": 0, "private": 81, "allocation": "db"},
    ]
    before = rows()
    answer = ask(node, alice, tree)
    assert rows() == before
    assert answer["placeable"]
    assert answer["reasons"] == []
    (placed,) = answer["placements"]
    assert (placed["subject"], placed["peer"], placed["allocations"]) == ("here", node.name, ["web", "db"])
    assert placed["ports"] == {"static": [20_000], "dynamic": 1}
    assert answer["totals"]["needed"]["cpu_cores"] == 1.5
    assert answer["totals"]["free"]["cpu_cores"] == 2
    assert [item["subject"] for item in answer["allocations"]] == ["here.web", "here.db"]


def test_every_reason_has_its_numbers_and_a_hint(node, alice) -> None:
    PortReservation.objects.create(node=node, port=20_000, allocation_id="other")
    tree = factories.make_ensemble(
        {"big": sized(64, 900 * GIB, executor="docker", execution={"type": "docker", "image": "x"})}
    )
    tree["nodes"]["here"]["ports"] = [{"public": 20_000, "private": 80, "allocation": "big"}]
    tree["nodes"]["here"]["location"] = {"accept": [{"continent": "Europe"}]}
    node.executors["docker"] = {"available": False, "detail": "no engine", "hint": "install one"}
    node.save()
    answer = ask(node, alice, tree)
    assert not answer["placeable"]
    assert not answer["would_queue"]
    assert {item["check"] for item in answer["reasons"]} == {"cpu", "ram", "ports", "executor", "location"}
    for reason in answer["reasons"]:
        assert set(reason) == set(ReasonLine.__annotations__)
        assert reason["subject"] == "here"
        assert reason["peer"] == node.name
        assert all(reason[name] for name in ("needed", "available", "hint")), reason


def test_plan_reports_machines_that_are_not_onboarded_or_are_excluded(node, alice) -> None:
    tree = factories.make_ensemble({"one": sized(0.1)}, exclude_peers=[node.peer_id])
    tree["nodes"]["here"]["location"] = {"reject": [{"continent": "Europe"}]}
    Node.objects.filter(pk=node.pk).update(location={"continent": "Europe"})
    node.refresh_from_db()
    Onboarding.objects.all().delete()
    answer = ask(node, alice, tree)
    assert {item["check"] for item in answer["reasons"]} == {"exclusion", "location", "onboarding"}
    assert all(reason[name] for reason in answer["reasons"] for name in ("needed", "available", "hint"))


def test_forbidden_ensemble_is_unplaceable_and_invalid_one_is_refused(node, alice) -> None:
    evil = sized(0.1, executor="docker", execution={"type": "docker", "image": "x", "privileged": True})
    answer = ask(node, alice, factories.make_ensemble({"evil": evil}))
    assert not answer["placeable"]
    assert not answer["would_queue"]
    assert answer["reasons"][0]["hint"]
    with pytest.raises(Refusal) as invalid:
        ask(node, alice, factories.make_ensemble({"one": factories.make_allocation(type=None)}))
    assert invalid.value.code == "invalid_ensemble"


AMOUNTS = st.tuples(
    st.integers(1, 150), st.integers(1, 6), st.integers(1, 30), st.sampled_from([0, 0, 20_001, 20_002])
)
SHAPES = st.lists(AMOUNTS, min_size=1, max_size=3)


@settings(
    max_examples=count_examples(60),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(
    held=st.lists(AMOUNTS, max_size=2),
    asked=SHAPES,
    split=st.booleans(),
    drained=st.booleans(),
    queue=st.booleans(),
    another=st.booleans(),
)
def test_plan_agrees_with_the_actual_deployment(
    held, asked, split: bool, drained: bool, queue: bool, another: bool
) -> None:
    # One machine an example: those of the examples before it belong to somebody else now.
    Node.objects.update(site="did:key:zElsewhere")
    node, owner = factories.make_node(), factories.make_owner()
    for number, (cores, ram, disk, port) in enumerate(held):
        name = f"{node.name}.{number}"
        if sum(item[0] for item in held) > 200 or sum(item[1] for item in held) > 8:
            break
        Reservation.objects.create(
            node=node, owner=owner, deployment_id="other", allocation_id=name, state="allocated",
            cpu_centicores=cores, ram_bytes=ram * GIB, disk_bytes=min(disk, 25) * GIB,
        )  # fmt: skip
        if port and not PortReservation.objects.filter(node=node, port=port).exists():
            PortReservation.objects.create(node=node, port=port, allocation_id=name)
    if another:
        factories.make_node()
    if drained:
        Node.objects.filter(pk=node.pk).update(draining_at=node.created_at)
    tree: dict[str, Any] = {"allocations": {}, "nodes": {}}
    for number, (cores, ram, disk, port) in enumerate(asked):
        where = tree["nodes"].setdefault(f"n{number if split else 0}", {"allocations": [], "ports": []})
        tree["allocations"][f"a{number}"] = sized(
            cores / 100, ram * GIB, disk * GIB, executor="docker", execution={"type": "docker", "image": "x"}
        )
        where["allocations"].append(f"a{number}")
        where["ports"].append({"public": port, "private": 80, "allocation": f"a{number}"})
    try:
        answer = plan_placement(owner=owner, node=node, ensemble=tree, queue_wanted=queue)
    except Refusal as refusal:
        assert refusal.code == "invalid_ensemble"
        return
    last = preview_launch(answer.trial, timezone.now())[-1]
    deployment = factories.submit_ensemble(node, owner, tree, queue=queue)
    reached = deployment_advance(deployment.pk)
    deployment.refresh_from_db()
    assert answer.placeable == (reached == states.PROVISIONING), (answer.reasons, deployment.reason)
    if answer.placeable:
        assert last.action == "start"
        return
    assert (last.action, last.reason) == (
        "fail" if deployment.failure else "wait in the queue",
        deployment.reason,
    )
    assert deployment.reasons == answer.reasons
    assert all(reason[name] for reason in answer.reasons for name in ("needed", "available", "hint"))
    assert (reached == states.PREPARING) == (queue and answer.would_queue)
    assert Onboarding.objects.filter(node=node).exists()


def test_planned_actions_match_those_the_engine_applies(node, alice, monkeypatch) -> None:
    tree = factories.make_ensemble(
        {"web": sized(1, depends_on=["db"]), "db": sized(1)}, metadata={"name": "shop"}
    )
    old = factories.submit_ensemble(node, alice, tree)
    run_to_rest(old)
    before = rows()
    answer = ask(node, alice, tree, Replace=True)
    assert rows() == before
    assert verbs(answer) == [
        "ask for bids for web, db",
        "commit web, db",
        "prepare here.db, here.web",
        "stop the former version",
        "switch over to here.db, here.web",
        "start here.db",
        "start here.web",
    ]
    new, applied, real = (
        factories.submit_ensemble(node, alice, tree, replace_same=True),
        [],
        advance.apply_plans,
    )

    def watched(plans, now):
        applied.extend(plans[new].actions if new in plans else ())
        real(plans, now)

    monkeypatch.setattr(advance, "apply_plans", watched)
    run_to_rest(new, old)
    assert answer["actions"] == [
        {"action": one.verb, "subject": one.subject, "reason": str(one.reason or "")} for one in applied
    ]


def run_to_rest(new: Deployment, *others: Deployment) -> None:
    """Do what the workers do, until the deployment runs."""
    for _ in range(8):
        for row in Allocation.objects.filter(status__in=("pending", "running")):
            if row.stopping:
                factories.report_ended(row, "stopped")
            elif row.execution_id:
                factories.started(row)
            elif row.desired == states.Desired.STANDBY:
                report_prepared(row)
        for one in others:
            deployment_advance(one.pk)
        if deployment_advance(new.pk) == states.RUNNING:
            return
    raise AssertionError("it does not run")


def test_a_version_that_does_not_fit_fails_or_waits_and_stops_nothing(node, alice) -> None:
    old = factories.submit_ensemble(node, alice, factories.make_ensemble({"web": sized(1)}))
    run_to_rest(old)
    run_to_rest(factories.submit_ensemble(node, alice, factories.make_ensemble({"other": sized(1)})))
    larger = factories.make_ensemble({"web": sized(2)})
    failing = ask(node, alice, larger, Replace=True)
    assert verbs(failing) == ["ask for bids for web", "fail"]
    assert failing["actions"][-1]["reason"].endswith(f"web ({old.pk[:8]}) keeps running")
    assert verbs(ask(node, alice, larger, Replace=True, Queue=True))[1:] == ["wait in the queue"]


def test_exceeded_quota_fails_the_plan_before_any_bid(node, alice) -> None:
    set_quota(alice, {"cpu_centicores": 10})
    (only,) = ask(node, alice, factories.make_ensemble({"web": sized(1)}))["actions"]
    assert (only["action"], "quota of cores" in only["reason"]) == ("fail", True)


def test_plan_of_a_running_deployment_shows_its_next_step_and_waits(node, alice) -> None:
    deployment = factories.submit_ensemble(node, alice, factories.make_ensemble({"web": sized(1)}))
    before = rows()
    assert verbs(next_step(node, alice, "web")) == ["ask for bids for web"]
    assert rows() == before
    deployment_advance(deployment.pk)
    assert next_step(node, alice, "web") == {"actions": [], "waits_for": ["the start of web"]}
    run_to_rest(deployment)
    assert next_step(node, alice, "web") == {"actions": [], "waits_for": []}
    new = factories.submit_ensemble(
        node, alice, factories.make_ensemble({"web": sized(1)}), replace_same=True
    )
    deployment_advance(new.pk)
    assert next_step(node, alice, new.pk)["waits_for"] == ["the preparation of web"]
    report_prepared(new.allocations.get())
    step = next_step(node, alice, new.pk)
    assert (verbs(step), step["waits_for"]) == (
        ["stop the former version"],
        [f"the end of web ({deployment.pk[:8]})"],
    )


def test_planned_placement_shows_its_site_cost_and_reason(node: Node, alice: Identity) -> None:
    (placed,) = ask(node, alice, factories.make_ensemble({"one": sized(0.5)}))["placements"]
    assert (placed["peer"], placed["site"], placed["site_name"]) == (node.name, "", "")
    assert placed["cost"] == pytest.approx(sum(placed["terms"].values()))
    compared = {line["part"]: line for line in placed["compared"]}
    assert {name: line["counted"] for name, line in compared.items() if name in placed["terms"]} == placed[
        "terms"
    ]
    assert compared["cores"]["verdict"] == "Better"
    assert placed["why"]["message"]


def test_ensemble_weights_override_the_owners_preferences_in_a_plan(node: Node, alice: Identity) -> None:
    tree = factories.make_ensemble({"one": sized(0.5)})
    (usual,) = ask(node, alice, tree)["placements"]
    Node.objects.update(preferences={"prefer": {"balance": 10}})
    (preferred,) = ask(node, alice, tree)["placements"]
    assert preferred["terms"]["balance"] == pytest.approx(10 * usual["terms"]["balance"])
    (chosen,) = ask(node, alice, tree | {"weights": {"balance": 0}})["placements"]
    assert chosen["terms"]["balance"] == 0


def test_busy_machine_loses_to_an_idle_one_but_still_takes_work(node: Node, alice: Identity) -> None:
    idle = factories.make_node()
    for row, percent in ((node, 100.0), (idle, 2.0)):
        UsageSample.objects.create(node=row, cpu_percent=percent, ram_used_bytes=0, disk_used_bytes=0)
    tree = factories.make_ensemble({"one": sized(0.5)})
    (placed,) = ask(node, alice, tree)["placements"]
    assert placed["peer"] == idle.name
    Node.objects.filter(pk=idle.pk).update(draining_at=idle.created_at)
    (placed,) = ask(node, alice, tree)["placements"]
    assert placed["peer"] == node.name


@pytest.mark.parametrize(
    ("place", "passes"),
    [
        ({}, False),
        ({"continent": "Europe"}, False),
        ({"continent": "Asia"}, True),
        ({"continent": "Europe", "country": "FR"}, True),
    ],
)
def test_machine_passes_a_reject_only_if_its_location_rules_it_out(node, alice, place, passes) -> None:
    tree = factories.make_ensemble({"one": sized(0.1)})
    tree["nodes"]["here"]["location"] = {"reject": [{"continent": "Europe", "country": "DE"}]}
    Node.objects.filter(pk=node.pk).update(location=place)
    node.refresh_from_db()
    checks = {item["check"] for item in ask(node, alice, tree)["reasons"]}
    assert checks == (set() if passes else {"location"})
