"""The versions of a deployment: their list, going back, REST, and how many are kept."""

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.versions import selectors, services
from dmsweb.accounts.token.services import create_api_token
from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble

pytestmark = pytest.mark.ci


def image(scene: Scene) -> str:
    return str(scene.row.allocations.get(name="web").workload.document()["image"])


def go_through(scene: Scene, *images: str) -> None:
    for one in images:
        scene.apply(make_shop_ensemble(make_service(one)))
        scene.work()


def test_rollback_skips_versions_that_were_never_up(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    assert scene.refusal("update/rollback", ID=scene.key).code == "no_earlier_version"
    go_through(scene, "web:2", "broken", "web:4")
    plan = scene.ask("update/plan", ID=scene.key)
    assert plan["To"] == 2
    assert plan["Notes"] == [
        "all files that web wrote are discarded",
        "going back does not undo what was written to volumes",
    ]
    assert scene.ask("update/rollback", ID=scene.key, Note="slow")["Version"] == 5
    scene.work()
    newest = scene.ask("info/history", ID=scene.key, Limit=1)
    assert (image(scene), newest["Total"], newest["Versions"][0]["note"]) == (
        "web:2",
        5,
        "back to version 2: slow",
    )
    scene.ask("update/rollback", ID=scene.key, To=1)
    scene.work()
    assert image(scene) == "web:1"
    assert scene.refusal("update/rollback", ID=scene.key, To=9).status == 404


def test_stopped_deployment_rolls_back_to_its_last_running_version(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    database = scene.row.allocations.get(name="db").pk
    scene.ask("shutdown", ID=scene.key)
    scene.work()
    go_through(scene, "broken")
    assert (scene.row.status, scene.history()) == ("Running", [(2, "failed"), (1, "up")])
    assert (image(scene), scene.row.allocations.get(name="db", status="running").pk) == ("web:1", database)


def test_a_deployment_that_never_ran_launches_each_version_as_a_whole(scene: Scene) -> None:
    scene.run(make_shop_ensemble(make_service("broken")))
    scene.apply(make_shop_ensemble(make_service("broken", cores=1)))
    scene.work()
    assert (scene.row.status, scene.history()) == ("Failed", [(2, "ended"), (1, "superseded")])
    scene.row.bid_requests.update(created_at=scene.row.created_at - timedelta(minutes=1))  # no pause
    go_through(scene, "web:1")
    assert (scene.row.status, scene.history()[0]) == ("Running", (3, "up"))


def test_rollback_during_a_rollback_changes_nothing(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    go_through(scene, "web:2")
    scene.apply(make_shop_ensemble(make_service("web:3")))
    scene.row.updates.filter(state="rolling").update(state="undoing")
    services.activate_version(scene.row, scene.row.versions.get(number=2))
    assert not scene.ask("update/rollback", ID=scene.key)["Changed"]


def rest(scene: Scene, who: str) -> Client:
    return Client(headers={"authorization": f"Bearer {create_api_token(getattr(scene, who).user, 'test')}"})


def test_viewers_cannot_read_values_of_old_versions(scene: Scene) -> None:
    scene.run(make_shop_ensemble(make_service(environment=["DSN=hunter2"])))
    go_through(scene, "web:1")
    address = f"/api/v1/versions/{scene.row.versions.get(number=1).pk}/"

    def told(level: str) -> list[bool]:
        scene.ask("share", ID=scene.key, With="bob", Level=level)
        difference = scene.ask("info/difference", scene.bob, ID=scene.key)
        assert "environment.DSN" in str(difference)
        return ["hunter2" in str(difference), b"hunter2" in rest(scene, "bob").get(address).content]

    assert (told("use"), told("manage")) == ([False, False], [True, True])


def test_rest_applies_a_version_and_reports_its_update(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    client = rest(scene, "alice")

    def put(name: str) -> Any:
        body = {"ensemble": make_shop_ensemble(make_service(name)), "base_version": 1, "note": "faster"}
        return client.put("/api/v1/deployments/shop/", body, content_type="application/json")

    document = put("web:2").json()
    assert (document["version"], document["update"]["previous"], document["update"]["state"]) == (
        2,
        1,
        "rolling",
    )
    assert (put("web:3").status_code, put("web:3").json()["author"]) == (409, "alice")
    [entry] = client.get("/api/v1/versions/", {"deployment": scene.key, "limit": 1}).json()["items"]
    assert (entry["number"], entry["note"], entry["author_name"], entry["state"]) == (
        2,
        "faster",
        "alice",
        "updating",
    )
    answer = client.post("/api/v1/deployments/shop/difference/", content_type="application/json").json()
    web = answer["result"]["difference"]["allocations"][0]
    assert web["members"] == [{"path": "image", "before": "web:1", "after": "web:2"}]
    assert (
        client.post("/api/v1/deployments/shop/cancel/", content_type="application/json").json()["version"]
        == 1
    )


def test_retention_keeps_versions_needed_by_instances_and_rollbacks(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (selectors, services):
        monkeypatch.setattr(module, "NUMBERS", replace(NUMBERS, versions_max=2, versions_kept=2))
    scene.run(make_shop_ensemble())
    go_through(scene, "web:2", "web:3", "web:4", "web:5", "web:6", *["broken"] * 3)
    scene.row.instances.update(replaces=None)
    scene.row.instances.filter(current=False).delete()
    assert services.prune_old_versions(timezone.now()) == 3
    # 1 runs the database, 5 is the target of a rollback, and the update to 5 came from 4.
    assert [number for number, _ in scene.history()] == [9, 8, 6, 5, 4, 1]
    assert scene.ask("update/rollback", ID=scene.key)["Version"] == 10
    scene.work()
    assert image(scene) == "web:5"
