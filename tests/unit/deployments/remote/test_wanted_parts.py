"""The provider's end of a part that changes: it follows the newest message, and each instance stands alone."""

import random
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.allocations.services.kept_containers import list_kept_containers
from deployments.engine import provider
from deployments.engine.advance import deployment_advance, list_expired_jobs
from deployments.models import Allocation, AllocationSample, Deployment, Job
from deployments.remote import allocation_behaviors, messages
from deployments.remote.allocation_messages import UsageRequest
from deployments.remote.services import jobs
from deployments.remote.services.reports import (
    find_due_job_report,
    record_report_acknowledged,
    respond_with_job_report,
)
from deployments.remote.services.routing import resolve_allocation_inbox
from deployments.removal import services
from deployments.rules import states
from deployments.rules.paths import build_allocation_path
from node.actors.registry import Call
from node.models import Node, Reservation
from node.profile.rules.preferences import GUEST_HOURS, parse_preferences
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import ID, FakeOrchestrator, allocate, commit
from tests.support.reports import report_prepared

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def rows() -> list[Any]:
    return [
        list(model.objects.order_by("pk").values()) for model in (Allocation, Deployment, Job, Reservation)
    ]


def runs(row: Allocation) -> bool:
    return (row.status, row.attempt, row.stopping) == ("running", 1, False)


def silent_for(seconds: float) -> None:
    Job.objects.update(confirmed_at=timezone.now() - timedelta(seconds=seconds))
    for key in list_expired_jobs(timezone.now()):
        deployment_advance(key)


def test_instance_reserves_capacity_and_starts_only_when_desired_to_run(site: FakeOrchestrator) -> None:
    site.hold("one")
    assert (site.job.status, site.row("one").execution_id, Reservation.objects.count()) == (
        states.COMMITTING,
        "",
        1,
    )
    site.wish("run", "one").send(environment={"DMS_TWO_HOST": "h"})
    assert site.row("one").execution_id
    assert site.row("one").spec["execution"]["params"]["environment"] == ["DMS_TWO_HOST=h"]
    assert respond_with_job_report(ID, timezone.now()).generation == 2


def test_repeated_late_and_reordered_part_requests_change_nothing(site: FakeOrchestrator) -> None:
    site.run("one")
    site.run("two", number=2)
    site.stop("one")
    site.start("one")
    before = rows()
    for message in random.Random(1).sample(site.sent * 2, 2 * len(site.sent)):
        provider.accept_part_request(site.site, message, timezone.now())
    assert rows() == before


def test_part_request_that_skips_generations_gives_the_same_job_state(site: FakeOrchestrator) -> None:
    site.hold("one", "two")
    site.wish("run", "one", "two").message()  # it is lost
    site.wish("stop", "one").send()
    site.start("one", environment={"DMS_TWO_HOST": "h"})
    one = site.row("one")
    assert (one.status, one.attempt, one.spec["execution"]["params"]["environment"]) == (
        "pending",
        1,
        ["DMS_TWO_HOST=h"],
    )
    assert site.row("two").execution_id


def test_job_that_ended_by_itself_sleeps_when_its_deployment_does(site: FakeOrchestrator) -> None:
    site.run("one")
    site.stop("one")
    Deployment.objects.update(desired="run")  # as after a wake that this site has refused
    site.send(asleep=True)
    assert site.job.asleep_at is not None


def test_a_second_ensemble_node_joins_a_job_that_runs(site: FakeOrchestrator) -> None:
    site.run("one")
    neighbour = Allocation.objects.filter(name="one").values().get()
    site.run("two", number=2)
    assert Allocation.objects.filter(name="one").values().get() == neighbour
    assert (site.job.status, runs(site.row("two", 2)), Job.objects.count()) == (states.RUNNING, True, 1)


def test_refused_added_instance_leaves_the_job_unchanged(site: FakeOrchestrator) -> None:
    site.run("one")
    site.bid(2, "two")
    Node.objects.update(draining_at=timezone.now())
    before = rows()
    with pytest.raises(Refusal, match="no new work"):
        site.wish("hold", "two", number=2).send()
    assert rows() == before


def test_added_instance_that_is_not_started_in_time_expires_alone(site: FakeOrchestrator) -> None:
    site.run("one")
    site.hold("two", number=2)
    Job.objects.update(committed_until=timezone.now() - timedelta(seconds=1))
    silent_for(0)
    assert "reservation expired" in site.report()["two", 2].given_back
    assert (runs(site.row("one")), site.job.status, Reservation.objects.count()) == (True, states.RUNNING, 1)


@pytest.mark.parametrize("names", [("one", "two"), ("one",)], ids=["beside another", "the last"])
def test_a_stopped_instance_starts_again_as_its_next_attempt(
    site: FakeOrchestrator, names: tuple[str, ...]
) -> None:
    site.run(*names)
    site.stop("one")
    assert Reservation.objects.count() == len(names) - 1
    assert site.job.status == (states.RUNNING if "two" in names else states.COMPLETED)
    site.start("one")
    factories.started(site.row("one"))
    assert (deployment_advance(ID), site.row("one").attempt) == (states.RUNNING, 2)
    assert Allocation.objects.count() == Reservation.objects.count() == len(names)


def test_start_cancels_an_unfinished_stop(site: FakeOrchestrator) -> None:
    site.run("one", "two")
    site.wish("stop", "one").send()
    site.start("one")
    factories.report_ended(site.row("one"), "stopped", None)
    assert (site.row("one").status, site.row("one").attempt) == ("pending", 2)


@pytest.mark.parametrize("name", ["one", "two"], ids=["it has stopped", "it is stopping"])
def test_job_that_is_ending_refuses_a_start_as_temporary(site: FakeOrchestrator, name: str) -> None:
    site.run("one", "two")
    site.wish("stop", "one", "two").send()
    factories.report_ended(site.row("one"), "stopped", None)
    with pytest.raises(Refusal) as refused:
        site.start(name)
    assert refused.value.code == "previous_epoch_ending"


def test_only_leased_instances_end_with_the_lease(site: FakeOrchestrator) -> None:
    site.run("one", leased=True)
    site.run("two", number=2)
    silent_for(21)
    assert "was silent" in site.report()["one", 1].given_back
    assert (site.row("one").stopping, runs(site.row("two", 2)), site.job.stopping) == (True, True, False)


def test_instance_that_was_given_back_is_not_restarted_by_a_later_part(site: FakeOrchestrator) -> None:
    site.run("one", leased=True)
    site.run("two", number=2)
    silent_for(21)
    factories.report_ended(site.row("one"), "stopped", None)
    site.start("one")
    assert (site.row("one").status, site.row("one").attempt) == ("terminated", 1)


def test_part_request_that_starts_nothing_leaves_the_lease_unchanged(site: FakeOrchestrator) -> None:
    """The orchestrator is back from a planned absence, for which it had given a long lease."""
    site.run("one", "two", leased=True)
    Job.objects.update(lease_s=600, confirmed_at=timezone.now() - timedelta(seconds=300))
    site.wish("stop", "two").send()
    assert runs(site.row("one"))


@pytest.fixture
def second(site: FakeOrchestrator) -> Node:
    """A second node of the provider, on which `one` runs. `two` runs on the first one."""
    site.run("two")
    made = factories.make_node()
    replace(site, node=made).bid(2, "one")
    site.wish("hold", "one", number=2, peer=made.peer_id).send()
    site.wish("run", "one", number=2).send()
    factories.started(site.row("one", 2))
    deployment_advance(ID)
    return made


def test_lost_node_fails_only_its_own_instances_of_the_job(site: FakeOrchestrator, second: Node) -> None:
    Node.objects.filter(pk=second.pk).update(lost_at=timezone.now() - timedelta(hours=1))
    deployment_advance(ID)
    one = site.report()["one", 2]
    assert (one.observed.status, "is lost" in one.given_back) == ("failed", True)
    assert (runs(site.row("two")), site.job.stopping) == (True, False)


def test_end_of_guest_hours_stops_only_the_instances_on_that_node(
    site: FakeOrchestrator, second: Node
) -> None:
    today = timezone.now()
    later = {"from": f"{today + timedelta(hours=2):%H:%M}", "to": f"{today + timedelta(hours=3):%H:%M}"}
    Node.objects.filter(pk=second.pk).update(
        preferences=parse_preferences({GUEST_HOURS: {"zone": "UTC", "open": [later]}})[0]
    )
    deployment_advance(ID)
    assert second.name in site.report()["one", 2].given_back
    assert (site.row("one", 2).stopping, runs(site.row("two")), site.job.stopping) == (True, True, False)


def test_a_successor_never_starts_before_the_job_of_its_predecessor_has_ended(site: FakeOrchestrator) -> None:
    site.tree["allocations"]["one"]["resources"]["cpu"]["cores"] = 2  # the whole node
    site.run("one")
    new = FakeOrchestrator(site.site, site.node, site.tree, key="cd" * 32)
    new.bid(1, "one", Predecessors=[ID])
    new.wish("hold", "one").send()
    new.wish("standby", "one").send()
    assert new.report()["one", 1].observed.prepared_at is None
    report_prepared(new.row("one"))
    assert new.report()["one", 1].observed.prepared_at is not None
    new.wish("run", "one").send()  # too early
    assert (runs(site.row("one")), new.row("one").execution_id) == (True, "")
    site.wish("stop", "one").send()
    deployment_advance(new.key)
    assert new.row("one").execution_id == ""
    factories.report_ended(site.row("one"), "stopped", None)
    deployment_advance(ID)
    deployment_advance(new.key)
    assert new.row("one").execution_id and factories.started(new.row("one"))


def test_a_later_instance_starts_after_the_end_of_the_one_that_it_replaces(site: FakeOrchestrator) -> None:
    site.run("one")
    site.hold("one", number=2)
    del site.wishes["one", 1]
    site.wish("run", "one", number=2).send()
    assert (site.row("one").stopping, site.row("one", 2).execution_id) == (True, "")
    factories.report_ended(site.row("one"), "stopped", None)
    deployment_advance(ID)
    assert (site.row("one", 2).pk.endswith("~2"), site.row("one", 2).attempt) == (True, 2)
    assert list(site.report()) == [("one", 2)]


def test_instance_that_moved_here_is_addressed_by_its_round(site: FakeOrchestrator) -> None:
    site.run("one")
    site.run("two", number=2)
    assert jobs.get_job_instance(site.site, ID, 1, "m.two~2") == site.row("two", 2)


def test_messages_reach_the_instance_whose_round_they_name(site: FakeOrchestrator) -> None:
    site.run("one")
    site.hold("one", number=2)
    site.wish("standby", "one", number=2).send()
    found = [jobs.get_job_instance(site.site, ID, 1, name).round for name in ("n.one", "n.one~1", "n.one~2")]
    assert found == [1, 1, 2]
    for name in ("n.one~3", "n.one~x", f"n.one~{2**70}"):
        with pytest.raises(Refusal) as refused:
            jobs.get_job_instance(site.site, ID, 1, name)
        assert refused.value.status == 404
    assert (
        resolve_allocation_inbox(site.row("one", 2).pk, "/dms/allocation/logs", {})[1]["AllocName"]
        == "n.one~2"
    )
    AllocationSample.objects.create(allocation=site.row("one"), ram_used_bytes=7)
    call = Call(site.site, site.node, timezone.now(), source="peer", path=build_allocation_path(ID, "stats"))
    for name, used in (("", [7]), ("n.one~1", [7]), ("n.one~2", [])):
        usage = allocation_behaviors.allocation_usage(call, UsageRequest(epoch=1, alloc_name=name))
        assert [one["ram_used_bytes"] for one in usage.samples] == used


def test_job_from_before_generations_continues_with_the_first_wanted_part(site: FakeOrchestrator) -> None:
    site.bid(1, "one", "two")
    commit(site.site, site.node, site.tree)
    allocate(site.site, lease_s=20)
    for name in ("one", "two"):
        factories.started(site.row(name))
    Job.objects.update(generation=0)
    assert respond_with_job_report(ID, timezone.now()).generation == 0
    site.generation = 4
    site.wish("run", "one", leased=True).wish("run", "two", leased=False).send()
    assert (
        runs(site.row("one")),
        runs(site.row("two")),
        respond_with_job_report(ID, timezone.now()).generation,
    ) == (
        True,
        True,
        5,
    )
    silent_for(21)
    assert (site.row("one").stopping, runs(site.row("two"))) == (True, True)


def test_restored_provider_does_not_start_instances_it_has_no_record_of(site: FakeOrchestrator) -> None:
    """Its backup has `one`, which has moved since, and lacks `two`."""
    site.run("one")
    site.wishes, site.generation = {}, 9
    site.wish("run", "two", number=2).send()
    assert (list(site.report()), site.row("one").stopping) == ([("one", 1)], True)


def test_part_request_for_an_unknown_job_is_refused(site: FakeOrchestrator) -> None:
    with pytest.raises(Refusal) as refused:
        site.wish("run", "one").send()
    assert (refused.value.code, Deployment.objects.count()) == ("not_found", 0)


def test_late_report_response_does_not_stop_a_job_that_was_restarted(site: FakeOrchestrator) -> None:
    site.run("one")
    report = find_due_job_report(ID, timezone.now()) or pytest.fail("a report is due")
    site.send()
    record_report_acknowledged(report, messages.Wanted(wanted=False), timezone.now(), timezone.now())
    assert not site.job.stopping
    report = find_due_job_report(ID, timezone.now()) or pytest.fail("a report is due")
    record_report_acknowledged(report, messages.Wanted(wanted=False), timezone.now(), timezone.now())
    assert site.job.stopping


def test_kept_container_is_removed_when_its_instance_is_omitted(site: FakeOrchestrator) -> None:
    execution = {"type": "docker", "image": "web:1", "keep_container": True}
    site.tree["allocations"]["one"] |= {"executor": "docker", "execution": execution}
    site.run("one")
    site.stop("one")
    assert list_kept_containers().count() == 1
    site.wishes = {}
    site.send()
    assert (list_kept_containers().count(), site.job.status) == (0, states.COMPLETED)


def test_starting_a_job_that_is_being_deleted_returns_not_found(site: FakeOrchestrator) -> None:
    site.run("one")
    site.stop("one")
    services.delete_ended_deployments([ID], actor="")
    with pytest.raises(Refusal) as refused:
        site.start("one")
    assert refused.value.code == "not_found"
    del site.wishes["one", 1]
    site.run("one", number=2)
    assert runs(site.row("one", 2))
