"""Single decisions of `reconcile`, from facts that are written out. `any_order` tries them in every order."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

import pytest

from capabilities.config.numbers import NUMBERS
from deployments.engine.facts import DeploymentFacts, RoundFailed
from deployments.engine.reconcile import reconcile
from deployments.engine.rules.losses import mark_silent_sites_lost
from deployments.engine.rules.placement import map_former_machines
from deployments.engine.subjects import Instance, JobFacts, MachineFacts, PartFacts, Predecessor, UpdateFacts
from deployments.remote.rules.leases import (
    LeasedInstance,
    PartLease,
    compute_lease_slack,
    compute_lost_timeout,
)
from deployments.rules.reasons import fill_reason_fields
from deployments.rules.states import AllocationStatus, Desired, PartState, Status
from deployments.spec.ensemble.model import CONTINUE, UpdateSpec
from tests.unit.deployments.engine.any_order.network import NODES, wanted

NOW = datetime(2030, 1, 1, tzinfo=UTC)
HERE = MachineFacts(id=UUID(int=1), name="here")
THERE = MachineFacts(id=UUID(int=2), name="there", site="did:there")
PART = PartFacts(site=THERE.site, name="there", state=PartState.ALLOCATED, heard_at=NOW)
LAUNCH: dict[str, Any] = {"running_at": None, "status": Status.PROVISIONING}


def running(name: str, image: str = "1", **changes: Any) -> Instance:
    one = Instance(
        key=f"{name}:{image}",
        name=name,
        node=NODES[name],
        machine=HERE,
        round=1,
        hash=f"{name}:{image}",
        level=int(name == "web"),
        desired=Desired.RUN,
        status=AllocationStatus.RUNNING,
        attempt=1,
        begun=True,
    )
    return replace(one, **changes)


def new(name: str, image: str = "2", **changes: Any) -> Instance:
    """Return an instance that stands by for another one."""
    waits = {"desired": Desired.STANDBY, "status": AllocationStatus.PENDING, "begun": False, "current": False}
    return running(name, image, **waits | changes)


def facts(version: str, *instances: Instance, **changes: Any) -> DeploymentFacts:
    """Return a Running deployment. `version` names each allocation with its image, as in `db:1 web:2`."""
    images = dict(one.split(":") for one in version.split())
    usual = DeploymentFacts(
        id="shop",
        version={name: wanted(name, image=image) for name, image in images.items()},
        instances=instances,
        parts={PART.site: PART} if any(one.site for one in instances) else {},
        status=Status.RUNNING,
        changed_at=NOW,
        begun_at=NOW,
        deadline_at=NOW + timedelta(minutes=10),
        running_at=NOW,
        round=1,
    )
    return replace(usual, **changes)


def actions(given: DeploymentFacts) -> list[str]:
    return [f"{action.verb} {action.subject}".strip() for action in reconcile(given, NOW).actions]


def test_a_changed_allocation_runs_until_its_successor_is_prepared() -> None:
    assert actions(facts("mail:2 db:1", running("mail"), running("db"))) == ["ask for bids for mail"]
    assert actions(facts("mail:2", running("mail"), new("mail"))) == []
    assert actions(facts("mail:2", running("mail"), new("mail", prepared=True))) == ["retire post.mail"]


def test_an_update_waits_a_minute_for_a_provider_that_does_not_answer() -> None:
    silent = RoundFailed(
        ("post",), (fill_reason_fields({"check": "answer", "message": "there did not bid"}),)
    )
    given = facts("mail:2", running("mail", machine=THERE), status=Status.UPDATING, bidding=silent)
    update = UpdateFacts(
        number=2, previous=1, other=facts("mail:1").version, round=1, patience_s=600, changed_at=NOW
    )
    assert actions(replace(given, update=update)) == ["tell the owner"]
    later = replace(update, changed_at=NOW - timedelta(seconds=61), anywhere=True)
    assert actions(replace(given, update=later)) == ["go back", "end the update"]


def test_a_launch_waits_for_a_late_bid_until_its_deadline() -> None:
    given = facts(
        "mail:1", status=Status.PREPARING, running_at=None, bidding=RoundFailed(("post",), (), late=("lab",))
    )
    assert [one.reason for one in reconcile(given, NOW).actions] == ["waiting for the bid of lab"]
    assert reconcile(given, NOW + timedelta(minutes=11)).expected.failure
    assert reconcile(replace(given, bidding=RoundFailed(("post",), ())), NOW).expected.failure


def test_a_site_does_not_count_its_own_stall_as_the_silence_of_a_provider() -> None:
    given, later = facts("mail:1", running("mail", machine=THERE)), NOW + timedelta(minutes=5)
    assert list(mark_silent_sites_lost(given, later))
    assert not list(mark_silent_sites_lost(replace(given, awake_at=later - timedelta(seconds=5)), later))


def test_a_slow_site_counts_as_lost_only_when_its_longer_lease_must_be_over() -> None:
    slack = compute_lease_slack(timedelta(seconds=10))
    assert slack > compute_lease_slack(timedelta(seconds=1)) == timedelta()
    lease = PartLease([LeasedInstance(redeploys=False, wanted=True)], False, NOW, NUMBERS.job_lease_s, slack)
    last_given = max(n for n in range(999) if lease.compute_poll_lease_s(NOW + timedelta(seconds=n)))
    over_s = last_given + NUMBERS.part_ask_timeout_s + lease.seconds + NUMBERS.lapse_stop_grace_s
    assert lease.seconds == 150 and over_s < compute_lost_timeout(starts=True, slack=slack).total_seconds()


def test_a_dropped_allocation_runs_until_the_whole_version_is_prepared() -> None:
    assert actions(facts("cache:2", running("mail"))) == ["ask for bids for cache"]
    held = new("cache", current=True, desired=Desired.HOLD, in_way=("mail",))
    assert actions(facts("cache:2", running("mail"), held)) == ["prepare memory.cache"]
    prepared = new("cache", current=True, prepared=True, in_way=("mail",))
    assert actions(facts("cache:2", running("mail"), prepared)) == ["retire post.mail", "remove post.mail"]


def test_an_ensemble_node_keeps_its_former_version_if_one_successor_cannot_be_prepared() -> None:
    failed = new("db", status=AllocationStatus.FAILED, cause="image_missing")
    given = facts("db:2 web:2", running("db"), failed, running("web"), new("web", prepared=True))
    plan = reconcile(replace(given, status=Status.UPDATING), NOW)
    assert (plan.actions, plan.expected.status) == ((), Status.RUNNING)
    assert "its former version keeps running" in reconcile(plan.expected, NOW).expected.reason


def test_a_successor_does_not_start_before_the_successor_of_its_dependency() -> None:
    stopping = running("db", desired=Desired.RETIRE)
    stopped = running("web", desired=Desired.RETIRE, status=AllocationStatus.TERMINATED)
    given = facts("db:2 web:2", stopping, new("db", prepared=True), stopped, new("web", prepared=True))
    assert actions(given) == []


def test_a_successor_does_not_start_what_somebody_has_stopped() -> None:
    stopped = running("mail", desired=Desired.STOP, status=AllocationStatus.TERMINATED)
    plan = reconcile(facts("mail:2 db:1", stopped, new("mail", prepared=True), running("db")), NOW)
    assert [one.name for one in plan.expected.active] == ["db"]


def test_the_plan_foresees_that_a_whole_part_is_prepared_with_its_commit() -> None:
    held = new("mail", machine=THERE, desired=Desired.HOLD, current=True)
    parts = {PART.site: replace(PART, whole=True, state=PartState.COMMITTED)}
    given = facts("mail:2", held, parts=parts, predecessors=(Predecessor(id="old", name="shop"),), **LAUNCH)
    assert actions(reconcile(given, NOW).expected) == ["stop the former version"]


def test_an_update_of_a_whole_part_does_not_end_with_the_first_report_of_a_start() -> None:
    update = UpdateFacts(
        number=2, previous=1, other=facts("mail:1").version, round=0, patience_s=600, changed_at=NOW
    )

    def after(up_s: int) -> list[str]:
        one = running("mail", "2", machine=THERE, up_at=NOW - timedelta(seconds=up_s))
        parts = {PART.site: replace(PART, whole=True)}
        return actions(facts("mail:2", one, parts=parts, status=Status.UPDATING, update=update))

    assert (after(0), after(10)) == ([], ["end the update"])


def test_a_launch_that_has_stood_by_does_not_go_back_to_committing() -> None:
    given = facts("mail:2", new("mail", machine=THERE, prepared=True, current=True), **LAUNCH)
    assert actions(given) == ["switch over to post.mail"]
    assert reconcile(given, NOW).expected.status is Status.PROVISIONING


def test_a_job_that_stands_by_does_not_go_back_to_committing_with_another_instance() -> None:
    held = new("db", current=True, desired=Desired.HOLD)
    given = facts("mail:2 db:2", new("mail", current=True), held, job=JobFacts(confirmed_at=NOW), **LAUNCH)
    assert reconcile(given, NOW).expected.status is Status.PROVISIONING


@pytest.mark.parametrize(("silent_s", "kept"), [(21, True), (85, True), (87, False)])
def test_a_provider_keeps_a_prepared_successor_while_its_orchestrator_may_count_on_it(
    silent_s: int, kept: bool
) -> None:
    job = JobFacts(confirmed_at=NOW - timedelta(seconds=silent_s), lease_s=20)
    given = facts("mail:2", new("mail", current=True, prepared=True, leased=True), job=job, **LAUNCH)
    assert ("fail" not in actions(given)) is kept


def test_a_version_asks_where_the_volumes_are_if_a_standby_has_taken_over_without_them() -> None:
    ended = {"desired": Desired.RETIRE, "status": AllocationStatus.TERMINATED}
    given = facts("db:2 web:2", running("db", **ended), running("web", machine=THERE, round=2, **ended))
    update = UpdateFacts(
        number=2, previous=1, other=facts("db:1 web:1").version, round=2, patience_s=600, changed_at=NOW
    )
    assert given.version["db"].spec.volumes
    assert map_former_machines(replace(given, update=update)) == {}


def updating(version: str, *instances: Instance) -> DeploymentFacts:
    before = facts("db:1 web:1").version
    update = UpdateFacts(number=2, previous=1, other=before, round=1, patience_s=600, changed_at=NOW)
    return facts(version, *instances, update=update, status=Status.UPDATING, round=2)


def test_the_successor_of_a_lost_service_waits_until_its_new_dependency_is_up() -> None:
    lost = {"desired": Desired.RETIRE, "status": AllocationStatus.FAILED}
    successors = (new(name, round=2, prepared=True) for name in ("db", "web"))
    given = updating("db:2 web:2", running("db", **lost), running("web", **lost), *successors)
    assert actions(given) == ["switch over to shop.db", "start shop.db"]


def test_an_update_does_not_end_in_the_step_that_gives_up_its_instance() -> None:
    stopped = running("db", desired=Desired.STOP, status=AllocationStatus.TERMINATED)
    given = updating("db:2 web:1", stopped, new("db", round=2, desired=Desired.HOLD), running("web"))
    assert actions(given) == ["give up the room of shop.db"]
    assert actions(reconcile(given, NOW).expected) == ["end the update"]


def test_a_successor_that_has_ended_for_good_replaces_nothing_that_works() -> None:
    dead = running("web", "2", round=2, current=False, status=AllocationStatus.FAILED, cause="exit_code")
    given = updating("db:1 web:2", running("db"), running("web"), dead)
    web = given.version["web"]
    going_on = replace(web, spec=replace(web.spec, update=UpdateSpec(failure_action=CONTINUE)))
    plan = reconcile(replace(given, version={**given.version, "web": going_on}), NOW)
    assert plan.actions[0].verb == "go back"
    assert plan.expected.is_serving("web")


def test_programs_see_provisioning_even_if_the_first_report_says_running() -> None:
    given = facts("mail:1", running("mail", machine=THERE), running_at=None, status=Status.COMMITTING)
    first = reconcile(given, NOW).expected
    assert (first.status, reconcile(first, NOW).expected.status) == (Status.PROVISIONING, Status.RUNNING)


def test_a_version_that_replaces_nothing_does_not_make_it_running_before_anything_has_started() -> None:
    unstarted = running("mail", machine=THERE, status=AllocationStatus.PENDING, begun=False)
    given = facts("mail:1", unstarted, status=Status.COMMITTING)
    assert reconcile(given, NOW).expected.status is Status.UPDATING


def test_a_deployment_that_was_opened_again_in_vain_ends_again() -> None:
    refused = running("mail", status=AllocationStatus.FAILED, cause="refused")
    plan = reconcile(facts("mail:1", refused, status=Status.FAILED), NOW)
    assert (plan.expected.status, plan.expected.ended) == (Status.FAILED, True)


def test_a_successor_on_another_site_keeps_the_count_of_attempts_that_its_site_has() -> None:
    lost = running("mail", key="lost", desired=Desired.RETIRE, status=AllocationStatus.FAILED, attempt=3)
    plan = reconcile(facts("mail:1", lost, new("mail", "1", machine=THERE, prepared=True)), NOW)
    assert (plan.expected.current["mail"].key, plan.expected.current["mail"].attempt) == ("mail:1", 1)


def test_an_instance_keeps_its_lease_when_a_new_version_drops_it() -> None:
    leased = running("mail", machine=THERE, leased=True, redeploy=True)
    assert actions(facts("cache:2", leased)) == ["ask for bids for cache"]


GONE = running("db", desired=Desired.RETIRE, status=AllocationStatus.TERMINATED)
ELSEWHERE = new("db", machine=THERE, prepared=True, round=2)


def test_an_ensemble_node_stays_where_it_works_if_its_update_has_ended_half_way() -> None:
    given = facts("db:2 web:2", GONE, ELSEWHERE, running("web", up_at=NOW), round=2)
    retired, asked, *_ = reconcile(given, NOW).actions
    assert (retired.verb, retired.instances) == ("retire", (ELSEWHERE,))
    assert (asked.names, asked.machines) == (("db",), {NODES["db"]: HERE})


def test_an_ensemble_node_leaves_its_machine_only_when_all_its_successors_are_prepared() -> None:
    def planned(*, prepared: bool) -> list[str]:
        web = new("web", machine=THERE, prepared=prepared, round=2)
        before = {name: wanted(name, image="1") for name in ("db", "web")}
        update = UpdateFacts(number=2, previous=1, other=before, round=1, patience_s=600, changed_at=NOW)
        return actions(
            facts("db:2 web:2", GONE, ELSEWHERE, running("web", up_at=NOW), web, update=update, round=2)
        )

    assert (planned(prepared=False), planned(prepared=True)[0]) == ([], "retire shop.web")
