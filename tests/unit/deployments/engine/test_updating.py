"""The effect of each field of `update` and `rollback`, and the progress that an update reports."""

from typing import Any

import pytest

from deployments.bids.services.bidding import compute_demand
from deployments.engine.advance import deployment_advance
from deployments.engine.update.changes import cancel_update, promote_update
from deployments.rules import states
from deployments.rules.versions import extract_allocations
from node.outside import OUTSIDE
from tests.support.deployments import factories
from tests.support.deployments.manual_update import UpdatingDeployment
from tests.support.deployments.updates import (
    change_ensemble,
    make_service,
    make_service_ensemble,
    run_until_settled,
)

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


@pytest.fixture(autouse=True)
def disable_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OUTSIDE, "probe", None)


def replicated_service(version: int, rollback: dict[str, Any] | None = None, **update: Any) -> dict[str, Any]:
    back = {"rollback": rollback} if rollback else {}
    return make_service(version, replicas=3, update={"order": "stop-first"} | update, **back)


def test_start_first_keeps_serving_until_the_successor_is_up_and_logs_each_step() -> None:
    shop = UpdatingDeployment(web=make_service())
    shop.apply(web=make_service(2))
    assert (shop.running(), shop.newest("web").current) == ("web:1 web:2", False)
    assert (shop.row.reason, shop.waits_for()) == ("updating to version 2", ["the readiness of web"])
    shop.up("web")
    assert (shop.running(), shop.row.status, shop.row.reason) == ("web:2", states.RUNNING, "")
    assert shop.told() == [
        "alice applied version 2",
        "starting web beside what it replaces",
        "the new one is up: stopping web",
        "version 2 is up",
    ]


def test_failed_successor_keeps_a_separate_log() -> None:
    shop = UpdatingDeployment(web=make_service(failure_recovery="one_for_one"))
    shop.apply(web=make_service(2))
    shop.ends("web")
    failed = shop.newest("web")
    assert shop.row.updates.get().reasons[0]["hint"].endswith(f"here.web~{failed.round}")
    factories.report_ended(shop.row.allocations.get(), "exit_code", 1)
    assert shop.row.allocations.get().attempt == failed.attempt + 1


def test_stop_first_stops_the_old_instance_once_its_successor_is_prepared() -> None:
    shop = UpdatingDeployment(web=make_service())
    change_ensemble(shop.row, make_service_ensemble(web=make_service(2, update={"order": "stop-first"})))
    deployment_advance(shop.row.pk)
    shop.row.refresh_from_db()
    assert (shop.running(), shop.waits_for()) == ("web:1", ["the preparation of web"])
    shop.step()
    assert shop.running() == "web:2"
    assert shop.told()[-1] == "the new one is prepared, and its order is stop-first: stopping web"


@pytest.mark.parametrize(
    ("parallelism", "running"),
    [(1, "web-1:2 web-2:1 web-3:1"), (2, "web-1:2 web-2:2 web-3:1"), (0, "web-1:2 web-2:2 web-3:2")],
)
def test_parallelism_limits_how_many_replicas_are_replaced_at_once(parallelism: int, running: str) -> None:
    shop = UpdatingDeployment(web=replicated_service(1))
    shop.apply(web=replicated_service(2, parallelism=parallelism))
    assert shop.running() == running


def test_delay_applies_between_replicas_but_not_after_the_last() -> None:
    shop = UpdatingDeployment(web=replicated_service(1))
    shop.apply(web=replicated_service(2, parallelism=2, delay="30s"))
    shop.up("web-1", "web-2")
    shop.later(20)
    assert shop.waits_for() == ["the end of the delay after web-1, web-2"]
    shop.later(11)
    shop.up("web-3")
    assert (shop.running(), shop.state) == ("web-1:2 web-2:2 web-3:2", "done")


@pytest.mark.parametrize("crashes", [False, True])
def test_crash_within_the_monitor_period_fails_the_update(crashes: bool) -> None:
    shop = UpdatingDeployment(web=make_service())
    shop.apply(web=make_service(2, update={"monitor": "60s"}, failure_recovery="one_for_one"))
    shop.up("web")
    shop.later(50)
    assert (shop.running(), shop.waits_for()) == ("web:2", ["the end of the monitoring of web"])
    if crashes:
        shop.ends("web")
        shop.up("web")
        assert "web has ended while it was monitored" in shop.row.updates.get().reason
    shop.later(11)
    assert (shop.running(), shop.state) == (("web:1", "undone") if crashes else ("web:2", "done"))


def test_failure_rolls_back_by_default_starting_with_the_failed_replica() -> None:
    shop = UpdatingDeployment(web=replicated_service(1))
    shop.apply(web=replicated_service(2))
    shop.up("web-1")
    shop.ends("web-2")
    assert shop.running() == "web-1:2 web-2:1 web-3:1"
    assert shop.row.reason.startswith("going back to version 1: web-2 failed with exit code")
    shop.up("web-2")
    shop.up("web-1")
    assert (shop.running(), shop.told()[-1]) == ("web-1:1 web-2:1 web-3:1", "back at version 1")


def test_failure_action_pause_halts_the_update_until_a_user_acts() -> None:
    shop = UpdatingDeployment(web=replicated_service(1))
    shop.apply(web=replicated_service(2, failure_action="pause"))
    shop.ends("web-1")
    shop.later(3600)
    assert (shop.running(), shop.state) == ("web-2:1 web-3:1", "halted")
    assert shop.waits_for() == ["somebody to cancel the update, or to apply another version"]
    shop.wish(cancel_update)
    shop.up("web-1")
    assert (shop.running(), shop.state) == ("web-1:1 web-2:1 web-3:1", "cancelled")


@pytest.mark.parametrize(
    ("policy", "state"),
    [({"failure_action": "continue"}, "rolling"), ({"max_failure_ratio": 0.4}, "undoing")],
)
def test_continue_tolerates_all_failures_and_max_failure_ratio_only_some(
    policy: dict[str, Any], state: str
) -> None:
    shop = UpdatingDeployment(web=replicated_service(1))
    shop.apply(web=replicated_service(2, **policy))
    shop.ends("web-1")
    assert (shop.running(), shop.state) == ("web-2:2 web-3:1", "rolling")
    shop.ends("web-2")
    assert shop.state == state


def test_rollback_uses_the_rollback_policy() -> None:
    back = {"parallelism": 0, "order": "start-first"}
    shop = UpdatingDeployment(web=replicated_service(1, back))
    shop.apply(web=replicated_service(2, back, parallelism=2))
    shop.up("web-1", "web-2")
    shop.wish(cancel_update)
    assert shop.running() == "web-1:1 web-1:2 web-2:1 web-2:2 web-3:1 web-3:2"


def test_failed_rollback_keeps_working_instances_and_is_reported() -> None:
    shop = UpdatingDeployment(web=replicated_service(1))
    shop.apply(web=replicated_service(2, parallelism=0))
    shop.up("web-1", "web-2")
    shop.ends("web-3")
    shop.ends("web-3")
    assert (shop.running(), shop.state, shop.row.status) == ("web-1:2 web-2:2", "undone", states.RUNNING)
    assert "going back has failed, too" in shop.told()[-1] + shop.row.updates.get().reason
    shop.apply(web=replicated_service(3, parallelism=0))
    assert shop.running() == "web-1:3 web-2:3 web-3:3"


def test_failed_rollback_keeps_a_service_that_the_new_version_added() -> None:
    shop = UpdatingDeployment(web=replicated_service(1))
    shop.apply(web=replicated_service(2, parallelism=0), cache=make_service())
    shop.up("web-1", "web-2", "cache")
    shop.ends("web-3")
    shop.ends("web-3")
    assert (shop.running(), shop.state) == ("cache:2 web-1:2 web-2:2", "undone")
    shop.apply(web=replicated_service(3, parallelism=0))
    shop.up("web-1", "web-2", "web-3")
    assert shop.running() == "web-1:3 web-2:3 web-3:3"


def test_a_canary_waits_for_promote() -> None:
    shop = UpdatingDeployment(web=replicated_service(1))
    shop.apply(canary=1, web=replicated_service(2))
    shop.up("web-1")
    shop.later(3600)
    assert (shop.running(), shop.waits_for()) == (
        "web-1:2 web-2:1 web-3:1",
        ["somebody to promote or cancel the update"],
    )
    assert shop.told()[-1] == "the update to version 2 waits for promote: its canaries are up"
    shop.wish(promote_update)
    assert shop.running() == "web-1:2 web-2:2 web-3:1"


def test_update_waits_for_indirect_dependencies() -> None:
    def version(number: int) -> dict[str, dict[str, Any]]:
        return {
            "db": make_service(number),
            "api": make_service(depends_on=["db"]),
            "web": make_service(number, depends_on=["api"]),
        }

    shop = UpdatingDeployment(**version(1))
    shop.apply(**version(2))
    assert shop.running() == "api:1 db:1 db:2 web:1"
    shop.up("db")
    assert shop.running() == "api:1 db:2 web:1 web:2"


def test_successor_that_exits_with_0_does_not_replace_a_service() -> None:
    shop = UpdatingDeployment(web=make_service())
    new = make_service(2)
    new["execution"]["restart_policy"] = "on-failure"
    shop.apply(web=new)
    shop.ends("web", "completed")
    assert (shop.running(), shop.state) == ("web:1", "undone")


def test_unready_update_rolls_back_at_its_deadline() -> None:
    shop = UpdatingDeployment(web=make_service())
    shop.apply(web=make_service(2))
    shop.later(601)
    assert (shop.running(), shop.state) == ("web:1", "undone")
    assert shop.row.updates.get().reason == "not ready within 10 min: web had started, but was not up"


def test_demand_of_a_service_can_be_computed_without_its_dependencies() -> None:
    ensemble, _ = factories.parse_or_refuse(
        make_service_ensemble(db=make_service(), web=make_service(depends_on=["db"]))
    )
    assert len(compute_demand(extract_allocations(ensemble, ["web"])).parts) == 1


def test_failing_update_during_the_launch_rolls_back() -> None:
    row = factories.submit_ensemble(
        factories.make_node(),
        factories.make_owner(),
        make_service_ensemble(db=make_service(), web=make_service(depends_on=["db"])),
    )
    deployment_advance(row.pk)
    factories.started(db := row.allocations.get(name="db"))
    change_ensemble(
        row, make_service_ensemble(db=make_service(), web=make_service(2, cores=900, depends_on=["db"]))
    )
    run_until_settled(row)
    assert (row.status, row.version.number, row.updates.get().state) == ("Running", 1, "undone")
    assert "900 cores" in row.updates.get().reason and row.allocations.get(name="db", status="running") == db
