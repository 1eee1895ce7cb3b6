"""What a schedule or an array will use counts as in use, although nothing of it runs."""

import pytest
from django.utils import timezone

from deployments.images.selectors import list_pending_images
from deployments.models import Schedule
from deployments.uploads.services import list_file_digests_in_use
from node.models import Volume
from tests.support.deployments import factories
from tests.support.deployments.scene import make_service, make_shop_ensemble
from tests.support.deployments.schedules import ScheduleClock

pytestmark = pytest.mark.ci

DELETE, LIST = "/dms/node/volume/delete", "/dms/node/volume/list"
JOB = make_service("job:7", more={"volumes": ["shop_data:/data"]}) | {"type": "task"}
TREE = factories.make_ensemble({"job": JOB}, metadata={"name": "nightly"})


@pytest.fixture
def volume(clock: ScheduleClock) -> Volume:
    place = {"node": clock.scene.node, "owner": clock.scene.alice, "folder": "f", "name": "shop_data"}
    return Volume.objects.create(**place, mounted_at=timezone.now())


@pytest.mark.parametrize("kind", ["schedule", "array"])
def test_volume_and_image_of_planned_work_are_kept(clock: ScheduleClock, volume: Volume, kind: str) -> None:
    scene = clock.scene
    clock.set(tree=TREE) if kind == "schedule" else scene.ask("array/new", Ensemble=TREE, Indices="0-9")
    assert scene.ask(LIST)["Volumes"][0]["Later"] == [f"the {kind} nightly"]
    refusal = scene.refusal(DELETE, Name="shop_data")
    assert refusal.code == "volume_mounted" and f"the {kind} nightly" in refusal.detail
    assert list_pending_images(scene.node) == {"job:7"}


def test_uploads_of_a_schedule_are_kept(clock: ScheduleClock) -> None:
    scene, digest = clock.scene, "0" * 64
    Volume.objects.create(node=scene.node, owner=scene.alice, folder="f", name=".files")
    clock.set(tree=TREE)
    schedule = Schedule.objects.get()
    schedule.ensemble["V1"]["allocations"]["job"]["execution"]["params"]["files"] = [
        {"path": "/in", "bundle": digest}
    ]
    schedule.save()
    assert list_file_digests_in_use() == {digest}
    assert scene.refusal(DELETE, Name=".files").code == "volume_mounted"


def test_older_copy_of_a_scheduled_volume_can_be_deleted(clock: ScheduleClock, volume: Volume) -> None:
    clock.set(tree=TREE)
    copy = Volume.objects.create(node=factories.make_node(), owner=volume.owner, folder="f", name=volume.name)
    clock.scene.ask(DELETE, Name="shop_data", ID=copy.pk)
    assert list(Volume.objects.filter(delete_wanted=False)) == [volume]


def test_deleting_a_deployment_with_volumes_spares_those_of_a_schedule(
    clock: ScheduleClock, volume: Volume
) -> None:
    scene = clock.scene
    scene.run(make_shop_ensemble())
    clock.set(tree=TREE)
    [one] = scene.ask("delete", ID=scene.key, WithVolumes=True, DryRun=True)["ItsVolumes"]
    assert scene.ask("delete", ID=scene.key, DryRun=True)["RemainingVolumes"] == [one["Name"]]
    assert "a schedule" in one["Spared"]
