"""Quotas: refused at the door and at the commit with every number, whatever waits; read and set through the door."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.engine.advance import deployment_advance
from deployments.models import Deployment
from deployments.plans.plan import plan_placement
from deployments.quotas.rules import (
    KINDS,
    UNLIMITED,
    AccountLimits,
    QuotaAmounts,
    list_exceeded_limits,
    parse_quota_limits,
)
from deployments.quotas.services import load_account_limits, set_quota, sum_quota_usage
from deployments.rules import states
from deployments.rules.demand import Demand
from dmsweb.accounts.services import create_user
from node.actors.invocation import invoke
from node.machines.rules.resources import Resources
from node.models import Node
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.factories import GIB

pytestmark = pytest.mark.postgresql

COUNTS = st.integers(0, 40)
AMOUNTS = st.builds(QuotaAmounts, COUNTS, COUNTS, COUNTS, COUNTS, COUNTS)
LIMIT = st.none() | st.integers(-1, 40)
LIMITS = st.builds(AccountLimits, LIMIT, LIMIT, LIMIT, LIMIT, LIMIT, LIMIT)


@given(LIMITS, LIMITS, AMOUNTS, st.lists(AMOUNTS, max_size=8))
def test_admitted_demand_never_exceeds_a_limit(own, everybody, used, wishes) -> None:
    limits = own.with_defaults(everybody)
    for wanted in wishes:
        reasons = list_exceeded_limits(limits, used, wanted, None)
        if not reasons:
            used += wanted
            for kind in KINDS[:-1]:
                limit = getattr(limits, kind.field)
                assert limit is None or getattr(used, kind.field) <= limit or not getattr(wanted, kind.field)
        for reason in reasons:
            assert all((reason.needed, reason.available, reason.hint))
            assert all(word in reason.message for word in ("used", "wanted", "allowed"))


def test_account_limits_override_the_defaults() -> None:
    everybody = AccountLimits(deployments=2, gpus=1)
    assert AccountLimits(deployments=5).with_defaults(everybody) == AccountLimits(deployments=5, gpus=1)
    assert AccountLimits(gpus=UNLIMITED).with_defaults(everybody) == AccountLimits(deployments=2)
    assert not AccountLimits(deployments=UNLIMITED, gpus=UNLIMITED).with_defaults(everybody)


def test_quota_limits_are_parsed_from_user_input() -> None:
    values, reasons = parse_quota_limits(
        {"cpu_centicores": "1.5", "ram_bytes": "512MiB", "gpus": "unlimited", "deployments": "default"}
    )
    assert (values, reasons) == (
        {"cpu_centicores": 150, "ram_bytes": GIB // 2, "gpus": UNLIMITED, "deployments": None},
        (),
    )
    assert [reason.path for reason in parse_quota_limits({"gpus": "-1", "deployments": 1.5, "ram_bytes": "x"})[1]] == [
        "deployments", "ram_bytes", "gpus",
    ]  # fmt: skip


def test_quota_usage_is_formatted_with_its_limit() -> None:
    kinds = {kind.field: kind for kind in KINDS}
    assert kinds["deployments"].format_usage(1, 50) == "1 of 50 deployments"
    assert kinds["cpu_centicores"].format_usage(30, 50) == "0.3 cores of 0.5 cores"
    assert kinds["gpus"].format_usage(0, None) == "0 GPUs, no limit"
    assert kinds["ram_bytes"].format_usage(GIB, UNLIMITED) == "1 GiB, no limit"


def test_hint_does_not_suggest_stopping_others_if_the_demand_alone_is_too_large() -> None:
    limits, used = AccountLimits(cpu_centicores=200), QuotaAmounts(cpu_centicores=100)
    hints = [
        list_exceeded_limits(limits, used, QuotaAmounts(cpu_centicores=more), None)[0].hint
        for more in (150, 400)
    ]
    assert [hint.partition(",")[0] for hint in hints] == ["stop a deployment", "request 2 cores or less"]


def test_running_time_beyond_the_limit_is_reported() -> None:
    (reason,) = list_exceeded_limits(AccountLimits(running_time_s=60), QuotaAmounts(), QuotaAmounts(1), 61)
    assert reason.check == "quota.running_time"
    assert not list_exceeded_limits(AccountLimits(running_time_s=60), QuotaAmounts(), QuotaAmounts(1), 60)


def test_quota_amounts_are_derived_from_a_demand() -> None:
    demand = Demand((Resources(50, GIB, 2 * GIB), Resources(100, GIB)))
    assert QuotaAmounts.from_demand(demand) == QuotaAmounts(1, 150, 2 * GIB, 2 * GIB, 0)


@pytest.fixture
def node(db: None, monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(OUTSIDE, "probe", None)
    return factories.make_node()


@pytest.fixture
def alice(node: Node) -> Identity:
    return ensure_user_identity(create_user("alice"))


def small(cores: float = 0.5) -> dict[str, Any]:
    resources = {"cpu": {"cores": cores}, "ram": {"size": "1GiB"}, "disk": {"size": "1GiB"}}
    return factories.make_ensemble({"one": factories.make_allocation(resources=resources)})


def test_submission_refusal_names_the_exceeded_limit_and_amounts(node, alice) -> None:
    set_quota(alice, {"cpu_centicores": 150, "deployments": 2})
    factories.submit_ensemble(node, alice, small(1))
    with pytest.raises(Refusal) as refused:
        factories.submit_ensemble(node, alice, small(1))
    assert (refused.value.code, refused.value.status) == ("quota_exceeded", 409)
    assert refused.value.detail == "quota of cores: 1 core used, 1 core wanted, 1.5 cores allowed"
    factories.submit_ensemble(node, alice, small(0.5))
    with pytest.raises(Refusal) as both:
        factories.submit_ensemble(node, alice, small())
    assert [reason.check for reason in both.value.reasons] == ["quota.deployments", "quota.cores"]
    bob = factories.make_owner("bob")
    factories.submit_ensemble(node, bob, small())


def test_queued_deployments_count_for_the_quota_and_ended_ones_do_not(node, alice) -> None:
    set_quota(alice, {"cpu_centicores": 300})
    factories.submit_ensemble(node, alice, small(1.5))
    waits = factories.submit_ensemble(node, alice, small(1.5), queue=True)
    for row in Deployment.objects.order_by("created_at"):
        deployment_advance(row.pk)
    waits.refresh_from_db()
    assert waits.queued_at is not None
    with pytest.raises(Refusal):
        factories.submit_ensemble(node, alice, small(0.1), queue=True)
    Deployment.objects.filter(pk=waits.pk).update(desired="stop")
    assert deployment_advance(waits.pk) == states.COMPLETED
    factories.submit_ensemble(node, alice, small(1.5))


def test_lowered_limit_is_enforced_at_commit(node, alice) -> None:
    deployment = factories.submit_ensemble(node, alice, small(1))
    set_quota(alice, {"cpu_centicores": 50})
    assert deployment_advance(deployment.pk) == states.FAILED
    deployment.refresh_from_db()
    assert "quota of cores: 0 cores used, 1 core wanted, 0.5 cores allowed" in deployment.reason
    assert deployment.reasons[0]["check"] == "quota.cores"


def test_plan_reports_an_exceeded_quota(node, alice) -> None:
    set_quota(None, {"cpu_centicores": 10})
    made = plan_placement(owner=alice, node=node, ensemble=small())
    assert not made.placeable
    assert not made.would_queue
    assert [reason["check"] for reason in made.reasons] == ["quota.cores"]


def test_deployments_from_before_quotas_count_by_their_ensemble(node, alice) -> None:
    factories.submit_ensemble(node, alice, small(1))
    Deployment.objects.update(demand={})
    assert sum_quota_usage([alice])[alice.pk].cpu_centicores == 100


def test_overlarge_running_time_limit_is_refused() -> None:
    with pytest.raises(ValueError, match="unlimited"):
        KINDS[-1].parse_limit("999999999999")
    assert KINDS[-1].parse_limit("3000000000") == 3_000_000_000


def test_running_time_quota_becomes_the_default_max_runtime(node, alice) -> None:
    set_quota(alice, {"running_time_s": 60})
    bounded = factories.submit_ensemble(node, alice, small())
    assert bounded.ensemble["V1"]["max_runtime"] == 60 * 10**9
    assert bounded.events.filter(kind="notice", text__contains="max_runtime: 1 min").exists()
    shorter = factories.submit_ensemble(node, alice, small() | {"max_runtime": "10s"})
    assert shorter.ensemble["V1"]["max_runtime"] == 10 * 10**9
    with pytest.raises(Refusal) as refused:
        factories.submit_ensemble(node, alice, small() | {"max_runtime": "2m"})
    assert refused.value.reasons[0].check == "quota.running_time"
    assert not plan_placement(owner=alice, node=node, ensemble=small() | {"max_runtime": "2m"}).placeable


def ask(node: Node, who: Identity, verb: str, **payload: Any) -> dict[str, Any]:
    path = f"/dms/node/quota/{verb}"
    return invoke(identity=who, path=path, payload=payload, source="rest", node=node).wire()


def test_administrator_sets_quotas_and_users_see_their_own(node, alice) -> None:
    root = ensure_user_identity(create_user("root", admin=True))
    ask(node, root, "set", Deployments=3, GPUs=0)
    assert ask(node, root, "set", Identity="alice", Cores="1.5", GPUs="unlimited")["Own"]["gpus"] == UNLIMITED
    factories.submit_ensemble(node, alice, small(0.5))
    own = ask(node, alice, "get")
    limits = {name: value for name, value in own["Limits"].items() if value is not None}
    assert limits == {"deployments": 3, "cpu_centicores": 150}
    assert own["Used"]["cpu_centicores"] == 50
    listed = ask(node, root, "list")
    assert listed["Everybody"]["gpus"] == 0
    assert {item["Name"] for item in listed["Quotas"]} == {"root", "alice"}
    ask(node, root, "set", Identity="alice", Cores="default")
    assert load_account_limits(alice)[0].cpu_centicores is None
    for verb, payload in (("set", {"Cores": 9}), ("list", {}), ("get", {"Identity": "root"})):
        with pytest.raises(Refusal) as refused:
            ask(node, alice, verb, **payload)
        assert refused.value.status in {403, 404}
    with pytest.raises(Refusal) as bad:
        ask(node, root, "set", Cores="many")
    assert bad.value.reasons[0].path == "cpu_centicores"
