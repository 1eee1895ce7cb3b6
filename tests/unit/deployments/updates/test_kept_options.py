"""An option that a later request leaves out is no change, and a plan names the files that it discards."""

from typing import Any

import pytest

from deployments.ensemble.model import Ensemble
from deployments.models import Version
from deployments.versions.selectors import load_version_ensemble
from node.models import Node
from tests.support.deployments import factories
from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble

pytestmark = pytest.mark.ci
MIB = 1 << 20
COMPOSE = {"name": "shop", "services": {"web": {"image": "web:1", "cpus": 0.25, "mem_limit": "64m"}}}


def deploy(scene: Scene, tree: dict[str, Any], **options: Any) -> None:
    scene.key = scene.ask("new", Ensemble=tree, **options)["EnsembleID"]
    scene.work()


def load_ensemble(scene: Scene) -> Ensemble:
    return load_version_ensemble(scene.row.version_id)


def list_peers(scene: Scene) -> set[str]:
    return {node.peer for node in load_ensemble(scene).nodes.values()}


def build_pinned_file(peer: str) -> dict[str, Any]:
    return make_shop_ensemble(db=None) | {"nodes": {"front": {"allocations": ["web"], "peer": peer}}}


@pytest.fixture
def other(scene: Scene) -> Node:
    node = factories.make_node()
    Node.objects.filter(pk=node.pk).update(name="other")
    return node


@pytest.mark.parametrize(
    "tree", [make_shop_ensemble(), COMPOSE, make_shop_ensemble(make_service(more={"replicas": 2}))]
)
def test_unchanged_file_without_options_changes_nothing(scene: Scene, tree: dict[str, Any]) -> None:
    deploy(scene, tree, On=scene.node.peer_id, MaxRuntimeSeconds=3600)
    plan = scene.plan(tree)
    assert not plan["Changed"]
    assert ["--reset on" in plan["Notes"][0], "--reset max-runtime" in plan["Notes"][1]] == [True, True]
    assert not scene.apply(tree)["Changed"]


def test_options_outlast_other_changes_and_cover_new_services(scene: Scene) -> None:
    deploy(scene, make_shop_ensemble(), On=scene.node.peer_id, MaxRuntimeSeconds=3600)
    scene.ask("update/scale", ID=scene.key, Replicas={"web": 2})
    scene.work()
    for image in ("web:2", "web:3"):
        scene.apply(make_shop_ensemble(make_service(image), cache=make_service()))
        scene.work()
    assert (list_peers(scene), load_ensemble(scene).max_runtime_s) == ({scene.node.peer_id}, 3600)


def test_reset_removes_one_option_permanently_and_rollback_restores_it(scene: Scene) -> None:
    deploy(scene, make_shop_ensemble(), On=scene.node.peer_id, MaxRuntimeSeconds=3600)
    scene.apply(make_shop_ensemble(), Reset=["placement"])
    scene.work()
    assert (list_peers(scene), load_ensemble(scene).max_runtime_s) == ({""}, 3600)
    scene.apply(make_shop_ensemble(), Reset=["max_runtime"])
    scene.work()
    assert (load_ensemble(scene).max_runtime_s, scene.plan(make_shop_ensemble())["Changed"]) == (0, False)
    scene.ask("update/rollback", ID=scene.key, To=1)
    scene.work()
    assert (list_peers(scene), scene.plan(make_shop_ensemble())["Changed"]) == ({scene.node.peer_id}, False)


def test_time_limit_is_replaced_by_a_new_option_or_by_an_edit_of_the_file(scene: Scene) -> None:
    deploy(scene, make_shop_ensemble(), MaxRuntimeSeconds=3600)
    scene.apply(make_shop_ensemble(), MaxRuntimeSeconds=7200)
    assert (load_ensemble(scene).max_runtime_s, scene.plan(make_shop_ensemble())["Changed"]) == (7200, False)
    scene.apply(make_shop_ensemble() | {"max_runtime": "5h"})
    assert load_ensemble(scene).max_runtime_s == 5 * 3600
    scene.apply(make_shop_ensemble())
    assert load_ensemble(scene).max_runtime_s == 0


def test_option_overrides_the_peer_of_the_file_until_that_is_edited(scene: Scene, other: Node) -> None:
    deploy(scene, build_pinned_file("unknown-machine"), On=scene.node.peer_id)
    assert not scene.plan(build_pinned_file("unknown-machine"))["Changed"]
    scene.apply(build_pinned_file("other"))
    assert list_peers(scene) == {other.peer_id}


def test_peer_that_is_taken_out_of_the_file_is_removed(scene: Scene) -> None:
    deploy(scene, build_pinned_file(scene.node.peer_id))
    scene.apply(make_shop_ensemble(db=None) | {"nodes": {"front": {"allocations": ["web"]}}})
    assert list_peers(scene) == {""}


def test_move_lists_discarded_files_and_apply_does_not_move_back(scene: Scene, other: Node) -> None:
    deploy(scene, make_shop_ensemble(db=None), On=scene.node.peer_id)
    move = scene.ask("move", ID=scene.key, To="other")
    assert (move["Notes"][0], move["DiscardsUnchanged"]) == (
        "all files that web wrote are discarded",
        ["web"],
    )
    scene.work()
    assert (list_peers(scene), scene.plan(make_shop_ensemble(db=None))["Changed"]) == ({other.peer_id}, False)


def test_resized_limits_hold_until_the_file_changes_them(scene: Scene) -> None:
    tree = make_shop_ensemble(db=None)
    deploy(scene, tree)
    for size in (300 * MIB, 400 * MIB):
        scene.ask("update/resize", ID=scene.key, Limits={"RAMBytes": size, "MaxRuntimeSeconds": 600})
        scene.work()
    assert not scene.plan(tree)["Changed"]
    assert scene.ask("update/plan", ID=scene.key, Ensemble=tree, Reset=["resources"])["Changed"]
    scene.apply(make_shop_ensemble(make_service(cores=0.5), db=None))
    assert ("400MiB" in scene.row.source, load_ensemble(scene).max_runtime_s) == (False, 600)


def test_options_of_a_version_from_an_earlier_release_are_inferred(scene: Scene) -> None:
    deploy(scene, make_shop_ensemble(), On=scene.node.peer_id, MaxRuntimeSeconds=3600)
    Version.objects.update(overrides=None)
    assert not scene.plan(make_shop_ensemble())["Changed"]


def test_replacement_keeps_the_options_of_its_predecessor(scene: Scene) -> None:
    deploy(scene, make_shop_ensemble(), On=scene.node.peer_id, MaxRuntimeSeconds=3600, Machines="own")
    warnings = [
        warning["message"]
        for warning in scene.ask("plan", Ensemble=make_shop_ensemble(), Replace=True)["warnings"]
    ]
    assert "all files that db wrote outside /data are discarded" in warnings
    deploy(scene, make_shop_ensemble(), Replace=True)
    assert (list_peers(scene), load_ensemble(scene).max_runtime_s) == ({scene.node.peer_id}, 3600)
    assert scene.row.machines == "own"
    deploy(scene, make_shop_ensemble(), Replace=True, Reset=["placement", "max_runtime"], Machines="any")
    assert (list_peers(scene), load_ensemble(scene).max_runtime_s, scene.row.machines) == ({""}, 0, "any")


def test_plan_names_discarded_files_and_the_unchanged_services_among_them(scene: Scene) -> None:
    deploy(
        scene, make_shop_ensemble(old=make_service(), idle=make_service(), fixed=make_service(read_only=True))
    )
    tree = make_shop_ensemble(
        make_service("web:2"), idle=make_service(), fixed=make_service("web:2", read_only=True)
    )
    plan = scene.ask("update/plan", ID=scene.key, Ensemble=tree, Recreate=["db"])
    assert plan["Notes"] == [
        "all files that db wrote outside /data are discarded",
        "all files that old, web wrote are discarded",
    ]
    assert plan["DiscardsUnchanged"] == ["db"]
