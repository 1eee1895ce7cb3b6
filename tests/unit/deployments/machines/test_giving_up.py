"""Giving a machine up that does not come back: its work moves or fails, it offers nothing, and can still return."""

import pytest
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_user_identity
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import start_ended_deployment
from deployments.machines.loss import handle_node_heartbeat
from deployments.models import Allocation
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from dmsweb.accounts.services import create_user
from node.machines.services.drain import clear_node_draining, mark_node_draining
from node.models import Node, Onboarding, Reservation
from node.status.metrics import render_prometheus_metrics
from node.workers.services import mark_node_offline
from tests.support.deployments import factories
from tests.support.deployments.node_removal import mark_lost, remove_node, start_on_node
from tests.support.deployments.updates import run_until_settled
from tests.support.deployments.workspaces import deploy

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


@pytest.fixture
def root() -> Identity:
    return ensure_user_identity(create_user("root", admin=True))


@pytest.fixture
def two(monkeypatch: pytest.MonkeyPatch) -> tuple[Node, Node]:
    """The host, and a further machine that has been seen just now; both are onboarded."""
    host, further = factories.make_node(), factories.make_node()
    monkeypatch.setenv("DMS_NODE_ID", str(host.pk))
    handle_node_heartbeat(further, timezone.now(), starting=True)
    return host, further


def test_work_on_a_lost_node_keeps_running_status_and_gets_a_timeline_event(two: tuple[Node, Node]) -> None:
    host, further = two
    deployment = start_on_node(further, host)
    mark_lost(further)
    row = Allocation.objects.select_related("node").get(deployment=deployment)
    assert (row.status, row.standing) == ("running", "node lost")
    assert deployment_advance(deployment.pk) == states.RUNNING
    handle_node_heartbeat(further, timezone.now())
    assert Allocation.objects.select_related("node").get(pk=row.pk).standing == "running"
    told = list(deployment.events.filter(kind="notice").values_list("text", flat=True))
    assert [text.partition(": ")[2].partition(":")[0] for text in told] == [
        f"{further.name} is lost, so it is unknown whether this still runs",
        f"{further.name} is back",
    ]


def test_online_machine_or_host_cannot_be_given_up(two: tuple[Node, Node], root: Identity) -> None:
    for name, code in ((two[1].name, "node_is_there"), (two[0].name, "own_site")):
        with pytest.raises(Refusal) as refused:
            remove_node(two[0], root, Node=name)
        assert refused.value.code == code
    assert Onboarding.objects.count() == 2


def test_giving_up_a_machine_with_work_requires_force_and_lists_the_work(
    two: tuple[Node, Node], root: Identity
) -> None:
    host, further = two
    deployment = start_on_node(further, host)
    mark_lost(further)
    with pytest.raises(Refusal) as refused:
        remove_node(host, root, Node=further.name)
    assert refused.value.code == "work_is_running"
    assert "one is node lost" in refused.value.reasons[0].message
    assert remove_node(host, root, Node=further.name, Force=True) == {"Node": further.name, "Allocations": 1}
    assert deployment_advance(deployment.pk) == states.FAILED
    deployment.refresh_from_db()
    assert deployment.reason == f"its machine {further.name} was given up"
    assert not Reservation.objects.filter(node=further).exists()
    assert not Onboarding.objects.filter(node=further).exists()
    further.refresh_from_db()
    assert further.left_at is not None


def test_service_keeps_running_when_the_machine_of_its_standby_is_given_up(
    two: tuple[Node, Node], root: Identity
) -> None:
    host, further = two
    nodes = {"here": {"allocations": ["one"], "peer": host.peer_id, "redundancy": 1}}
    deployment = factories.submit_ensemble(
        host, root, factories.make_ensemble({"one": factories.make_allocation("service")}, nodes=nodes)
    )
    run_until_settled(deployment)
    assert deployment.instances.get(spare=True).node == further
    mark_node_offline(further, timezone.now())
    remove_node(host, root, Node=further.name, Force=True)
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert not Reservation.objects.filter(node=further).exists()


def test_the_metrics_show_a_worker_node_with_its_work_and_its_loss(two: tuple[Node, Node]) -> None:
    host, further = two
    cores = start_on_node(further, host).allocations.get().resources.cpu_centicores / 100
    mark_lost(further)
    values = dict(line.rsplit(" ", 1) for line in render_prometheus_metrics().splitlines())
    offered, free = (
        float(values[f'dms_machine_cores{{node="{further.name}",state="{state}"}}'])
        for state in ("onboarded", "free")
    )
    assert offered - free == pytest.approx(cores)
    assert values['dms_allocations{status="running"}'] == "1.0"
    assert values[f'dms_machine_state{{node="{further.name}",state="node lost"}}'] == "1.0"


def test_stopped_project_starts_elsewhere_once_its_machine_is_given_up(two, root):
    host, further = two
    mark_node_draining(host, reason="", actor="", now=timezone.now())
    deployment = deploy(host)
    request_deployment_stop(deployment, StopRequested("alice"))
    run_until_settled(deployment)
    clear_node_draining(host, actor="")
    mark_lost(further)
    remove_node(host, root, Node=further.name)
    start_ended_deployment(deployment.pk, actor="", name="alice", now=timezone.now())
    run_until_settled(deployment)
    assert [instance.node for instance in deployment.instances.order_by("round")] == [further, host]
    assert deployment.status == states.RUNNING
