"""Tasks on another site: its silence, its price, and the room that they leave there."""

from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.bids.rules.signed import GpuKind
from deployments.bids.services.constraints import build_deployment_bid_request
from deployments.costs.services.prices import set_price_limit
from deployments.engine.advance import deployment_advance, handle_freed_remote_capacity
from deployments.models import AcceptedSite, Deployment
from deployments.rules.pins import dump_pins
from deployments.scripts.pins import Pins
from deployments.versions.selectors import load_version_ensemble
from node.models import Peer
from tests.support.deployments import factories
from tests.support.deployments.arrays import Batch
from tests.support.deployments.fake_provider import (
    FakeProvider,
    again,
    collect_bids,
    deliver_report,
    offer_capacity,
    simulate_silence,
    step_parts,
)
from tests.support.node.messaging import LocalSite

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
ONE = {"allocations": {"one": factories.make_allocation()}, "nodes": {"n": {"allocations": ["one"]}}}
SMALL = {"ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}


@pytest.fixture
def array(here: LocalSite, there: FakeProvider) -> Batch:
    """An array whose only task runs on the other site."""
    made = Batch.of(here.node, here.root, "0", Ensemble=ONE)
    collect_bids(made.task(0).deployment)
    step_parts(made.task(0).deployment)
    made.feed()
    assert made.having("running") == [0]
    return made


def completes(there: FakeProvider, deployment: Deployment) -> None:
    there.states, there.status = {"one": "completed"}, "Completed"
    deliver_report(there, deployment)
    deployment_advance(deployment.pk)


def test_attempt_on_a_silent_site_is_ignored_when_the_site_returns(array: Batch, there: FakeProvider) -> None:
    first = array.task(0).deployment
    simulate_silence(timedelta(minutes=2))
    array.feed(later_s=30)
    second = array.task(0).deployment_id
    completes(there, first)
    array.feed()
    task = array.task(0)
    assert (task.state, task.tries, task.deployment_id) == ("queued", 2, second)
    assert second != first.pk


def test_remote_task_continues_after_this_site_was_down(array: Batch, there: FakeProvider) -> None:
    simulate_silence(timedelta(hours=1))
    array.feed()
    deliver_report(there, array.task(0).deployment)
    array.feed(later_s=60)
    assert (array.task(0).state, array.task(0).tries) == ("running", 1)


def test_task_runs_again_if_its_site_is_lost_before_sending_the_results(
    array: Batch, there: FakeProvider
) -> None:
    first = array.task(0).deployment
    array.coming.add(first.pk)
    completes(there, first)
    array.feed(later_s=3600)
    assert (again(first).outcome, array.having("running")) == ("completed", [0]), "a slow copy is no loss"
    Peer.objects.update(last_error_at=timezone.now())
    array.feed(later_s=60)
    assert (array.task(0).state, array.task(0).losses) == ("queued", 1)


def test_the_price_limit_counts_all_tasks_that_run_at_once(here: LocalSite, there: FakeProvider) -> None:
    there.price = "0.4"
    set_price_limit(here.root, {"amount": "1", "currency": "EUR"})
    with pytest.raises(Refusal, match=r"3 tasks at once cost 1\.20? EUR an hour"):
        Batch.of(here.node, here.root, "0-9%3", Ensemble=ONE)
    array = Batch.of(here.node, here.root, "0-9%2", Ensemble=ONE)
    assert array.having("queued") == [0, 1]


def test_an_array_waits_while_the_price_is_above_the_limit(here: LocalSite, there: FakeProvider) -> None:
    there.price = "2"
    array = Batch.of(here.node, here.root, "0-99", Ensemble=ONE)
    set_price_limit(here.root, {"amount": "1", "currency": "EUR"})
    collect_bids(array.task(0).deployment)
    step_parts(array.task(0).deployment)
    array.feed()
    assert "your limit is 1 EUR" in array.row.reason
    assert array.task(8).state == "waiting"


def test_head_of_the_queue_immediately_requests_bids_for_remotely_freed_capacity(
    here: LocalSite, there: FakeProvider
) -> None:
    offer_capacity(here)
    there.spoil = lambda bids: []
    large = factories.make_ensemble(
        {"one": factories.make_allocation(resources={"cpu": {"cores": 2}} | SMALL)}
    )
    array = Batch.of(here.node, here.root, "0-2", Ensemble=large)
    for index in (0, 1, 2, 1, 2):  # two lose the race for this node, and ask again
        collect_bids(array.task(index).deployment)
        deployment_advance(array.task(index).deployment_id)
    waiting = [array.task(index).deployment for index in (1, 2)]
    assert all(row.queued_at for row in waiting), [(row.status, row.reason) for row in waiting]
    handle_freed_remote_capacity(here.node.pk)
    assert [row.bid_requests.filter(decided=False).exists() for row in waiting] == [True, False]


def test_tasks_follow_the_first_one_to_its_new_volume(here: LocalSite, there: FakeProvider) -> None:
    AcceptedSite.objects.create(identity=here.root, site=Peer.objects.get().did)
    mounting = ONE | {"allocations": {"one": factories.make_allocation(volumes=["fresh:/data"])}}
    array = Batch.of(here.node, here.root, "0-2", Ensemble=mounting)
    assert (array.having("queued"), array.having("waiting")) == ([0], [1, 2])
    collect_bids(array.task(0).deployment)
    step_parts(array.task(0).deployment)
    array.feed()
    assert (array.having("running"), array.having("queued")) == ([0], [1, 2])
    home = array.task(0).deployment.allocations.get().node
    follower = array.task(1).deployment
    request = build_deployment_bid_request(follower, load_version_ensemble(follower.version_id))
    assert [node.peer for node in request.nodes] == [home.peer_id]


def test_site_whose_driver_cannot_run_the_versions_of_earlier_tasks_gets_no_task(
    here: LocalSite, there: FakeProvider
) -> None:
    execution = {"type": "docker", "image": "python:3.12", "cmd": ["true"], "python": {"with": ["torch"]}}
    task = factories.make_allocation(executor="docker", execution=execution)
    task["resources"]["gpus"] = 1
    card = GpuKind("NVIDIA GeForce RTX 3070", 8 << 30, 1, 1, cuda="12.4", compute_capability="8.6")
    there.terms = {"gpus": (card,)}
    array = Batch.of(here.node, here.root, "0-1", Ensemble=ONE | {"allocations": {"one": task}})
    first, second = array.task(0).deployment, array.task(1).deployment
    collect_bids(first)
    assert first.instances.update(pins=dump_pins(Pins("0", "3.12.0", {"torch": "2.16.0"}))) == 1

    collect_bids(second)

    assert not second.instances.exists()
    assert "gpu_build" in {reason["check"] for reason in again(second).reasons}
