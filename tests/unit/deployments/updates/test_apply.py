"""The next version of a deployment, through its behaviors."""

from typing import Any

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.costs.services.prices import sum_hourly_price
from deployments.ensemble.document import serialize_ensemble
from deployments.models import Allocation, Version
from deployments.updates.services import apply_version_change, build_version_change
from node.models import Node
from tests.support.deployments import factories
from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble

pytestmark = pytest.mark.ci


def serving(scene: Scene) -> dict[str, str]:
    return dict(scene.row.allocations.values_list("name", "pk"))


def fates(plan: dict[str, Any]) -> dict[str, str]:
    return {one["name"]: one["fate"] for one in plan["Difference"]["allocations"]}


def test_update_request_of_the_original_dms_replaces_only_changed_allocations(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    before, document = (
        serving(scene),
        serialize_ensemble(factories.parse_or_refuse(make_shop_ensemble(make_service("web:2")))[0]),
    )
    answer = scene.ask("update", EnsembleID=scene.key, Ensemble=document)
    assert (answer["OK"], answer["Error"], answer["Version"]) == (True, "", 2)
    assert scene.history() == [(2, "updating"), (1, "replaced")]
    scene.work()
    after = serving(scene)
    assert (after["db"] == before["db"], after["web"] == before["web"]) == (True, False)
    assert (scene.row.status, scene.history()) == ("Running", [(2, "up"), (1, "replaced")])


def test_unchanged_ensemble_creates_no_version(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    assert not scene.plan(make_shop_ensemble())["Changed"]
    assert (scene.apply(make_shop_ensemble())["Changed"], scene.history()) == (False, [(1, "up")])


def test_change_that_replaces_no_instance_still_creates_a_version(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    before = serving(scene)
    tree = make_shop_ensemble(make_service(more={"depends_on": ["db"]})) | {
        "metadata": {"name": "shop", "stage": "live"}
    }
    assert fates(scene.plan(tree)) == {"web": "stays", "db": "stays"}
    scene.apply(tree, Note="tidy")
    scene.work()
    assert (serving(scene), scene.row.metadata["stage"], scene.history()[0]) == (before, "live", (2, "up"))


def test_plan_lists_downtime_and_unchanged_parts_without_storing_anything(scene: Scene) -> None:
    scene.run(make_shop_ensemble(old=make_service(more={"volumes": ["cache:/c"]})))
    plan = scene.plan(
        make_shop_ensemble(db=make_service("db:2", more={"volumes": ["shop_data:/data"]}), new=make_service())
    )
    assert fates(plan) == {"web": "stays", "db": "changes", "new": "comes", "old": "goes"}
    [db] = [one for one in plan["Difference"]["allocations"] if one["gap"]]
    assert (db["name"], db["gap"]) == ("db", "only one instance may write to its volume")
    assert plan["Stays"][1:] == ["1 volume: shop_data", "the volume cache, which is no longer mounted"]
    assert (plan["Fits"], plan["Base"]["number"], Version.objects.count()) == (True, 1, 1)


@pytest.mark.parametrize(("cores", "fits"), [(1.75, True), (2, False)])
def test_plan_credits_capacity_of_replaced_instances_but_not_of_kept_ones(
    scene: Scene, cores: float, fits: bool
) -> None:
    scene.run(make_shop_ensemble(make_service(cores=1)))
    plan = scene.plan(make_shop_ensemble(make_service(cores=cores)))
    assert (plan["Fits"], not plan["Reasons"]) == (fits, fits)


def test_failed_version_rolls_back_and_names_the_failed_instance(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    before = serving(scene)
    scene.apply(make_shop_ensemble(make_service("broken")))
    scene.work()
    assert (scene.history(), serving(scene)) == ([(2, "failed"), (1, "up")], before)
    update = scene.ask("info/history", ID=scene.key)["Versions"][0]["update"]
    assert Allocation.objects.get(pk=update["failed"]).version.number == 2


def test_later_version_supersedes_an_update_and_cancel_returns_to_the_last_running_one(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    scene.apply(make_shop_ensemble(make_service("web:2")))
    assert (
        "this ends the update to version 2, which is rolling"
        in scene.plan(make_shop_ensemble(make_service("web:3")))["Notes"]
    )
    scene.apply(make_shop_ensemble(make_service("web:3")))
    assert scene.ask("update/cancel", ID=scene.key)["Version"] == 1
    scene.work()
    assert (scene.row.status, scene.history()) == (
        "Running",
        [(3, "cancelled"), (2, "superseded"), (1, "up")],
    )
    assert scene.refusal("update/cancel", ID=scene.key).code == "no_update"


def test_plan_includes_allocations_that_a_paused_update_has_not_reached(scene: Scene) -> None:
    scene.run(make_shop_ensemble(other=make_service(), third=make_service()))
    both = make_shop_ensemble(make_service("web:2"), other=make_service("web:2"), third=make_service())
    scene.apply(both, Canary=1)
    scene.work()
    assert not scene.plan(both)["Changed"]
    (behind,) = {"web", "other"} - {row.name for row in scene.row.allocations.filter(version__number=2)}
    plan = scene.plan(
        make_shop_ensemble(make_service("web:2"), other=make_service("web:2"), third=make_service("web:2"))
    )
    assert {one["name"] for one in plan["Difference"]["allocations"] if one["fate"] == "changes"} == {
        behind,
        "third",
    }


def test_canaries_wait_for_promote(scene: Scene) -> None:
    scene.run(make_shop_ensemble(other=make_service()))
    scene.apply(make_shop_ensemble(make_service("web:2"), other=make_service("web:2")), Canary=1)
    scene.work()
    assert (scene.history()[0], scene.row.allocations.filter(version__number=2).count()) == ((2, "paused"), 1)
    scene.ask("update/promote", ID=scene.key)
    scene.work()
    assert (scene.history()[0], scene.row.allocations.filter(version__number=2).count()) == ((2, "up"), 2)


@pytest.mark.parametrize(
    ("image", "history"), [("web:1", [(1, "up")]), ("web:2", [(2, "up"), (1, "replaced")])]
)
def test_applying_to_an_ended_deployment_starts_it_again(
    scene: Scene, image: str, history: list[tuple[int, str]]
) -> None:
    scene.run(make_shop_ensemble())
    scene.ask("shutdown", ID=scene.key)
    assert (
        scene.refusal("update", EnsembleID=scene.key, Ensemble=make_shop_ensemble()).code
        == "deployment_stopping"
    )
    scene.work()
    assert "shop has ended, and starts again" in scene.plan(make_shop_ensemble(make_service(image)))["Notes"]
    scene.apply(make_shop_ensemble(make_service(image)))
    scene.work()
    assert (scene.row.status, scene.history()) == ("Running", history)
    assert scene.row.allocations.get(name="web").workload.document()["image"] == image


def test_concurrent_edit_is_refused_with_the_other_authors_changes(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    scene.apply(make_shop_ensemble(make_service("web:2")), scene.root, BaseVersion=1)
    refusal = scene.refusal(
        "update", EnsembleID=scene.key, Ensemble=make_shop_ensemble(make_service(cores=1)), BaseVersion=1
    )
    assert (refusal.status, refusal.code) == (409, "version_conflict")
    assert refusal.detail.endswith("is at version 2, which root has applied; they differ in web (image)")
    assert not scene.apply(make_shop_ensemble(make_service("web:2")), BaseVersion=1)["Changed"], (
        "a repeated request is no conflict"
    )


def test_version_applied_between_check_and_lock_is_not_overwritten(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    change = build_version_change(
        scene.row,
        scene.alice,
        factories.parse_or_refuse(make_shop_ensemble(make_service(cores=1)))[0],
        source="",
    )
    scene.apply(make_shop_ensemble(make_service("web:2")))
    with pytest.raises(Refusal, match="is at version 2"):
        apply_version_change(change, now=timezone.now())


def test_deployment_name_resolves_among_the_callers_own_deployments(scene: Scene) -> None:
    tree = make_shop_ensemble(db=None)
    first = scene.ask("update/plan", Ensemble=tree)
    assert (first["ID"], first["Name"], fates(first), first["Fits"]) == ("", "shop", {"web": "comes"}, True)
    scene.run(tree)
    assert scene.ask("update/plan", Ensemble=tree)["ID"] == scene.key
    assert scene.ask("update/plan", scene.root, Ensemble=tree)["ID"] == ""
    scene.ask("share", ID=scene.key, With="bob", Level="manage")
    assert "--name alice/shop" in scene.refusal("update/plan", scene.bob, Ensemble=tree).hint
    assert scene.ask("update/plan", scene.bob, Ensemble=tree, Name="alice/shop")["ID"] == scene.key
    assert scene.refusal("update/plan", scene.bob, Ensemble=tree, Name="alice/other").status == 404
    scene.ask("new", Ensemble=tree)
    assert scene.key[:8] in scene.refusal("update/plan", Ensemble=tree).hint
    assert scene.ask("update/plan", Ensemble=tree, Name=scene.key[:8])["ID"] == scene.key


def test_the_quota_counts_the_new_version_in_place_of_the_old(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    scene.ask("/dms/node/quota/set", scene.root, Identity="alice", Cores=0.75)
    assert not scene.plan(make_shop_ensemble(make_service(cores=1)))["Fits"]
    assert (
        scene.refusal("update", EnsembleID=scene.key, Ensemble=make_shop_ensemble(make_service(cores=1))).code
        == "quota_exceeded"
    )
    assert scene.apply(make_shop_ensemble(make_service(cores=0.5)))["Changed"]


RESTART = "/dms/node/allocation/restart"


@pytest.fixture
def priced(scene: Scene) -> Scene:
    Node.objects.update(price={"amount": "1", "core": "4", "currency": "EUR"})
    scene.node.refresh_from_db()
    scene.run(make_shop_ensemble())
    return scene


def test_plan_shows_the_price_of_the_whole_version_before_and_after(priced: Scene) -> None:
    plan = priced.plan(make_shop_ensemble(make_service(cores=0.5)))
    assert [plan[when]["words"] for when in ("PriceBefore", "PriceAfter")] == [
        "3 EUR an hour",
        "4 EUR an hour",
    ]
    assert plan["Lent"] is False
    priced.apply(make_shop_ensemble(make_service(cores=0.5)))
    priced.work()
    assert sum_hourly_price(priced.row).words == "4 EUR an hour"
    assert (
        priced.plan(make_shop_ensemble(make_service(cores=0.5), db=None))["PriceAfter"]["words"]
        == "3 EUR an hour"
    )


def test_only_a_price_that_rises_above_the_limit_needs_an_agreement(priced: Scene) -> None:
    priced.ask("price/limit", Limit={"amount": "2", "currency": "EUR"})
    priced.ask("share", ID=priced.key, With="bob", Level="manage")
    assert priced.apply(make_shop_ensemble(make_service("web:2")), priced.bob)["Changed"]
    dearer = {"EnsembleID": priced.key, "Ensemble": make_shop_ensemble(make_service(cores=0.5))}
    assert priced.refusal("update", **dearer).detail == "it costs 4 EUR an hour; your limit is 2 EUR an hour"
    assert priced.refusal("update", priced.bob, Agreed=True, **dearer).code == "above_owners_limit"
    unplaced = dearer | {"Ensemble": make_shop_ensemble(make_service(cores=9))}
    assert "nobody knows the price" in priced.refusal("update", priced.bob, **unplaced).detail
    assert priced.ask("update", Agreed=True, **dearer)["Changed"]


def test_administrator_cannot_move_work_above_the_owners_price_limit(priced: Scene) -> None:
    dear = Node.objects.filter(pk=factories.make_node().pk)
    dear.update(name="dear", price={"amount": "9", "currency": "EUR"})
    priced.ask("price/limit", Limit={"amount": "5", "currency": "EUR"})
    asked = {"ID": priced.key, "To": "dear"}
    assert priced.refusal("move", priced.root, Agreed=True, **asked).code == "above_owners_limit"
    assert priced.refusal("move", **asked).code == "price_above_limit"
    dear.update(price={"amount": "4", "currency": "EUR"})
    assert priced.ask("move", priced.root, **asked)["To"] == "dear"


def test_restarting_an_ended_deployment_checks_the_owners_price_limit(priced: Scene) -> None:
    priced.ask("share", ID=priced.key, With="bob", Level="manage")
    priced.ask("shutdown", ID=priced.key)
    priced.work()
    priced.ask("price/limit", Limit={"amount": "2", "currency": "EUR"})
    Node.objects.update(price={"amount": "9", "currency": "EUR"})
    assert priced.refusal("start", priced.bob, ID=priced.key, Agreed=True).code == "above_owners_limit"
    for which in ({"All": True}, {"AllocationName": "web"}):
        assert priced.refusal(RESTART, ID=priced.key, **which).code == "price_above_limit"
        assert priced.refusal(RESTART, priced.bob, ID=priced.key, **which).code == "above_owners_limit"
    assert priced.ask("start", ID=priced.key, Agreed=True)["Started"]


@pytest.mark.parametrize("second", ["failing", "task:1"])
def test_a_completed_task_of_an_ended_deployment_runs_again_only_if_it_has_changed(
    scene: Scene, second: str
) -> None:
    def tasks(image: str) -> dict[str, Any]:
        return factories.make_ensemble(
            {"first": make_service() | {"type": "task"}, "second": make_service(image) | {"type": "task"}}
        )

    scene.run(tasks(second))
    first = scene.row.allocations.values_list("pk", "attempt").get(name="first")
    scene.apply(tasks("task:2"))
    scene.work()
    assert (scene.row.status, scene.row.allocations.get(name="second").version.number) == ("Completed", 2)
    assert scene.row.allocations.values_list("pk", "attempt").get(name="first") == first
