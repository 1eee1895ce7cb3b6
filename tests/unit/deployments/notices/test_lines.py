"""What the owner of a deployment is told, and what stays quiet."""

from datetime import timedelta
from typing import Any

import pytest
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.services.usage import check_idle_gpus
from deployments.engine.advance import deployment_advance
from deployments.engine.desired_state import request_allocation_start, request_allocation_stop
from deployments.machines.notice import sync_eviction_notices
from deployments.models import Allocation, Deployment, DeploymentEvent
from deployments.notices import events
from deployments.services.stop import request_deployment_stop, stop_overdue_deployments
from deployments.statements.requests import StopRequested
from deployments.statements.service_notices import LargestDiskUse
from node.actors.invocation import invoke
from node.models import Node, Notice
from node.profile.rules.preferences import IDLE_GPUS
from tests.support.deployments import factories, fake_provider, notice_causes, updates
from tests.support.deployments.fake_provider import FakeProvider
from tests.support.deployments.notice_causes import (
    ALWAYS,
    WHOLE_NODE,
    advance_time,
    complete_task,
    crash_allocation,
    list_notice_kinds,
    list_notices,
    make_single_ensemble,
    start_job,
)
from tests.support.deployments.usage import replace_gpu_samples
from tests.support.node.messaging import LocalSite
from workers.volumes.limits import warn_near_disk_limit

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
FAILED = "failed: job has failed. one failed: exit code 3."


def browser(site: LocalSite, who: str = "person") -> Client:
    client = Client()
    client.force_login(getattr(site, who).user)
    return client


def test_end_is_notified_once_after_a_delay_and_links_to_its_page(site: LocalSite) -> None:
    complete_task(start_job(site, make_single_ensemble()))
    assert events.list_events_to_notify(timezone.now() - timedelta(seconds=1)) == []
    (line,) = events.list_events_to_notify(timezone.now() + timedelta(minutes=1))
    (notice,) = notice_causes.news()
    assert (notice.to, notice.kind, notice.title) == (site.person, "ended", "job has completed")
    assert browser(site).get(notice.path, follow=True).status_code == 200
    Notice.objects.all().delete()
    events.notify_of_timeline_event(line)
    assert not Notice.objects.exists()


def test_failure_is_one_notice_without_workload_output(site: LocalSite) -> None:
    row = start_job(site, make_single_ensemble())
    crash_allocation(row)
    assert notice_causes.SECRET in row.reason
    assert list_notices() == [FAILED]


def test_notice_is_not_lost_if_the_worker_dies_while_sending(
    site: LocalSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    crash_allocation(start_job(site, make_single_ensemble()))
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):  # noqa: PT012
        patch.setattr(events, "notify_person", lambda *_, **__: 1 / 0)
        list_notices()
    assert list_notices() == [FAILED]


def test_unplaced_deployment_is_notified_as_failed(site: LocalSite) -> None:
    start_job(site, make_single_ensemble(resources=WHOLE_NODE | {"cpu": {"cores": 64}}))
    assert list_notices() == ["failed: job has failed. It has got no place."]


@pytest.mark.parametrize(
    ("who", "path", "headers", "quiet"),
    [
        ("person", "/api/v1/deployments/{}/", {"User-Agent": "dms-cli"}, True),
        ("person", "/deployments/{}/", {"X-Live": "1"}, True),
        ("person", "/deployments/{}/head/?tab=files", {"X-Live": "1"}, True),
        ("person", "/deployments/{}/", {"X-Live": "hidden"}, False),
        ("person", "/api/v1/deployments/{}/", {"User-Agent": "a-dashboard"}, False),
        ("root", "/deployments/{}/", {}, False),
    ],
)
def test_only_the_owner_at_a_terminal_or_foreground_page_counts_as_watching(
    site: LocalSite, who: str, path: str, headers: dict[str, str], quiet: bool
) -> None:
    row = start_job(site, make_single_ensemble())
    crash_allocation(row)
    assert browser(site, who).get(path.format(row.pk), headers=headers, follow=True).status_code == 200
    assert list_notices() == ([] if quiet else [FAILED])


def test_watcher_who_left_before_the_end_is_notified(site: LocalSite) -> None:
    row = start_job(site, make_single_ensemble())
    assert browser(site).get(f"/api/v1/deployments/{row.pk}/", headers={"User-Agent": "dms-cli"}).json()
    crash_allocation(row)
    assert list_notices() == [FAILED]


@pytest.mark.parametrize("who", ["person", "root"])
@pytest.mark.parametrize("whole", [True, False])
def test_stop_is_notified_unless_the_owner_requested_it(site: LocalSite, who: str, whole: bool) -> None:
    row, asker = start_job(site, make_single_ensemble("service")), getattr(site, who)
    if whole:
        invoke(identity=asker, path="/dms/node/deployment/shutdown", payload={"ID": row.pk}, source="web")
    else:
        request_allocation_stop(row.allocations.get(), actor=asker.did, name=who)
    updates.run_until_settled(row)
    cause = "stop asked for by root" if whole else "root asked to stop one"
    assert row.completed_at is not None
    assert list_notices() == ([] if who == "person" else [f"ended: job was stopped. Cause: {cause}."])


@pytest.mark.parametrize(
    ("kind", "title"), [("service", "ended: job was stopped"), ("task", "failed: job has failed")]
)
def test_time_limit_stop_is_notified_even_after_an_earlier_stop_by_the_owner(
    site: LocalSite, kind: str, title: str
) -> None:
    row = start_job(site, make_single_ensemble(kind) | {"max_runtime": "1h"})
    request_deployment_stop(row, StopRequested("alice"), actor=site.person.did)
    updates.run_until_settled(row)
    invoke(identity=site.person, path="/dms/node/deployment/start", payload={"ID": row.pk}, source="web")
    updates.run_until_settled(row)
    assert list_notices() == []
    stop_overdue_deployments(site.node, timezone.now() + timedelta(hours=2))
    updates.run_until_settled(row)
    assert list_notices() == [f"{title}. Cause: it has run for 1 h, its max_runtime."]


def test_crash_loop_notifies_once_and_again_after_an_hour_without_crashes(site: LocalSite) -> None:
    row = start_job(site, make_single_ensemble("service", **ALWAYS))
    crash_allocation(row, times=12)
    (notice,) = list_notices()
    assert notice.startswith("restarting: job keeps restarting. one has failed 7 times in ")
    assert notice.endswith("most recently: exit code 3.")
    for _ in range(3):
        advance_time(minutes=40)
        crash_allocation(row)
        assert list_notices() == []
    advance_time(minutes=61)
    for expected in ([], [], ["restarting"]):
        crash_allocation(row)
        assert list_notice_kinds() == expected
        advance_time(minutes=5)


def test_crash_loop_that_exhausts_its_restarts_is_notified_only_as_failed(site: LocalSite) -> None:
    row = start_job(site, make_single_ensemble("service", failure_recovery="one_for_one"))
    for _ in range(NUMBERS.allocation_restarts_max):
        crash_allocation(row)
        assert list_notices() == []
    crash_allocation(row)
    assert list_notices() == [FAILED]


def test_replicas_that_each_crash_once_are_no_crash_loop(site: LocalSite) -> None:
    row = start_job(
        site,
        factories.make_ensemble({name: factories.make_allocation("service", **ALWAYS) for name in "abc"}),
    )
    for name in "abc":
        crash_allocation(row, name)
        advance_time(minutes=2)
    assert list_notices() == []


def test_stay_down_failure_is_notified_again_after_a_manual_start(site: LocalSite) -> None:
    row = start_job(
        site, factories.make_ensemble({name: factories.make_allocation("service") for name in ("one", "two")})
    )
    crash_allocation(row)
    assert list_notices() == [
        "failed: job has failed in part. one failed: exit code 3. It stays down, and the rest goes on."
    ]
    request_allocation_start(row.allocations.get(name="one"), actor=site.person.did, name="person")
    updates.run_until_settled(row)
    crash_allocation(row)
    assert list_notice_kinds() == ["failed"]
    crash_allocation(row, "two")
    assert (row.status, list_notices()) == ("Failed", [])


def test_failed_update_sends_only_a_rollback_notice(site: LocalSite) -> None:
    row = notice_causes.badly_updated(site)
    assert (row.status, row.version.number) == ("Running", 1)
    assert list_notices() == [
        "went_back: job went back to version 1. Version 2 did not come up. web failed: exit code 3."
    ]


@pytest.mark.parametrize("order", ["start-first", "stop-first"])
def test_an_update_that_pauses_after_its_failure_is_one_notice(site: LocalSite, order: str) -> None:
    notice_causes.badly_updated(site, update={"failure_action": "pause", "order": order})
    (notice,) = list_notices()
    assert notice.startswith("failed: job has paused its update. Version 2 did not come up.")


def test_successful_update_sends_no_notice(site: LocalSite) -> None:
    row = start_job(site, updates.make_service_ensemble(web=updates.make_service()))
    updates.change_ensemble(row, updates.make_service_ensemble(web=updates.make_service(2)))
    updates.run_until_settled(row)
    assert (row.version.number, list_notices()) == (2, [])


@pytest.mark.parametrize("cancelled", [False, True])
def test_queued_deployment_is_notified_when_it_gets_placed(site: LocalSite, cancelled: bool) -> None:
    first = start_job(site, make_single_ensemble(resources=WHOLE_NODE), site.root)
    row = start_job(site, make_single_ensemble(), queue=True)
    assert row.queued_at is not None
    if cancelled:
        request_deployment_stop(row, StopRequested("alice"), actor=site.person.did)
    request_deployment_stop(first, StopRequested("alice"), actor=site.root.did)
    updates.run_until_settled(first)
    deployment_advance(row.pk, has_room=True)
    updates.run_until_settled(row)
    assert list_notices() == ([] if cancelled else ["left_queue: job has left the queue. It runs now."])


@pytest.mark.parametrize("drain", [{"Move": True}, {"NoticeSeconds": 600}])
def test_repeated_attempts_to_leave_a_drained_node_send_one_notice(
    site: LocalSite, drain: dict[str, Any]
) -> None:
    row = start_job(site, make_single_ensemble("service"))
    invoke(identity=site.root, path="/dms/node/drain", payload=drain, source="web", node=site.node)
    site.node.refresh_from_db()
    for _ in range(3):
        sync_eviction_notices(site.node, timezone.now())
        updates.run_until_settled(row)
        row.updates.update(changed_at=timezone.now() - timedelta(hours=1))
    assert row.events.filter(news="evicted").count() > 1
    (notice,) = list_notices()
    assert notice.startswith("must_move: job has to move. The owners of ")
    assert ("Save your work" in notice) == ("NoticeSeconds" in drain)


def test_approaching_disk_limit_sends_one_notice(site: LocalSite) -> None:
    allocation = start_job(site, make_single_ensemble()).allocations.get()
    for used in (50, 81, 96):
        warn_near_disk_limit(
            allocation, used, 100, place=lambda: LargestDiskUse(path=f"/{notice_causes.SECRET}")
        )
    text = "one has written 80 % of the disk that it may use. At the limit it ends."
    assert list_notices() == [f"nearly_used: job has nearly filled its disk. {text}"]


def test_idle_gpu_notice_says_when_the_node_will_stop_the_holder(site: LocalSite) -> None:
    allocation = start_job(site, make_single_ensemble()).allocations.get()
    Node.objects.update(preferences={IDLE_GPUS: 2})
    replace_gpu_samples(allocation, timezone.now(), 0)
    check_idle_gpus(site.node, timezone.now(), remote=False)
    text = "one does not use its GPUs. It ends in 2 h unless it computes by then."
    assert list_notices() == [f"nearly_used: job is about to lose its GPUs. {text}"]


@pytest.mark.parametrize("machine_site", ["", "did:key:zlender"])
def test_owner_of_a_job_gets_one_notice_for_all_idle_phases_of_its_gpu(
    site: LocalSite, machine_site: str
) -> None:
    allocation = start_job(site, make_single_ensemble()).allocations.get()
    machine = factories.make_node()
    Node.objects.filter(pk=machine.pk).update(name="gaming-pc", site=machine_site)
    Allocation.objects.update(node=machine)
    for load in (0, 0, 90, 0):
        replace_gpu_samples(allocation, timezone.now(), load)
        check_idle_gpus(site.node if machine_site else machine, timezone.now(), remote=True)
    assert DeploymentEvent.objects.filter(code="gpus_idle").count() == 2
    text = "Its GPU on gaming-pc has been idle for 1 h. The job may be stuck, or use only the CPU."
    assert list_notices() == [f"nearly_used: job does not use its GPU. {text}"]


def test_idle_gpu_of_a_service_or_of_a_guest_sends_no_notice(site: LocalSite) -> None:
    allocation = start_job(site, make_single_ensemble()).allocations.get()
    replace_gpu_samples(allocation, timezone.now(), 0)
    for kind, owner_site in (("service", ""), ("task", "did:key:zguest")):
        DeploymentEvent.objects.all().delete()
        Allocation.objects.update(type=kind)
        Deployment.objects.update(site=owner_site)
        check_idle_gpus(site.node, timezone.now())
        assert (DeploymentEvent.objects.get().code, list_notices()) == ("gpus_idle", [])


@pytest.mark.sqlite
def test_sweep_query_uses_the_index_of_unnotified_events() -> None:
    with CaptureQueriesContext(connection) as queries:
        events.list_events_to_notify(timezone.now())
    with connection.cursor() as cursor:
        plan = cursor.execute(f"EXPLAIN QUERY PLAN {queries[0]['sql']}").fetchall()
    assert "deployment_events_untold" in str(plan)


def test_the_failed_runs_of_a_schedule_are_one_notice_until_one_completes(site: LocalSite) -> None:
    found = []
    for end in (complete_task, crash_allocation, crash_allocation, complete_task, crash_allocation):
        end(start_job(site, make_single_ensemble(), series="schedule:1"))
        found.append(list_notice_kinds())
    assert found == [[], ["failed"], [], [], ["failed"]]


@pytest.mark.parametrize("columns", [{"series": "array:1"}, {"site": "did:key:zOther"}])
def test_array_tasks_and_jobs_of_other_sites_leave_no_pending_notices(
    site: LocalSite, columns: dict[str, str]
) -> None:
    row = start_job(site, make_single_ensemble())
    Deployment.objects.update(**columns)
    factories.report_ended(row.allocations.get(), "exit_code", 1)
    assert DeploymentEvent.objects.exclude(news=None).exists()
    assert not DeploymentEvent.objects.filter(untold=True).exists()


def test_deleted_deployment_sends_no_notice(site: LocalSite) -> None:
    row = start_job(site, make_single_ensemble())
    crash_allocation(row)
    invoke(identity=site.person, path="/dms/node/deployment/delete", payload={"ID": row.pk}, source="web")
    assert list_notices() == []


def reported(there: FakeProvider, row: Deployment, **facts: Any) -> None:
    report = there.report(row.pk)
    report["Allocations"][0] |= facts
    fake_provider.deliver_report(there, row, report)
    deployment_advance(row.pk)


@pytest.mark.django_db(transaction=True, databases=["default", "nonces"])
class TestOnAnotherSite:
    def test_remote_failure_notice_omits_text_from_the_provider(
        self, here: LocalSite, there: FakeProvider
    ) -> None:
        row = fake_provider.start_remote_deployment(here, there)
        reported(there, row, status="failed", reason=notice_causes.SECRET, detail=notice_causes.SECRET)
        fake_provider.step_parts(row)
        assert list_notices() == ["failed: one has failed. one failed: unknown cause."]

    def test_a_crash_loop_is_one_notice(self, here: LocalSite, there: FakeProvider) -> None:
        row = fake_provider.start_remote_deployment(here, there)
        for attempt in range(2, 12):
            reported(there, row, status="pending", attempt=attempt, reason="oom_killed")
            reported(there, row, attempt=attempt)
        (notice,) = list_notices()
        assert notice.startswith("restarting: ")
        assert notice.endswith("killed for memory.")

    def test_eviction_notice_from_a_provider_reaches_the_owner(
        self, here: LocalSite, there: FakeProvider
    ) -> None:
        row = fake_provider.start_remote_deployment(
            here, there, allocations={"one": factories.make_allocation()}
        )
        reported(there, row, must_leave="box is for its owners from Mon 08:00 UTC")
        assert list_notice_kinds() == ["must_move"]

    def test_work_on_a_lost_site_gets_a_must_move_notice(self, here: LocalSite, there: FakeProvider) -> None:
        fake_provider.start_remote_deployment(here, there, spec={"failure_recovery": "redeploy"})
        fake_provider.simulate_silence(timedelta(minutes=5))
        (notice,) = list_notices()
        assert notice.startswith("must_move: one has to move. Its machine is lost")
