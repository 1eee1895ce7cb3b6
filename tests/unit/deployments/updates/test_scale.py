"""Scaling makes a version in which only the numbers of copies differ."""

from typing import Any

import pytest

from deployments.compose.translation import translate_compose
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.versions.selectors import load_version_ensemble
from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble

pytestmark = pytest.mark.ci

ANCHORS = """\
allocations:
  web: &small  # the shop
    type: service
    executor: docker
    resources: {cpu: {cores: 0.1}, ram: {size: 64MiB}, disk: {size: 64MiB}}
    execution: {type: docker, image: web:1}
  worker: *small
  mail: {<<: *small}
nodes: {here: {allocations: [web, worker, mail]}}
"""


def scale(scene: Scene, spread: bool | None = None, **replicas: int) -> dict[str, Any]:
    answer = scene.ask("update/scale", ID=scene.key, Replicas=replicas, Spread=spread)
    scene.work()
    return answer


def running(scene: Scene) -> dict[str, str]:
    """Return the key of the instance of each allocation."""
    return dict(scene.row.instances.filter(status="running").values_list("name", "pk"))


def test_scaling_keeps_the_first_replica_and_other_services_running(scene: Scene) -> None:
    scene.run(make_shop_ensemble(proxy=make_service(more={"depends_on": ["web"]})))
    first = running(scene)
    assert scale(scene, web=3)["Version"] == 2
    three = running(scene)
    assert first.items() < three.items() and three.keys() - first.keys() == {"web-2", "web-3"}
    scale(scene, web=2)
    assert running(scene) == first | {"web-2": three["web-2"]}
    scale(scene, web=1)
    assert (running(scene), scene.row.status) == (first, "Running")
    assert not scale(scene, web=1)["Changed"]


def test_changed_scale_in_a_compose_file_keeps_existing_replicas(scene: Scene) -> None:
    def text(count: int) -> Any:
        return translate_compose(f"services: {{my_web: {{image: web, scale: {count}}}}}", project="shop").text

    scene.run(text(3))
    first = running(scene)["my-web-1"]
    scene.apply(text(1))
    scene.work()
    assert running(scene) == {"my-web-1": first}
    scale(scene, my_web=2)
    assert running(scene)["my-web-1"] == first
    assert not scene.apply(text(2))["Changed"]


def test_service_scales_up_again_from_zero_replicas(scene: Scene) -> None:
    scene.run(make_shop_ensemble(proxy=make_service(more={"depends_on": ["web"]})))
    before = serialize_ensemble(load_version_ensemble(scene.row.version_id))["V1"]["allocations"]["proxy"]
    scale(scene, web=0, proxy=2)
    assert running(scene).keys() == {"db", "proxy", "proxy-2"}
    scale(scene, web=1, proxy=1)
    assert running(scene).keys() == {"db", "proxy", "web"}
    assert scene.row.ensemble["V1"]["allocations"]["proxy"] == before | {"copy_of": "proxy"}


def test_scaling_updates_the_source_text_without_affecting_other_services(scene: Scene) -> None:
    scene.run(ANCHORS)  # type: ignore[arg-type]
    scale(scene, web=2)
    assert running(scene).keys() == {"web", "web-2", "worker", "mail"}
    assert len(parse_ensemble(scene.row.source).require_ensemble().allocations) == 4
    assert scene.row.version.note == "scale web=2"


def test_scaling_keeps_the_comments_of_the_source_text(scene: Scene) -> None:
    text = ANCHORS.replace("  worker: *small\n  mail: {<<: *small}\n", "").replace(", worker, mail", "")
    scene.run(text)  # type: ignore[arg-type]
    scale(scene, web=2)
    assert scene.row.source == text.replace("shop\n", "shop\n    replicas: 2\n")


def test_scaling_keeps_options_added_by_the_site(scene: Scene) -> None:
    scene.key = scene.ask("new", Ensemble=make_shop_ensemble(), MaxRuntimeSeconds=3600)["EnsembleID"]
    scene.work()
    scale(scene, web=2)
    assert load_version_ensemble(scene.row.version_id).max_runtime_s == 3600


def test_spread_replica_gets_its_own_node_and_the_first_stays(scene: Scene) -> None:
    scene.run(make_shop_ensemble())
    plan = scene.ask("update/plan", ID=scene.key, Replicas={"web": 2}, Spread=True)
    assert plan["Notes"] == []
    first = running(scene)
    scale(scene, spread=True, web=2)
    assert first.items() < running(scene).items()
    assert scene.row.allocations.get(name="web-2").ensemble_node == "web-2"


def test_scaling_does_not_promote_a_canary(scene: Scene) -> None:
    scene.run(make_shop_ensemble(make_service(more={"replicas": 2})))
    scene.apply(make_shop_ensemble(make_service("web:2", more={"replicas": 2})), Canary=1)
    scene.work()
    assert scene.refusal("update/scale", ID=scene.key, Replicas={"web": 3}).code == "update_undecided"


@pytest.mark.parametrize(
    ("replicas", "code"),
    [
        ({}, "invalid_request"),
        ({"web": -1}, "invalid_request"),
        ({"web": 101}, "invalid_request"),
        ({"web": True}, "invalid_request"),
        ({"wbe": 2}, "no_such_service"),
        ({"web": 0, "db": 0}, "invalid_ensemble"),
    ],
)
def test_invalid_replica_counts_create_no_version(scene: Scene, replicas: dict[str, Any], code: str) -> None:
    scene.run(make_shop_ensemble())
    assert scene.refusal("update/scale", ID=scene.key, Replicas=replicas).code == code
    assert scene.row.versions.count() == 1
