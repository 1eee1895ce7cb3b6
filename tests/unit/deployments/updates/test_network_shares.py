"""An NFS or CIFS volume of a compose file is refused, except where a local volume has taken its place already."""

import pytest

from capabilities.rules.refusal import Refusal
from deployments.compose.translation import translate_compose
from deployments.ensemble.model import NETWORK_VOLUMES
from deployments.models import Deployment
from tests.support.deployments.scene import Scene
from tests.support.deployments.updates import run_until_settled

pytestmark = pytest.mark.ci
COMPOSE = """
name: shop
services:
  web: {image: "web:%d", cpus: 0.1, mem_limit: 32m, volumes: ["%s:/data"]}
volumes:
  local:
  media: {driver_opts: {type: %s, o: addr=192.0.2.1, device: "//nas/media"}}
"""


def translate_project(version: int = 1, mounted: str = "media", kind: str = "nfs") -> str:
    text = translate_compose(COMPOSE % (version, mounted, kind)).text
    assert text
    return text


def translate_as_release_0_4() -> str:
    return "\n".join(line for line in translate_project().splitlines() if NETWORK_VOLUMES not in line)


@pytest.mark.parametrize(
    ("kind", "behavior", "fields"),
    [
        ("nfs", "new", {}),
        ("cifs", "new", {"Replace": True}),
        ("nfs4", "schedule/set", {"When": "0 3 * * *"}),
        ("fuse.sshfs", "new", {}),
        ("nfs", "run", {"Service": "web"}),
    ],
)
def test_new_work_with_a_network_share_is_refused_with_an_alternative(
    scene: Scene, kind, behavior, fields
) -> None:
    with pytest.raises(Refusal, match=r"shop_media.*no machine mounts") as refusal:
        scene.ask(behavior, Ensemble=translate_project(kind=kind), **fields)
    assert "allow host_paths" in refusal.value.hint
    assert not Deployment.objects.exists()


def test_share_is_refused_only_once_a_service_mounts_it(scene: Scene) -> None:
    scene.ask("new", Ensemble=translate_project(mounted="local"))
    run_until_settled(Deployment.objects.get())
    with pytest.raises(Refusal, match="no machine mounts"):
        scene.ask("update", EnsembleID="shop", Ensemble=translate_project())


def test_existing_deployment_with_a_share_can_be_updated_started_and_rolled_back(scene: Scene) -> None:
    def play(behavior: str, **fields: object) -> list[tuple[str, str]]:
        scene.ask(behavior, **fields)
        run_until_settled(deployment := Deployment.objects.get())
        return [(row.workload.image, row.pk) for row in deployment.instances.filter(status="running")]

    first = play("new", Ensemble=translate_as_release_0_4())
    assert play("update", EnsembleID="shop", Ensemble=translate_project()) == first
    assert not play("shutdown", ID="shop")
    assert play("start", ID="shop") == first
    assert play("update", EnsembleID="shop", Ensemble=translate_project(2, "local"))[0][0] == "web:2"
    assert play("update/rollback", ID="shop")[0][0] == "web:1"
    assert scene.ask("run", ID="shop", Service="web")["EnsembleID"]
    assert scene.ask("new", Ensemble=translate_project(), Replace=True)["EnsembleID"]


def test_existing_schedule_with_a_share_can_be_changed(scene: Scene) -> None:
    scene.ask("schedule/set", Ensemble=translate_as_release_0_4(), When="0 3 * * *")
    answer = scene.ask("schedule/set", Ensemble=translate_project(2), When="0 3 * * *", Replace=True)
    assert not answer["Created"]


def test_volume_with_a_driver_is_refused_instead_of_stored_on_the_machine(scene: Scene) -> None:
    text = "name: shop\nservices: {web: {image: web, volumes: ['media:/data']}}\nvolumes: {media: {driver: rclone}}"
    with pytest.raises(Refusal, match=r"shop_media.*no machine mounts"):
        scene.ask("new", Ensemble=text)
