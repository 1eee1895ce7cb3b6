"""A node carries out the plan of a private network before a start, also if its engine loses an answer."""

from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.machines.loss import handle_node_heartbeat
from deployments.models import Router
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.fake_routers import FakeRouters, enable_engine, make_spread_ensemble
from tests.support.runner import make_start_action
from workers.docker.engine import build_unreachable_error
from workers.executors.base import Cause, ExecutorError
from workers.networks import membership_sync
from workers.runner import start_actions

pytestmark = pytest.mark.django_db


@pytest.fixture
def router(monkeypatch):
    """This node's part of a network over two machines, for which it has no report yet."""
    monkeypatch.setattr(OUTSIDE, "probe", None)
    host, other = (enable_engine(factories.make_node()) for _ in range(2))
    monkeypatch.setenv("DMS_NODE_ID", str(host.pk))
    monkeypatch.setattr(membership_sync, "get_local_node_ids", lambda: (host.pk, host.identity.did))
    handle_node_heartbeat(other, timezone.now(), starting=True)
    deployment = factories.submit_ensemble(
        host, factories.make_owner(), make_spread_ensemble({"web": host.peer_id, "db": other.peer_id})
    )
    while not Router.objects.exists():
        deployment_advance(deployment.pk)
    return Router.objects.get(node=host)


def engine_with(monkeypatch, faults):
    def join(wish):
        if faults:
            raise faults.pop()
        return FakeRouters().report(wish.plan, wish.member_id)

    monkeypatch.setattr(membership_sync, "_get_executor", lambda: SimpleNamespace(join_network=join))


def test_network_plan_is_applied_despite_lost_engine_responses(router, monkeypatch):
    engine_with(monkeypatch, [build_unreachable_error("no answer")] * (membership_sync.TRIES - 1))
    membership_sync.apply_pending_network_plan(router.deployment_id)
    router.refresh_from_db()
    assert router.parsed_report.generation == router.parsed_plan.generation


def test_network_plan_is_applied_before_an_instance_is_launched(router, monkeypatch):
    engine_with(monkeypatch, [])
    # After so long, a start no longer waits for the links to other machines.
    Router.objects.update(changed_at=timezone.now() - timedelta(hours=1))
    reports = []
    monkeypatch.setattr(
        start_actions, "_launch", lambda _: reports.append(Router.objects.get(pk=router.pk).parsed_report)
    )
    list(start_actions.start_instance(make_start_action(router.deployment.allocations.get(name="web"))))
    (report,) = reports
    assert report and report.generation == router.parsed_plan.generation


def test_membership_sync_retries_soon_while_the_engine_is_down(router, monkeypatch):
    engine_with(monkeypatch, [build_unreachable_error("no answer")] * membership_sync.TRIES)
    assert membership_sync.sync_membership(router.deployment_id)


def test_membership_sync_does_not_retry_what_the_engine_refused(router, monkeypatch):
    engine_with(monkeypatch, faults := [ExecutorError(Cause.START_FAILED, "no")] * 2)
    assert not membership_sync.sync_membership(router.deployment_id)
    assert len(faults) == 1
