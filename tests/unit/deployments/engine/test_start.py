"""Starting an ended deployment, or one of its allocations, again."""

from typing import Any

import pytest

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.services.stop import request_deployment_stop
from deployments.statements.requests import StopRequested
from node.actors.invocation import invoke
from node.models import Onboarding, PortReservation, Reservation
from tests.support.deployments import factories
from tests.support.deployments.behaviors import BehaviorSite, site

__all__ = ["site"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def start(site: BehaviorSite, pk: str, *names: str, who: Identity | None = None) -> dict[str, Any]:
    payload = {"ID": pk, "AllocationNames": list(names)}
    identity = who or site.alice
    path = "/dms/node/deployment/start"
    return invoke(identity=identity, path=path, payload=payload, source="rest", node=site.node).wire()


def start_allocations(site: BehaviorSite, **kinds: str) -> dict[str, Allocation]:
    """Return the running allocations of a deployment with a task or service for each name."""
    tree = factories.make_ensemble({name: factories.make_allocation(kind) for name, kind in kinds.items()})
    first = next(iter(kinds))
    tree["allocations"][first] |= {"executor": "docker", "execution": {"type": "docker", "image": "web:1"}}
    tree["nodes"]["here"]["ports"] = [{"public": 0, "private": 80, "allocation": first}]
    pk = factories.submit_ensemble(site.node, site.alice, tree).pk
    deployment_advance(pk)
    rows = {row.name: row for row in Allocation.objects.filter(deployment=pk)}
    for row in rows.values():
        factories.started(row)
    assert deployment_advance(pk) == states.RUNNING
    return rows


def test_a_stopped_service_starts_again_with_its_name_and_ports(site: BehaviorSite) -> None:
    web = start_allocations(site, web="service")["web"]
    deployment = Deployment.objects.get()
    request_deployment_stop(deployment, StopRequested("alice"))
    deployment_advance(deployment.pk)
    factories.report_ended(web, "stopped")
    assert deployment_advance(deployment.pk) == states.COMPLETED
    assert not PortReservation.objects.exists()

    assert start(site, deployment.name)["Started"] == ["here.web"]
    deployment.refresh_from_db()
    assert (deployment.status, deployment.outcome, deployment.completed_at) == ("Provisioning", "", None)
    again = Allocation.objects.get()
    assert (again.pk, again.ports, again.status, again.attempt) == (web.pk, web.ports, "pending", 2)
    assert PortReservation.objects.get().port == web.ports[0]["public"]
    assert again.attempts.get(number=2).why == "started by alice"
    factories.started(again)
    assert deployment_advance(deployment.pk) == states.RUNNING
    assert Reservation.objects.get().state == Reservation.State.ALLOCATED


def test_a_failed_task_runs_again_and_a_completed_one_does_not(site: BehaviorSite) -> None:
    rows = start_allocations(site, good="task", bad="task")
    factories.report_ended(rows["good"], "completed")
    factories.report_ended(rows["bad"], "exit_code", 3)
    pk = rows["bad"].deployment_id
    assert deployment_advance(pk) == states.FAILED
    assert start(site, pk)["Started"] == ["here.bad"]
    bad = Allocation.objects.get(name="bad")
    factories.started(bad)
    assert deployment_advance(pk) == states.RUNNING
    factories.report_ended(bad, "completed")
    assert deployment_advance(pk) == states.COMPLETED
    assert Allocation.objects.get(name="good").attempt == 1
    # Everything has completed, so all of it runs again.
    assert start(site, pk)["Started"] == ["here.bad", "here.good"]


def test_starting_one_allocation_leaves_the_others_ended(site: BehaviorSite) -> None:
    rows = start_allocations(site, one="task", two="task")
    for row in rows.values():
        factories.report_ended(row, "exit_code", 3)
    pk = rows["one"].deployment_id
    assert deployment_advance(pk) == states.FAILED
    start(site, pk, "one")
    assert Deployment.objects.get().status == states.RUNNING
    factories.started(rows["one"])
    factories.report_ended(rows["one"], "completed")
    assert deployment_advance(pk) == states.FAILED
    assert Allocation.objects.get(name="two").attempt == 1


def test_a_stopped_allocation_of_a_running_deployment_starts_again(site: BehaviorSite) -> None:
    rows = start_allocations(site, one="service", two="service")
    pk = rows["one"].deployment_id
    payload = {"ID": pk, "AllocationName": "one"}
    invoke(
        identity=site.alice, path="/dms/node/allocation/stop", payload=payload, source="rest", node=site.node
    )
    factories.report_ended(rows["one"], "stopped")
    assert deployment_advance(pk) == states.RUNNING
    assert start(site, pk)["Started"] == ["here.one"]
    assert start(site, pk)["Started"] == []
    again = Allocation.objects.get(name="one")
    assert (again.status, again.attempt, again.ports) == ("pending", 2, rows["one"].ports)
    factories.started(again)
    assert deployment_advance(pk) == states.RUNNING


def test_start_without_capacity_is_refused_and_changes_nothing(site: BehaviorSite) -> None:
    web = start_allocations(site, web="task")["web"]
    factories.report_ended(web, "exit_code", 1)
    assert deployment_advance(web.deployment_id) == states.FAILED
    Onboarding.objects.update(cpu_centicores=10)
    with pytest.raises(Refusal) as refused:
        start(site, web.deployment_id)
    assert refused.value.reasons[0].check == "cpu"
    deployment = Deployment.objects.get()
    assert (deployment.status, deployment.outcome) == ("Failed", "failed")
    assert Allocation.objects.get().status == "failed"


def test_starting_a_never_placed_deployment_requests_bids_again(site: BehaviorSite) -> None:
    Onboarding.objects.update(cpu_centicores=10)
    pk = factories.submit_ensemble(
        site.node, site.alice, factories.make_ensemble({"one": factories.make_allocation()})
    ).pk
    assert deployment_advance(pk) == states.FAILED
    Onboarding.objects.update(cpu_centicores=200)
    assert start(site, pk)["Started"] == ["one"]
    assert Deployment.objects.get().status == states.PREPARING
    assert deployment_advance(pk) == states.PROVISIONING


def test_start_is_refused_for_other_users_and_for_jobs_of_other_sites(site: BehaviorSite) -> None:
    web = start_allocations(site, web="task")["web"]
    factories.report_ended(web, "completed")
    deployment_advance(web.deployment_id)
    with pytest.raises(Refusal) as refused:
        start(site, web.deployment_id, who=site.bob)
    assert refused.value.code == "not_found"
    Deployment.objects.update(site="did:key:z6Mkother")
    with pytest.raises(Refusal) as refused:
        start(site, web.deployment_id)
    assert refused.value.code == "not_orchestrator"
