"""Another site gets only what this one has bid for and allows, whatever its later messages say."""

from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest
from django.db import transaction
from django.utils import timezone
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydantic import ValidationError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import get_site_identity
from capabilities.services import grant_capabilities
from deployments.engine import admission
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment, Version
from deployments.quotas.services import set_quota, sum_quota_usage
from deployments.remote import allocation_behaviors
from deployments.remote.allocation_messages import OfAllocation
from deployments.remote.messages import PartRequest
from deployments.rules.paths import build_allocation_path
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.services.stop import stop_overdue_deployments
from node.actors.registry import Call
from node.models import Node, Reservation
from tests.support.deployments import factories
from tests.support.deployments.fake_orchestrator import ID, FakeOrchestrator
from workers.runner.request import build_work_order

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def refused(code: str) -> Any:
    return pytest.raises(Refusal, check=lambda refusal: refusal.code == code)


def cores(site: FakeOrchestrator, name: str, number: float) -> None:
    site.tree["allocations"][name]["resources"]["cpu"]["cores"] = number


def test_new_instance_requires_a_matching_bid(site: FakeOrchestrator) -> None:
    site.run("one")
    with refused("no_bid"):
        site.wish("hold", "two", number=2).send()
    site.bid(2, "two")
    cores(site, "two", 1.5)
    with refused("not_as_bid"):
        site.send()
    assert Reservation.objects.count() == 1


def test_bid_can_be_committed_only_once(site: FakeOrchestrator) -> None:
    site.hold("one")
    site.tree["allocations"]["three"] = site.tree["allocations"].pop("one")
    site.tree["nodes"]["n"]["allocations"] = ["three"]
    with refused("no_bid"):
        site.wish("hold", "three").send()


def test_disallowed_options_are_refused_in_added_instances_too(site: FakeOrchestrator) -> None:
    site.run("one")
    site.tree["allocations"]["two"] |= {
        "executor": "docker",
        "execution": {"type": "docker", "image": "web:1"},
    }
    site.bid(2, "two")
    site.tree["allocations"]["two"]["execution"]["network_mode"] = "host"
    with refused("confinement"):
        site.wish("hold", "two", number=2).send()


def test_later_ensemble_cannot_change_a_running_instance(site: FakeOrchestrator) -> None:
    site.tree["scripts"] = {"setup": "echo first"}
    site.tree["allocations"]["one"]["provision"] = ["setup"]
    site.run("one")
    first = build_work_order(site.row("one"), make_folders=False)
    site.tree["scripts"]["setup"] = "echo second"
    site.tree["allocations"]["one"]["execution"]["cmd"] = ["false"]
    cores(site, "one", 1)
    site.send()
    assert Version.objects.count() == 1
    site.run("two", number=2)
    site.stop("one")
    site.start("one")
    then = build_work_order(site.row("one"), make_folders=False)
    assert (then.workload, then.scripts, then.cpu_centicores) == (
        first.workload,
        first.scripts,
        first.cpu_centicores,
    )


def test_the_quota_counts_the_instances_and_not_the_latest_ensemble(site: FakeOrchestrator) -> None:
    cores(site, "one", 1)
    site.run("one")
    set_quota(site.site, {"cpu_centicores": 120})
    cores(site, "one", 0.01)
    with refused("quota_exceeded"):
        site.hold("two", number=2)
    set_quota(site.site, {"cpu_centicores": 150})
    site.send()
    assert sum_quota_usage([site.site])[site.site.pk].cpu_centicores == 150
    del site.wishes["one", 1]
    site.send()
    assert sum_quota_usage([site.site])[site.site.pk].cpu_centicores == 50


def test_the_quota_counts_each_instance_of_one_allocation(site: FakeOrchestrator) -> None:
    set_quota(site.site, {"cpu_centicores": 50})
    site.run("one")
    with refused("quota_exceeded"):
        site.hold("one", number=2)


def drained(site: FakeOrchestrator) -> None:
    Node.objects.update(draining_at=timezone.now())


def without_executor(site: FakeOrchestrator) -> None:
    Node.objects.update(executors={"docker": {"available": True}})


def with_less_quota(site: FakeOrchestrator) -> None:
    set_quota(site.site, {"cpu_centicores": 50})


def own_work(site: FakeOrchestrator, number: float, **asked: Any) -> None:
    service = factories.make_allocation("service")
    service["resources"]["cpu"]["cores"] = number
    deployment_advance(
        factories.submit_ensemble(
            site.node, factories.make_owner(), factories.make_ensemble({"own": service}), **asked
        ).pk
    )


def full(site: FakeOrchestrator) -> None:
    own_work(site, 1.5)


def awaited_by_the_queue(site: FakeOrchestrator) -> None:
    own_work(site, 2, queue=True)
    Deployment.objects.exclude(queued_at=None).update(queued_at=timezone.now() - timedelta(hours=2))


@pytest.mark.parametrize("change", [drained, without_executor, with_less_quota, full, awaited_by_the_queue])
def test_ended_instance_restarts_only_if_the_node_would_still_bid(
    site: FakeOrchestrator, change: Any
) -> None:
    site.run("one", "two")
    site.stop("one")
    change(site)
    site.start("one")
    one = site.report()["one", 1].observed
    assert (one.status, one.reason, one.attempt, bool(one.detail)) == ("failed", "refused", 2, True)
    assert (Reservation.objects.filter(deployment_id=ID).count(), site.row("two").stopping) == (1, False)


@pytest.mark.parametrize(
    "handler", [allocation_behaviors.allocation_begun, allocation_behaviors.allocation_restarted]
)
def test_ensemble_capability_alone_cannot_start_an_ended_instance(
    site: FakeOrchestrator, handler: Any
) -> None:
    site.run("one", "two")
    site.stop("one")
    call = Call(site.site, site.node, timezone.now(), source="peer", path=build_allocation_path(ID, "start"))
    asked = OfAllocation(epoch=1, alloc_name="n.one")
    with refused("not_authorized"):
        handler(call, asked)
    grant_capabilities(
        get_site_identity(), site.site.did, ["/dms/deployment/part"], timedelta(hours=1), action="invoke"
    )
    handler(call, asked)
    assert site.row("one").status == "pending"


def test_added_instance_does_not_extend_the_announced_job_runtime(site: FakeOrchestrator) -> None:
    site.tree["max_runtime"] = "30m"
    site.run("one")
    deadline = site.job.deadline_at
    del site.tree["max_runtime"]
    site.hold("two", number=2, deadline=timezone.now() + timedelta(hours=9))
    site.wish("run", "two", number=2).send()
    factories.started(site.row("two", 2))
    deployment_advance(ID)
    assert stop_overdue_deployments(site.node, deadline + timedelta(minutes=31)) == 1


@pytest.mark.parametrize("deadline", ["9999-12-31T23:59:59-23:00", "0001-01-01T00:00:00+23:00"])
def test_reservation_expiry_is_capped_regardless_of_the_job_deadline(
    site: FakeOrchestrator, deadline: str
) -> None:
    site.hold("one", deadline=deadline)
    site.wish("run", "one").send()
    most = timedelta(seconds=NUMBERS.deployment_deadline_max_s + NUMBERS.commit_lifetime_s)
    assert timezone.now() < Reservation.objects.get().expires_at <= timezone.now() + most


def test_job_cannot_have_more_instances_than_fit_in_a_report(
    site: FakeOrchestrator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission, "INSTANCES_MAX", 1)
    site.hold("one")
    site.wishes = {}
    with refused("too_many_instances"):
        site.hold("two", number=2)


def test_rounds_in_any_order_give_each_instance_its_own_key(site: FakeOrchestrator) -> None:
    for number in (5, 1, 0):
        site.hold("one", number=number)
    site.wishes = {}
    site.send()
    assert Allocation.objects.count() == 3


ONE = {"name": "one", "round": 1, "peer": "p", "desired": "run"}


@pytest.mark.parametrize(
    "odd",
    [
        {"generation": 2**62},
        {"lease_s": float("nan")},
        {"deadline": "2030-01-01T00:00:00"},
        {"name": "a\x00"},
        {"volumes": {"p\x00": ["data"]}},
        {"environment": {"LD_PRELOAD": "/x"}},
        {"environment": {"DMS_A=B": "x"}},
        {"environment": {"DMS_A_HOST": "\x00"}},
        {"instances": [ONE, ONE]},
        {"instances": [ONE, ONE | {"round": 2}]},
        {"instances": [ONE | {"attempts": 2**30}]},
        {"instances": [ONE | {"round": 2**31}]},
    ],
    ids=str,
)
def test_inconsistent_part_request_fails_validation(odd: dict[str, Any]) -> None:
    sound = {"ensemble_id": ID, "epoch": 1, "generation": 1, "instances": [ONE], "lease_s": 20}
    PartRequest.model_validate(sound)
    with pytest.raises(ValidationError):
        PartRequest.model_validate(sound | odd)


WISHES = st.dictionaries(
    st.tuples(st.sampled_from(["one", "two"]), st.integers(0, 2)),
    st.tuples(
        st.sampled_from(["hold", "hold", "standby", "run", "stop", "retire"]),
        st.sampled_from([0, 2, 2**31 - 1]),
    ),
    max_size=3,
)


@settings(max_examples=25, derandomize=True, deadline=None, suppress_health_check=list(HealthCheck))
@given(st.lists(WISHES, min_size=3, max_size=6))
def test_any_sequence_of_part_requests_keeps_reservations_consistent(
    site: FakeOrchestrator, parts: list[Any]
) -> None:
    with transaction.atomic():
        for number in range(3):
            site.bid(number, "one" if number < 2 else "two")
        for wishes in [{("one", 0): ("hold", 0), ("one", 1): ("hold", 0)}, *parts]:
            site.wishes = {}
            for (name, number), (desired, attempt) in wishes.items():
                site.wish(desired, name, number=number, desired_attempt=attempt)
            with suppress(Refusal, ValidationError):
                site.send()
            live = Allocation.objects.exclude(status__in=ALLOCATION_TERMINAL)
            assert set(Reservation.objects.values_list("allocation_id", flat=True)) == {
                row.pk for row in live
            }
            assert live.filter(name="one", desired="run").count() <= 1
        transaction.set_rollback(True)
