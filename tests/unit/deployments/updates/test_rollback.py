"""A rollback says what it undoes, and can leave the copies and the completed tasks as they are."""

import pytest

from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble

pytestmark = pytest.mark.ci


def release(number):
    migrate = make_service(f"web:{number}") | {"type": "task"}
    return make_shop_ensemble(make_service(f"web:{number}"), migrate=migrate)


def scaled_after_a_release(scene: Scene) -> None:
    scene.run(release(1))
    scene.apply(release(2))
    scene.work()
    scene.ask("update/scale", ID=scene.key, Replicas={"web": 2})
    scene.work()


def images(scene: Scene) -> dict[str, str]:
    scene.work()
    return {row.name: row.workload.document()["image"] for row in scene.row.allocations.exclude(name="db")}


def test_rollback_plan_notes_when_it_only_undoes_a_scaling(scene: Scene) -> None:
    scaled_after_a_release(scene)
    assert any("--keep-copies" in note for note in scene.ask("update/plan", ID=scene.key)["Notes"])


def test_rollback_with_keep_copies_reverts_the_release_but_not_the_scale(scene: Scene) -> None:
    scaled_after_a_release(scene)
    plan = scene.ask("update/plan", ID=scene.key, KeepCopies=True)
    assert plan["To"] == 1 and any("migrate has completed, and runs again" in note for note in plan["Notes"])
    scene.ask("update/rollback", ID=scene.key, KeepCopies=True)
    assert images(scene) == {"web": "web:1", "web-2": "web:1", "migrate": "web:1"}


def test_rollback_can_skip_a_completed_migration_task(scene: Scene) -> None:
    scaled_after_a_release(scene)
    ran = scene.row.allocations.values_list("pk", "attempt").get(name="migrate")
    scene.ask("update/rollback", ID=scene.key, To=1, SkipTasks=True)
    assert images(scene) == {"web": "web:1", "migrate": "web:2"}
    assert scene.row.allocations.values_list("pk", "attempt").get(name="migrate") == ran
