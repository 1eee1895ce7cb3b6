"""Copies that would write to one volume are asked about, unless the file says that they get along."""

from __future__ import annotations

import pytest

from deployments.spec.ensemble.parts import extract_ensemble_part
from deployments.spec.ensemble.replica_expansion import list_shared_writer_warnings
from deployments.spec.translate import translate_compose
from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble

pytestmark = pytest.mark.slow

DATA = {"type": "local", "src": "shop_data", "mount_destination": "/data"}


def plan_of(scene: Scene, **replicas: int):
    return scene.ask("update/plan", ID=scene.key, Replicas=replicas)


def test_second_volume_writer_needs_confirmation_and_the_third_does_not(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    assert not plan_of(scene, web=2)["SecondWriter"]
    plan = plan_of(scene, db=2)
    assert plan["SecondWriter"] and "the volume shop_data together" in plan["Notes"][-1]
    assert "copy_of" not in str(plan["Difference"])
    scene.ask("update/scale", ID=scene.key, Replicas={"db": 2})
    scene.work()
    assert scene.row.events.filter(text__contains="the volume shop_data together").count() == 1
    assert not plan_of(scene, db=3)["SecondWriter"]


def test_first_version_with_two_volume_writers_needs_confirmation(scene: Scene) -> None:
    tree = make_shop_ensemble(db=make_service(more={"volume": [DATA], "replicas": 2}))
    assert scene.ask("update/plan", Ensemble=tree)["SecondWriter"]
    assert "together" in str(scene.ask("new", Ensemble=tree)["Warnings"])


def test_marking_a_volume_shared_replaces_nothing_and_ends_the_warning(scene: Scene) -> None:
    scene.run(make_shop_ensemble(db=make_service(more={"volume": [DATA]})))
    before = scene.row.allocations.get(name="db").pk
    scene.apply(make_shop_ensemble(db=make_service(more={"volume": [DATA | {"shared": True}]})))
    scene.work()
    assert scene.row.allocations.get(name="db").pk == before
    assert not plan_of(scene, db=2)["SecondWriter"]


@pytest.mark.parametrize(
    ("mount", "declared", "warnings"),
    [("data:/d", "", 1), ("data:/d:ro", "", 0), ("data:/d", "x-dms: {shared: true}", 0)],
)
def test_shared_flag_of_a_compose_volume_is_read_and_not_sent_to_providers(mount, declared, warnings) -> None:
    text = (
        f"services: {{db: {{image: db, scale: 2, volumes: ['{mount}']}}}}\nvolumes: {{data: {{{declared}}}}}"
    )
    ensemble = translate_compose(text, project="shop").ensemble
    assert len(list_shared_writer_warnings(ensemble)) == warnings
    assert not any(
        one.shared
        for spec in extract_ensemble_part(ensemble, ensemble.nodes).allocations.values()
        for one in spec.volumes
    )
