"""Usage by hour: counters of the samples, hours that are stored once, deleted deployments, and who sees what."""

from datetime import timedelta

import pytest

from capabilities.services import ensure_peer_identity
from deployments.engine.advance import deployment_advance
from deployments.models import AllocationAttempt, AllocationSample, UsageHour
from deployments.removal.services import delete_ended_deployments, purge_deleted_deployments
from deployments.usage.rules import By, Period
from deployments.usage.selectors import list_usage
from deployments.usage.services import roll_up_usage
from node.actors.invocation import invoke
from tests.support.deployments import factories
from tests.support.deployments.behaviors import BehaviorSite, site
from tests.support.deployments.usage import BEGAN, create_sampled_workload

__all__ = ["site"]
pytestmark = [pytest.mark.ci, pytest.mark.django_db, pytest.mark.postgresql]


def cpu_s(lines) -> list[int]:
    return [round(line.amounts.cpu_ms / 1_000) for line in lines]


def test_full_hours_are_stored_once_and_the_current_hour_is_computed_on_request(site: BehaviorSite) -> None:
    create_sampled_workload(site, site.alice)
    now = BEGAN + timedelta(minutes=90)
    assert cpu_s(list_usage(site.alice, By.PERSON, Period.DAY, now)) == [89 * 60]
    for _ in range(2):
        roll_up_usage(now)
        assert list(UsageHour.objects.values_list("hour__hour", "cpu_ms")) == [
            (10, 29 * 60_000),
            (11, 60 * 60_000),
        ]
        (line,) = list_usage(site.alice, By.PERSON, Period.DAY, now)
        assert cpu_s([line]) == [89 * 60]
        assert line.amounts.figures()["memory"] == pytest.approx(1.5)
    assert list_usage(site.alice, By.PERSON, Period.DAY, now + timedelta(days=3)) == []


def test_first_sample_after_an_hour_boundary_counts_from_the_instance_start(site: BehaviorSite) -> None:
    row, hour = create_sampled_workload(site, site.alice), BEGAN + timedelta(minutes=30)
    AllocationAttempt.objects.filter(allocation=row).update(started_at=hour - timedelta(seconds=5))
    AllocationSample.objects.filter(at__lt=hour).delete()
    assert cpu_s(list_usage(site.alice, By.PERSON, Period.DAY, hour + timedelta(minutes=60))) == [89 * 60]


def test_usage_of_a_deleted_deployment_is_kept(site: BehaviorSite) -> None:
    row = create_sampled_workload(site, site.alice)
    assert factories.report_ended(row, "completed")
    deployment_advance(row.deployment_id)
    AllocationAttempt.objects.filter(allocation=row).update(ended_at=BEGAN + timedelta(minutes=90))
    now = BEGAN + timedelta(minutes=100)
    roll_up_usage(BEGAN + timedelta(minutes=40))
    assert delete_ended_deployments([row.deployment_id], actor="") == 1
    for later in (purge_deleted_deployments, roll_up_usage):
        (line,) = list_usage(site.alice, By.DEPLOYMENT, Period.DAY, now)
        assert (cpu_s([line]), line.exists, line.owner) == ([89 * 60], False, str(site.alice))
        later(print if later is purge_deleted_deployments else now)
    assert UsageHour.objects.filter(early=True).count() == 1
    assert cpu_s(list_usage(site.alice, By.DEPLOYMENT, Period.DAY, now)) == [89 * 60]


def test_a_person_sees_their_own_usage_and_an_administrator_everybodys(site: BehaviorSite) -> None:
    create_sampled_workload(site, site.alice)
    create_sampled_workload(site, site.bob, minutes=31)
    now = BEGAN + timedelta(minutes=90)
    assert cpu_s(list_usage(site.alice, By.PERSON, Period.WEEK, now)) == [89 * 60]
    assert cpu_s(list_usage(site.admin, By.DEPLOYMENT, Period.WEEK, now)) == [89 * 60, 30 * 60]
    assert cpu_s(list_usage(site.admin, By.NODE, Period.WEEK, now, node=site.node)) == [119 * 60]
    for who, lines in ((site.admin, 2), (site.bob, 1)):
        answer = invoke(identity=who, path="/dms/node/usage/list", payload={}, source="rest", node=site.node)
        assert answer.wire()["Total"] == lines


def test_jobs_of_other_sites_get_separate_usage_rows(site: BehaviorSite) -> None:
    lab = ensure_peer_identity("did:key:zLab", lambda _: "lab")
    create_sampled_workload(site, lab)
    for who in (site.alice, site.bob):
        create_sampled_workload(site, who, minutes=11)
    now = BEGAN + timedelta(minutes=90)
    for _ in ("from samples", "from stored hours"):
        lines = list_usage(site.admin, By.SITE, Period.DAY, now, node=site.node)
        assert [(line.id, line.name) for line in lines] == [
            (lab.did, "lab"),
            (site.node.identity.did, site.node.name),
        ]
        assert cpu_s(lines) == [89 * 60, 20 * 60]
        roll_up_usage(now)
    assert {line.name for line in list_usage(site.admin, By.SITE, Period.NOW, now)} == {"lab", site.node.name}
    assert [line.name for line in list_usage(site.alice, By.SITE, Period.DAY, now)] == [site.node.name]
