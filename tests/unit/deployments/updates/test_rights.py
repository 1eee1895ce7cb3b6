"""A version runs as the deployment's owner, but its author reaches only what the deployment has."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import apply_api_scope
from capabilities.token.rules.api_scope import ApiTokenScope
from deployments.models import AllocationTombstone, Deployment
from deployments.removal.services import purge_deleted_deployments
from deployments.uploads.services import get_upload_store
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.client.uploads.scan import scan_into_bundle
from node.models import Image
from tests.support.deployments import factories
from tests.support.deployments.scene import Scene, make_service, make_shop_ensemble
from workers.uploads.store import BundleStore

pytestmark = pytest.mark.ci

APP = "reg.example/alice/app"
KNOWN = {"environment": ["A=${secret:SHOP}"]}


@pytest.fixture
def shared(scene: Scene, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Scene:
    """Alice's shop, which bob manages. She has other secrets and another deployment."""
    monkeypatch.setattr(WORKER_INTERFACES, "files", lambda did: BundleStore.for_owner(tmp_path / "home", did))
    for name in ("SHOP", "BANK", "login.reg.example", "login.docker.io"):
        scene.ask("secret/set", Name=name, Secret="alice:value")
    login = {"username": "alice", "password": "${secret:BANK}"}
    diary = make_service("other.example/diary:1", registry_login=login, more={"volumes": ["shop_diary:/d"]})
    scene.run(factories.make_ensemble({"diary": diary}))
    mounts = {"volumes": [{"type": "local", "src": "fonts", "mount_destination": "/f", "read_only": True}]}
    scene.run(make_shop_ensemble(make_service(f"{APP}:1", more=mounts, **KNOWN)))
    scene.ask("share", ID=scene.key, With="bob", Level="manage")
    return scene


def uploaded(who: Identity, folder: Path, dockerfile: str) -> str:
    (folder / "context").mkdir(exist_ok=True)
    (folder / "context" / "Dockerfile").write_text(dockerfile)
    store = get_upload_store(who)
    digest = scan_into_bundle(folder / "context", lambda _, data: store.add_all([data])).digest
    store.commit_bundle(digest)
    return digest


def volume(src: str, **more: Any) -> dict[str, Any]:
    return {"volumes": [{"type": "local", "src": src, "mount_destination": "/x"} | more]}


BEYOND = {
    "the secret BANK": make_service(environment=["A=${secret:BANK}"]),
    "the secret BANC": make_service(
        files=[{"path": "/s", "secret": "BANC"}]
    ),  # it does not exist, which stays unsaid
    "the secret login.reg.example": make_service(environment=["A=${secret:login.reg.example}"]),
    "the registry login login.reg.example": make_service(
        "evil.example/a", registry_login={"secret": "login.reg.example"}
    ),
    "the volume shop_diary": make_service(more=volume("shop_diary")),
    "the volume future": make_service(more=volume("future")),
    "the volume fonts": make_service(more=volume("fonts")),
    "the volume /etc": make_service(more=volume("/etc")),
    "the image reg.example/alice/other": make_service("reg.example/alice/other:1"),
    "the image docker.io/alice/private": make_service("index.docker.io/alice/private"),
    "the image other.example/diary": make_service("other.example/diary@sha256:" + "1" * 64),
    "the image dms-build.local/diary": make_service("dms-build.local/diary:abc"),
    "the image sha256:abcd": make_service("sha256:abcd"),
    "the allowance privileged": make_service(privileged=True),
}


@pytest.mark.parametrize("guest", ["bob", "root", "token"])
def test_collaborator_cannot_add_resources_of_the_owner(shared: Scene, guest: str) -> None:
    token = apply_api_scope(Identity.objects.get(pk=shared.alice.pk), ApiTokenScope(deployment=shared.key))
    who = getattr(shared, guest, token)
    for what, one in BEYOND.items():
        for verb, key in (("update", "EnsembleID"), ("update/plan", "ID")):
            refusal = shared.refusal(verb, who, Ensemble=make_shop_ensemble(one), **{key: shared.key})
            assert f"only alice may add {what} to shop" in [reason.message for reason in refusal.reasons]
    assert len(shared.history()) == 1


def test_collaborator_can_reuse_existing_resources_and_add_unowned_ones(shared: Scene) -> None:
    tree = make_shop_ensemble(
        make_service(f"{APP}:2", **KNOWN), cache=make_service("redis:7", more=volume("shop_cache"))
    )
    shared.apply(tree, shared.bob)
    shared.work()
    rows = {row.name: row for row in shared.row.allocations}
    assert rows["web"].workload.document()["registry_login"] == {"secret": "login.reg.example"}
    assert {row.owner for row in rows.values()} == {shared.alice}
    assert shared.ask("info/history", ID=shared.key)["Versions"][0]["author_name"] == "bob"


def test_collaborator_can_retry_a_new_volume_after_a_failure(
    shared: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    shared.apply(make_shop_ensemble(make_service("broken", more=volume("shop_new"))), shared.bob)
    shared.work()
    monkeypatch.setattr(WORKER_INTERFACES, "volumes", lambda did: ["shop_new", "shop_old"])
    assert shared.plan(make_shop_ensemble(make_service(more=volume("shop_new"))), shared.bob)["Changed"]
    with_old = make_shop_ensemble(make_service(more=volume("shop_old")))
    assert shared.refusal("update/plan", shared.bob, ID=shared.key, Ensemble=with_old).status == 403


def test_collaborator_cannot_restore_a_removed_secret_by_rollback(shared: Scene) -> None:
    shared.apply(make_shop_ensemble(make_service(f"{APP}:1")))
    shared.work()
    assert "the secret SHOP" in shared.refusal("update/rollback", shared.bob, ID=shared.key).detail
    assert shared.ask("update/rollback", ID=shared.key)["Changed"]


def test_collaborator_builds_only_from_their_own_uploads(shared: Scene, tmp_path: Path) -> None:
    hers = uploaded(shared.alice, tmp_path, "FROM alpine\nRUN echo diary")
    refusal = shared.refusal(
        "update", shared.bob, EnsembleID=shared.key, Ensemble=make_shop_ensemble(make_service(build=hers))
    )
    assert refusal.code == "files_missing"
    his = uploaded(shared.bob, tmp_path, "FROM alpine")
    shared.apply(make_shop_ensemble(make_service(build=his)), shared.bob)
    assert get_upload_store(shared.alice).has_bundle(his)


@pytest.mark.parametrize(
    "dockerfile",
    [
        "FROM reg.example/alice/other",
        "FROM alpine\nCOPY --from=reg.example/alice/other / /",
        "FR\\\n# a comment\nOM \\\n reg.example/alice/other",
        "# escape=`\nFR`\nOM reg.example/alice/other",
        "ARG BASE=reg.example/alice/other\nFROM $BASE",
    ],
)
def test_dockerfile_of_a_collaborator_cannot_use_private_images(
    shared: Scene, tmp_path: Path, dockerfile: str
) -> None:
    tree = make_shop_ensemble(make_service(build=uploaded(shared.bob, tmp_path, dockerfile)))
    refusal = shared.refusal("update", shared.bob, EnsembleID=shared.key, Ensemble=tree)
    assert any("may add the image" in reason.message for reason in refusal.reasons)


def may_add_image(scene: Scene, image: str) -> bool:
    tree = make_shop_ensemble(make_service(f"{APP}:1"), added=make_service(image))
    try:
        scene.plan(tree, scene.bob)
    except Refusal as refusal:
        assert "only alice may add the image" in refusal.detail
        return False
    return True


def test_private_image_stays_private_after_its_login_and_deployment_are_deleted(shared: Scene) -> None:
    old = replace(shared)
    old.run(factories.make_ensemble({"public": make_service("other.example/public:1")}))
    for key in Deployment.objects.exclude(pk=shared.key).values_list("pk", flat=True):
        old.key = key
        old.ask("shutdown", ID=old.key)
        old.work()
        old.ask("delete", ID=old.key)
    assert purge_deleted_deployments(lambda _: None) == 2
    shared.ask("secret/delete", Name="BANK")
    assert not may_add_image(shared, "other.example/diary:1")
    assert may_add_image(shared, "other.example/public:1")

    AllocationTombstone.objects.update(private_images=None)  # as an earlier release has left them
    assert not may_add_image(shared, "other.example/diary:1")


def test_private_image_of_an_earlier_version_stays_private(shared: Scene) -> None:
    diary = replace(shared, key=Deployment.objects.exclude(pk=shared.key).get().pk)
    diary.apply(factories.make_ensemble({"diary": make_service("redis:7")}))
    diary.work()
    assert not may_add_image(shared, "other.example/diary:1")


def test_image_that_the_owner_has_pulled_by_hand_stays_private(shared: Scene) -> None:
    Image.objects.create(node=shared.node, owner=shared.alice, brought=True, names=["other.example/model:1"])
    assert not may_add_image(shared, "other.example/model:1")


def test_update_continues_after_its_author_loses_access(shared: Scene) -> None:
    shared.apply(make_shop_ensemble(make_service(f"{APP}:2", **KNOWN)), shared.bob)
    shared.ask("share", ID=shared.key, With="bob", Level="use")
    for verb in ("update/cancel", "update/promote", "update/rollback", "update/plan"):
        assert shared.refusal(verb, shared.bob, ID=shared.key).status == 403
    shared.work()
    assert shared.history()[0] == (2, "up")


def test_collaborator_cannot_move_a_volume_to_another_machine(shared: Scene) -> None:
    def on(peer: str) -> dict[str, Any]:
        tree = make_shop_ensemble(make_service(f"{APP}:1"))
        tree["nodes"]["here"]["peer"] = peer
        return {"ID": shared.key, "Ensemble": tree}

    assert shared.ask("update/plan", shared.bob, **on(shared.node.peer_id))["Changed"]
    elsewhere = PrivateKey.generate().public.peer_id()
    assert "a move of the workload" in shared.refusal("update/plan", shared.bob, **on(elsewhere)).detail
