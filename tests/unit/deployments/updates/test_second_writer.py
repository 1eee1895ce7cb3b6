"""Copies that would write to one volume are refused, unless the file says that they get along."""

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.compose.translation import translate_compose
from deployments.ensemble.parts import extract_ensemble_part
from deployments.ensemble.replica_expansion import list_shared_writer_warnings
from dmsweb.setup.upgraded import SIGNS
from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble

pytestmark = pytest.mark.ci

DATA = {"type": "local", "src": "shop_data", "mount_destination": "/data"}


def plan_of(scene: Scene, **replicas: int):
    return scene.ask("update/plan", ID=scene.key, Replicas=replicas)


@pytest.mark.parametrize("behavior", ["update/plan", "update/scale"])
def test_scaling_to_a_second_volume_writer_is_refused(scene: Scene, behavior: str) -> None:
    scene.run(make_shop_ensemble())
    assert plan_of(scene, web=2)["Changed"]
    with pytest.raises(Refusal, match="write to the volume shop_data together"):
        scene.ask(behavior, ID=scene.key, Replicas={"db": 2})
    assert scene.row.versions.count() == 1


@pytest.mark.parametrize("behavior", ["update/plan", "new"])
def test_first_version_with_two_volume_writers_is_refused(scene: Scene, behavior: str) -> None:
    tree = make_shop_ensemble(db=make_service(more={"volume": [DATA], "replicas": 2}))
    with pytest.raises(Refusal, match="write to the volume shop_data together"):
        scene.ask(behavior, Ensemble=tree)


def test_replicas_that_wrote_to_one_volume_before_the_upgrade_can_be_changed(
    scene: Scene, monkeypatch
) -> None:
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(
            "deployments.submission.services.require_no_new_shared_writers", lambda *_: None
        )
        scene.run(make_shop_ensemble(db=make_service(more={"volume": [DATA], "replicas": 2})))
    assert list(SIGNS["shared_writers"](timezone.now())) == [scene.row.name]
    assert plan_of(scene, db=3)["Changed"]


def test_marking_a_volume_shared_replaces_nothing_and_allows_replicas(scene: Scene) -> None:
    scene.run(make_shop_ensemble(db=make_service(more={"volume": [DATA]})))
    before = scene.row.allocations.get(name="db").pk
    scene.apply(make_shop_ensemble(db=make_service(more={"volume": [DATA | {"shared": True}]})))
    scene.work()
    assert scene.row.allocations.get(name="db").pk == before
    assert plan_of(scene, db=2)["Changed"]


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


@pytest.mark.parametrize(("extension", "warnings"), [("{}", 1), ("{shared: true}", 0)])
def test_project_folder_is_marked_shared_at_its_mount(extension: str, warnings: int) -> None:
    mount = f"{{type: bind, source: ./uploads, target: /d, x-dms: {extension}}}"
    text = f"services: {{web: {{image: web, scale: 2, volumes: [{mount}]}}}}"
    assert len(list_shared_writer_warnings(translate_compose(text, project="shop").ensemble)) == warnings
