"""Notices about time limits, quotas and sharing."""

from datetime import UTC, datetime, timedelta

import pytest
from django.test import Client
from django.utils import timezone

from capabilities.models import Organisation, Role, Team, TeamMembership
from deployments.notices.alerts import (
    notify_of_quota_use,
    notify_of_runtime_limits,
    notify_of_unhealthy_services,
)
from deployments.notices.last_seen import record_owner_view
from deployments.notices.rules import find_time_left_if_low_s
from deployments.quotas.services import set_quota
from deployments.rules.sharing import Level
from deployments.sharing.behaviors import share_deployment
from deployments.sharing.teams import set_deployment_team
from node.notices.models import Notice
from tests.support.deployments.factories import GIB
from tests.support.deployments.notice_causes import (
    complete_task,
    format_notice,
    make_single_ensemble,
    start_job,
)
from tests.support.node.messaging import LocalSite

pytestmark = pytest.mark.ci


def all_said() -> list[str]:
    return [format_notice(row) for row in Notice.objects.order_by("pk")]


@pytest.mark.parametrize(
    ("limit_h", "ran_h", "left_h"),
    [(10, 7.5, None), (10, 8, 2), (10, 10, None), (240, 200, None), (240, 216, 24)],
)
def test_time_limit_warning_starts_in_the_last_fifth_and_at_most_a_day_early(
    limit_h: float, ran_h: float, left_h: float | None
) -> None:
    began = datetime(2026, 1, 1, tzinfo=UTC)
    assert find_time_left_if_low_s(began, limit_h * 3600, began + timedelta(hours=ran_h)) == (
        left_h and left_h * 3600
    )


@pytest.mark.parametrize("subject", ["It", "one"])
def test_approaching_time_limit_is_announced_once(site: LocalSite, subject: str) -> None:
    start_job(
        site,
        make_single_ensemble() | {"max_runtime": "10h"}
        if subject == "It"
        else make_single_ensemble(max_runtime="10h"),
    )
    notify_of_runtime_limits(timezone.now() + timedelta(hours=7))
    assert all_said() == []
    for hours in (8.5, 9):
        notify_of_runtime_limits(timezone.now() + timedelta(hours=hours))
    assert all_said() == [
        f"nearly_used: job has nearly used its time. {subject} is stopped in 1 h 29 min, when it has run for 10 h."
    ]


def test_disk_quota_notice_repeats_after_the_quota_was_freed(site: LocalSite) -> None:
    set_quota(None, {"disk_bytes": GIB, "gpus": 0})
    for expected in (1, 2):
        row = start_job(site, make_single_ensemble())
        for _ in range(2):
            notify_of_quota_use(timezone.now())
        assert Notice.objects.filter(to=site.person).count() == Notice.objects.count() == expected
        complete_task(row)
        notify_of_quota_use(timezone.now())
    assert all_said()[0].startswith("nearly_used: Your quota of disk is nearly used. You use 1 GiB of 1 GiB.")
    client = Client()
    client.force_login(site.person.user)
    assert client.get(Notice.objects.latest("pk").path).status_code == 200


def test_job_that_takes_all_cores_nightly_causes_one_notice_a_week(site: LocalSite) -> None:
    set_quota(site.person, {"cpu_centicores": 50})
    for day, expected in ((0, 1), (1, 1), (8, 1), (9, 2)):
        row = start_job(site, make_single_ensemble())
        notify_of_quota_use(timezone.now() + timedelta(days=day))
        assert Notice.objects.count() == expected
        complete_task(row)
        notify_of_quota_use(timezone.now() + timedelta(days=day))


def test_watched_run_may_use_the_whole_quota_without_a_notice(site: LocalSite) -> None:
    set_quota(site.person, {"deployments": 1})
    record_owner_view(site.person, start_job(site, make_single_ensemble()))
    notify_of_quota_use(timezone.now())
    assert all_said() == []
    notify_of_quota_use(timezone.now() + timedelta(minutes=1))
    assert len(all_said()) == 1


def test_repeated_sharing_causes_one_notice(site: LocalSite) -> None:
    row = start_job(site, make_single_ensemble())
    for level in (Level.SEE, None, Level.USE):
        share_deployment(row, "root", level, actor=site.person, path="/dms/node/deployment/share")
    assert Notice.objects.get().to == site.root
    assert all_said() == ["shared: person has shared job with you. You may see it: state, log and figures."]


def test_team_members_are_notified_except_the_person_who_shares(site: LocalSite) -> None:
    team = Team.objects.create(organisation=Organisation.objects.create(name="lab"), name="vision")
    for member in (site.person, site.root):
        TeamMembership.objects.create(team=team, identity=member, role=Role.objects.get(name="deployer"))
    set_deployment_team(start_job(site, make_single_ensemble()), team, actor=site.person)
    assert Notice.objects.get().to == site.root
    assert all_said()[0].endswith("It is shared with the team lab/vision.")


def test_service_unhealthy_for_a_minute_notifies_once_per_episode(site: LocalSite) -> None:
    row, now = start_job(site, make_single_ensemble("service")), timezone.now()
    looks = [
        (0, False),
        (50, True),
        (70, False),
        (120, False),
        (140, False),
        (200, False),
        (220, True),
        (240, False),
    ]
    counts = []
    for seconds, healthy in [*looks, (300, False)]:
        row.allocations.update(health="healthy" if healthy else "unhealthy")
        notify_of_unhealthy_services(now + timedelta(seconds=seconds))
        counts.append(Notice.objects.filter(title="job stays unhealthy").count())
    assert counts == [0, 0, 0, 0, 1, 1, 1, 1, 2]
