"""Single decisions of `reconcile`, from facts that are written out. `simulation/test_search.py` tries random orders."""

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
from deployments.engine.subjects import Instance, JobFacts, MachineFacts, PartFacts, UpdateFacts
from deployments.ensemble.model import CONTINUE, AllocationSpec, UpdateSpec, VolumeSpec
from deployments.remote.rules import (
    LeasedInstance,
    PartLease,
    compute_lease_slack,
    compute_lost_timeout,
)
from deployments.rules.reasons import fill_reason_fields
from deployments.rules.states import AllocationStatus, Desired, PartState, Status
from deployments.rules.versions import DesiredAllocation
from deployments.statements.placement import WaitingForBids
from deployments.statements.status import FormerVersionKept

NOW = datetime(2030, 1, 1, tzinfo=UTC)
HERE = MachineFacts(id=UUID(int=1), name="here")
THERE = MachineFacts(id=UUID(int=2), name="there", site="did:there")
PART = PartFacts(site=THERE.site, name="there", state=PartState.ALLOCATED, heard_at=NOW)
LAUNCH: dict[str, Any] = {"running_at": None, "status": Status.PROVISIONING}
# The ensemble node of each allocation.
NODES = {"db": "shop", "web": "shop", "mail": "post", "cache": "memory", "api-1": "pool", "api-2": "pool"}
DATA = VolumeSpec(type="local", src="data", mount_destination="/data")


def make_desired(name: str, image: str) -> DesiredAllocation:
    """Return one allocation of a version. `db` writes to a volume, and `web` depends on it."""
    spec = AllocationSpec(
        name=name,
        type="service",
        depends_on=("db",) if name == "web" else (),
        volumes=(DATA,) if name == "db" else (),
        copy_of="api" if NODES[name] == "pool" else "",
    )
    return DesiredAllocation(spec=spec, node=NODES[name], hash=f"{name}:{image}", redeploy=True, pinned=False)


def make_instance(name: str, image: str = "1", **changes: Any) -> Instance:
    instance = Instance(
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
    return replace(instance, **changes)


def make_successor(name: str, image: str = "2", **changes: Any) -> Instance:
    """Return an instance that stands by for another one."""
    waits = {"desired": Desired.STANDBY, "status": AllocationStatus.PENDING, "begun": False, "current": False}
    return make_instance(name, image, **waits | changes)


def make_facts(version: str, *instances: Instance, **changes: Any) -> DeploymentFacts:
    """Return a Running deployment. `version` names each allocation with its image, as in `db:1 web:2`."""
    images = dict(pair.split(":") for pair in version.split())
    usual = DeploymentFacts(
        id="shop",
        version={name: make_desired(name, image=image) for name, image in images.items()},
        instances=instances,
        parts={PART.site: PART} if any(instance.site for instance in instances) else {},
        status=Status.RUNNING,
        changed_at=NOW,
        deadline_at=NOW + timedelta(minutes=10),
        running_at=NOW,
        round=1,
    )
    return replace(usual, **changes)


def plan_actions(facts: DeploymentFacts) -> list[str]:
    return [f"{action.verb} {action.subject}".strip() for action in reconcile(facts, NOW).actions]


def test_changed_allocation_runs_until_its_successor_is_prepared() -> None:
    assert plan_actions(make_facts("mail:2 db:1", make_instance("mail"), make_instance("db"))) == [
        "ask for bids for mail"
    ]
    assert plan_actions(make_facts("mail:2", make_instance("mail"), make_successor("mail"))) == []
    assert plan_actions(
        make_facts("mail:2", make_instance("mail"), make_successor("mail", prepared=True))
    ) == ["retire post.mail"]


def test_an_update_waits_a_minute_for_a_provider_that_does_not_answer() -> None:
    silent = RoundFailed(
        ("post",), (fill_reason_fields({"check": "answer", "message": "there did not bid"}),)
    )
    facts = make_facts("mail:2", make_instance("mail", machine=THERE), status=Status.UPDATING, bidding=silent)
    update = UpdateFacts(
        number=2, previous=1, other=make_facts("mail:1").version, round=1, patience_s=600, changed_at=NOW
    )
    assert plan_actions(replace(facts, update=update)) == ["tell the owner"]
    later = replace(update, changed_at=NOW - timedelta(seconds=61), anywhere=True)
    assert plan_actions(replace(facts, update=later)) == ["go back", "end the update"]


def test_a_launch_waits_for_a_late_bid_until_its_deadline() -> None:
    facts = make_facts(
        "mail:1", status=Status.PREPARING, running_at=None, bidding=RoundFailed(("post",), (), late=("lab",))
    )
    assert [action.reason for action in reconcile(facts, NOW).actions] == [WaitingForBids(("lab",))]
    assert reconcile(facts, NOW + timedelta(minutes=11)).expected.failure
    assert reconcile(replace(facts, bidding=RoundFailed(("post",), ())), NOW).expected.failure


def test_stalled_orchestrator_does_not_mark_providers_as_silent() -> None:
    facts, later = make_facts("mail:1", make_instance("mail", machine=THERE)), NOW + timedelta(minutes=5)
    assert list(mark_silent_sites_lost(facts, later))
    assert not list(mark_silent_sites_lost(replace(facts, awake_at=later - timedelta(seconds=5)), later))


def test_slow_site_is_lost_only_after_its_longer_lease_expires() -> None:
    slack = compute_lease_slack(timedelta(seconds=10))
    assert slack > compute_lease_slack(timedelta(seconds=1)) == timedelta()
    lease = PartLease([LeasedInstance(redeploys=False, wanted=True)], NOW, NUMBERS.job_lease_s, slack)
    last_given = max(n for n in range(999) if lease.compute_poll_lease_s(NOW + timedelta(seconds=n)))
    over_s = last_given + NUMBERS.part_ask_timeout_s + lease.seconds + NUMBERS.lapse_stop_grace_s
    assert lease.seconds == 150 and over_s < compute_lost_timeout(starts=True, slack=slack).total_seconds()


def test_a_dropped_allocation_runs_until_the_whole_version_is_prepared() -> None:
    assert plan_actions(make_facts("cache:2", make_instance("mail"))) == ["ask for bids for cache"]
    held = make_successor("cache", current=True, desired=Desired.HOLD, blocked_by=("mail",))
    assert plan_actions(make_facts("cache:2", make_instance("mail"), held)) == ["prepare memory.cache"]
    prepared = make_successor("cache", current=True, prepared=True, blocked_by=("mail",))
    assert plan_actions(make_facts("cache:2", make_instance("mail"), prepared)) == [
        "retire post.mail",
        "remove post.mail",
    ]


def test_an_ensemble_node_keeps_its_former_version_if_one_successor_cannot_be_prepared() -> None:
    failed = make_successor("db", status=AllocationStatus.FAILED, cause="image_missing")
    facts = make_facts(
        "db:2 web:2", make_instance("db"), failed, make_instance("web"), make_successor("web", prepared=True)
    )
    plan = reconcile(replace(facts, status=Status.UPDATING), NOW)
    assert (plan.actions, plan.expected.status) == ((), Status.RUNNING)
    assert isinstance(reconcile(plan.expected, NOW).expected.reason, FormerVersionKept)


def test_a_successor_does_not_start_before_the_successor_of_its_dependency() -> None:
    stopping = make_instance("db", desired=Desired.RETIRE)
    stopped = make_instance("web", desired=Desired.RETIRE, status=AllocationStatus.TERMINATED)
    facts = make_facts(
        "db:2 web:2",
        stopping,
        make_successor("db", prepared=True),
        stopped,
        make_successor("web", prepared=True),
    )
    assert plan_actions(facts) == []


def test_successor_of_a_manually_stopped_instance_does_not_start() -> None:
    stopped = make_instance("mail", desired=Desired.STOP, status=AllocationStatus.TERMINATED)
    plan = reconcile(
        make_facts("mail:2 db:1", stopped, make_successor("mail", prepared=True), make_instance("db")), NOW
    )
    assert [instance.name for instance in plan.expected.active] == ["db"]


def test_launch_on_standby_does_not_return_to_committing() -> None:
    facts = make_facts("mail:2", make_successor("mail", machine=THERE, prepared=True, current=True), **LAUNCH)
    assert plan_actions(facts) == ["switch over to post.mail"]
    assert reconcile(facts, NOW).expected.status is Status.PROVISIONING


def test_job_on_standby_does_not_return_to_committing_for_a_new_instance() -> None:
    held = make_successor("db", current=True, desired=Desired.HOLD)
    facts = make_facts(
        "mail:2 db:2", make_successor("mail", current=True), held, job=JobFacts(confirmed_at=NOW), **LAUNCH
    )
    assert reconcile(facts, NOW).expected.status is Status.PROVISIONING


@pytest.mark.parametrize(("silent_s", "kept"), [(21, True), (85, True), (87, False)])
def test_provider_keeps_a_prepared_successor_for_a_grace_period_after_its_lease(
    silent_s: int, kept: bool
) -> None:
    job = JobFacts(confirmed_at=NOW - timedelta(seconds=silent_s), lease_s=20)
    facts = make_facts(
        "mail:2", make_successor("mail", current=True, prepared=True, leased=True), job=job, **LAUNCH
    )
    assert ("fail" not in plan_actions(facts)) is kept


def test_ensemble_node_split_from_its_volumes_has_no_former_machine() -> None:
    ended = {"desired": Desired.RETIRE, "status": AllocationStatus.TERMINATED}
    facts = make_facts(
        "db:2 web:2", make_instance("db", **ended), make_instance("web", machine=THERE, round=2, **ended)
    )
    update = UpdateFacts(
        number=2, previous=1, other=make_facts("db:1 web:1").version, round=2, patience_s=600, changed_at=NOW
    )
    assert facts.version["db"].spec.volumes
    assert map_former_machines(replace(facts, update=update)) == {}


def make_update_facts(version: str, *instances: Instance) -> DeploymentFacts:
    before = make_facts("db:1 web:1").version
    update = UpdateFacts(number=2, previous=1, other=before, round=1, patience_s=600, changed_at=NOW)
    return make_facts(version, *instances, update=update, status=Status.UPDATING, round=2)


def test_the_successor_of_a_lost_service_waits_until_its_new_dependency_is_up() -> None:
    lost = {"desired": Desired.RETIRE, "status": AllocationStatus.FAILED}
    successors = (make_successor(name, round=2, prepared=True) for name in ("db", "web"))
    facts = make_update_facts(
        "db:2 web:2", make_instance("db", **lost), make_instance("web", **lost), *successors
    )
    assert plan_actions(facts) == ["switch over to shop.db", "start shop.db"]


def test_update_does_not_finish_in_the_step_that_discards_its_instance() -> None:
    stopped = make_instance("db", desired=Desired.STOP, status=AllocationStatus.TERMINATED)
    facts = make_update_facts(
        "db:2 web:1", stopped, make_successor("db", round=2, desired=Desired.HOLD), make_instance("web")
    )
    assert plan_actions(facts) == ["release the capacity of shop.db"]
    assert plan_actions(reconcile(facts, NOW).expected) == ["end the update"]


def test_failed_successor_does_not_replace_a_working_instance() -> None:
    dead = make_instance(
        "web", "2", round=2, current=False, status=AllocationStatus.FAILED, cause="exit_code"
    )
    facts = make_update_facts("db:1 web:2", make_instance("db"), make_instance("web"), dead)
    web = facts.version["web"]
    going_on = replace(web, spec=replace(web.spec, update=UpdateSpec(failure_action=CONTINUE)))
    plan = reconcile(replace(facts, version={**facts.version, "web": going_on}), NOW)
    assert plan.actions[0].verb == "go back"
    assert plan.expected.is_serving("web")


def test_status_passes_through_provisioning_even_if_the_first_report_is_running() -> None:
    facts = make_facts(
        "mail:1", make_instance("mail", machine=THERE), running_at=None, status=Status.COMMITTING
    )
    first = reconcile(facts, NOW).expected
    assert (first.status, reconcile(first, NOW).expected.status) == (Status.PROVISIONING, Status.RUNNING)


def test_update_without_changes_does_not_mark_an_unstarted_deployment_running() -> None:
    unstarted = make_instance("mail", machine=THERE, status=AllocationStatus.PENDING, begun=False)
    facts = make_facts("mail:1", unstarted, status=Status.COMMITTING)
    assert reconcile(facts, NOW).expected.status is Status.UPDATING


def test_deployment_fails_again_if_its_restart_is_refused() -> None:
    refused = make_instance("mail", status=AllocationStatus.FAILED, cause="refused")
    plan = reconcile(make_facts("mail:1", refused, status=Status.FAILED), NOW)
    assert (plan.expected.status, plan.expected.ended) == (Status.FAILED, True)


def test_remote_successor_keeps_the_attempt_count_of_its_site() -> None:
    lost = make_instance(
        "mail", key="lost", desired=Desired.RETIRE, status=AllocationStatus.FAILED, attempt=3
    )
    plan = reconcile(
        make_facts("mail:1", lost, make_successor("mail", "1", machine=THERE, prepared=True)), NOW
    )
    assert (plan.expected.current["mail"].key, plan.expected.current["mail"].attempt) == ("mail:1", 1)


def test_an_instance_keeps_its_lease_when_a_new_version_drops_it() -> None:
    leased = make_instance("mail", machine=THERE, leased=True, redeploy=True)
    assert plan_actions(make_facts("cache:2", leased)) == ["ask for bids for cache"]


GONE = make_instance("db", desired=Desired.RETIRE, status=AllocationStatus.TERMINATED)
ELSEWHERE = make_successor("db", machine=THERE, prepared=True, round=2)


def test_ensemble_node_stays_on_its_machine_after_a_partial_update() -> None:
    facts = make_facts("db:2 web:2", GONE, ELSEWHERE, make_instance("web", up_at=NOW), round=2)
    retired, bid_request, *_ = reconcile(facts, NOW).actions
    assert (retired.verb, retired.instances) == ("retire", (ELSEWHERE,))
    assert (bid_request.names, bid_request.machines) == (("db",), {NODES["db"]: HERE})


def test_an_ensemble_node_leaves_its_machine_only_when_all_its_successors_are_prepared() -> None:
    def planned(*, prepared: bool) -> list[str]:
        web = make_successor("web", machine=THERE, prepared=prepared, round=2)
        before = {name: make_desired(name, image="1") for name in ("db", "web")}
        update = UpdateFacts(number=2, previous=1, other=before, round=1, patience_s=600, changed_at=NOW)
        return plan_actions(
            make_facts(
                "db:2 web:2", GONE, ELSEWHERE, make_instance("web", up_at=NOW), web, update=update, round=2
            )
        )

    assert (planned(prepared=False), planned(prepared=True)[0]) == ([], "retire shop.web")


def test_successors_do_not_wait_to_spare_instances_that_have_all_failed() -> None:
    failed = {"status": AllocationStatus.FAILED, "cause": "exit_code"}
    facts = make_facts(
        "mail:2 cache:2",
        *(make_instance(name, **failed) for name in ("mail", "cache")),
        make_successor("mail", round=2, prepared=True),
        make_successor("cache", round=2),
        round=2,
    )
    assert "switch over to post.mail" in plan_actions(facts)


def test_failed_rollback_keeps_working_instances_of_a_restarted_deployment() -> None:
    working = make_instance("mail", up_at=NOW)
    facts = make_facts("mail:2", working, running_at=None, status=Status.UPDATING)
    assert plan_actions(facts) == []


def test_ended_instance_does_not_resume_on_a_machine_that_its_ensemble_node_has_left() -> None:
    ended = make_instance("db", status=AllocationStatus.COMPLETED, desired_attempt=2)
    lost = make_instance(
        "web", machine=THERE, round=2, desired=Desired.RETIRE, status=AllocationStatus.FAILED
    )
    assert plan_actions(make_facts("db:1 web:1", ended, lost, round=2))[0] == "retire shop.db"


def test_next_replica_waits_until_an_abandoned_successor_has_stopped() -> None:
    def plan_beside(status: AllocationStatus) -> list[str]:
        abandoned = make_instance("api-1", "2", round=2, current=False, desired=Desired.RETIRE, status=status)
        stopped = make_instance("api-1", desired=Desired.STOP, status=AllocationStatus.TERMINATED)
        successor = make_successor("api-2", round=2, prepared=True)
        instances = (stopped, abandoned, make_instance("api-2", up_at=NOW), successor)
        return plan_actions(make_update_facts("api-1:2 api-2:2", *instances))

    assert "try pool.api-2" not in plan_beside(AllocationStatus.RUNNING)
    assert "try pool.api-2" in plan_beside(AllocationStatus.TERMINATED)
