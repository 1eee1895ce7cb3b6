"""A provider's end of an update: outdated instances lend their room, and two instances of a name may run."""

from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.bids.rules.request import RequestedEnsemble
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Bid
from deployments.placement.commit import NO_CAPACITY, PORT
from deployments.quotas.services import set_quota, sum_quota_usage
from deployments.remote.services import jobs
from deployments.remote.services.bids import respond_to_bid_request
from deployments.rules import states
from node.models import Node, Reservation
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import ID, FakeOrchestrator
from tests.support.deployments.updates import make_service, make_service_ensemble, run_until_settled

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def running(node: Node, other: Identity, **services: dict[str, Any]) -> FakeOrchestrator:
    site = FakeOrchestrator(other, node, make_service_ensemble(**services))
    site.run(*services)
    return site


def standing_by(site: FakeOrchestrator, outdated: str, number: int = 2, **services: dict[str, Any]) -> None:
    """Place the services of another version, for which the `outdated` instances give way, and prepare them."""
    site.tree = make_service_ensemble(**services)
    site.bid(number, *services, Outdated={"Instances": outdated.split(), "Back": False})
    site.wish("hold", *services, number=number, current=False).send()
    site.wish("standby", *services, number=number).send()
    run_until_settled(site.job)


def retire(site: FakeOrchestrator, name: str, number: int = 1) -> FakeOrchestrator:
    del site.wishes[name, number]
    return site


def cores_used(site: FakeOrchestrator) -> int:
    return sum_quota_usage([site.site])[site.site.pk].cpu_centicores


def test_two_instances_run_until_the_orchestrator_lets_the_new_one_serve(node: Node, other: Identity) -> None:
    site = running(node, other, web=make_service(1))
    standing_by(site, "web~1", web=make_service(2))
    assert site.report()["web", 2].blocked_by == ()
    site.wish("run", "web", number=2).send()
    run_until_settled(site.job)
    assert [jobs.get_job_instance(other, ID, 1, f"here.web{mark}").round for mark in ("", "~1", "~2")] == [
        1,
        1,
        2,
    ]
    assert (site.job.status, site.report()["web", 2].observed.up_at is not None) == (states.RUNNING, True)
    retire(site, "web").wish("run", "web", number=2, current=True).send()
    assert [jobs.get_job_instance(other, ID, 1, f"here.web{mark}").round for mark in ("", "~1", "~2")] == [
        2,
        1,
        2,
    ]
    run_until_settled(site.job)
    assert (site.job.status, Reservation.objects.get().allocation_id) == (
        states.RUNNING,
        site.row("web", 2).pk,
    )


def test_an_instance_on_another_ensemble_node_is_found_before_it_serves(node: Node, other: Identity) -> None:
    site = running(node, other, web=make_service(1))
    site.tree = make_service_ensemble(web=make_service(2)) | {"nodes": {"renamed": {"allocations": ["web"]}}}
    site.hold("web", number=2)
    assert jobs.get_job_instance(other, ID, 1, "renamed.web~2") == site.row("web", 2)


@pytest.mark.parametrize(("more", "gap"), [({"cores": 2}, NO_CAPACITY), ({"ports": [0]}, PORT)])
@pytest.mark.parametrize("preferences", [{}, {"lock_bids": 60}])
def test_report_lists_blocking_instances_and_the_start_waits_for_their_end(
    node: Node, other: Identity, more: dict[str, Any], gap: str, preferences: dict[str, int]
) -> None:
    Node.objects.update(preferences=preferences)
    site = running(node, other, web=make_service(1, **more))
    standing_by(site, "web~1", web=make_service(2, **more))
    old, new = (site.report()["web", number] for number in (1, 2))
    assert (new.blocked_by, new.blocked_reason, new.ports) == (("web",), gap, old.ports)
    retire(site, "web").wish("run", "web", number=2, current=True).send()
    assert not site.row("web", 2).execution_id
    run_until_settled(site.job)
    assert (site.job.status, site.row("web", 2).status) == (states.RUNNING, "running")


def test_successor_cannot_use_the_capacity_of_an_instance_that_is_not_retired(
    node: Node, other: Identity
) -> None:
    site = running(node, other, web=make_service(1, cores=2))
    standing_by(site, "web~1", web=make_service(2, cores=2))
    with pytest.raises(Refusal, match="still holds the capacity"):
        site.wish("run", "web", number=2).send()
    deployment_advance(ID)
    assert site.row("web", 2).desired == "standby"


def test_site_cannot_mark_instances_of_another_site_as_outdated(node: Node, other: Identity) -> None:
    running(node, other, web=make_service(cores=2))
    asked = RequestedEnsemble.from_ensemble(
        factories.parse_or_refuse(make_service_ensemble(web=make_service(cores=2)))[0]
    ).document(ID, 2)
    asked["Outdated"] = {"Instances": ["web~1"], "Back": False}
    respond_to_bid_request(factories.make_owner("stranger"), asked, timezone.now())
    assert Bid.objects.latest("pk").verdict == Bid.Verdict.REFUSED
    respond_to_bid_request(other, asked, timezone.now())
    assert Bid.objects.latest("pk").verdict == Bid.Verdict.OFFERED


def test_a_job_counts_for_the_quota_with_the_larger_of_both_versions(node: Node, other: Identity) -> None:
    set_quota(other, {"cpu_centicores": 75})
    site = running(node, other, a=make_service(cores=0.5), b=make_service(cores=0.25))
    standing_by(site, "a~1 b~1", a=make_service(2, cores=0.1), b=make_service(2, cores=0.5))
    assert cores_used(site) == 75
    retire(site, "b").send()
    assert cores_used(site) == 75
    retire(site, "a").send()
    assert cores_used(site) == 60


def test_outdated_instances_that_are_never_retired_use_up_the_quota(node: Node, other: Identity) -> None:
    set_quota(other, {"cpu_centicores": 50})
    site = running(node, other, a=make_service(cores=0.5))
    standing_by(site, "a~1", b=make_service(cores=0.5))
    with pytest.raises(Refusal, match="quota"):
        standing_by(site, "a~1 b~2", 3, c=make_service(cores=0.5))
    assert Allocation.objects.count() == 2


def test_smaller_version_is_accepted_after_the_quota_was_lowered(node: Node, other: Identity) -> None:
    site = running(node, other, web=make_service(cores=1))
    set_quota(other, {"cpu_centicores": 50})
    standing_by(site, "web~1", web=make_service(cores=0.5))
    assert site.row("web", 2).prepared_at
