"""Datasets in placement, updates, moves, schedules and restores, and the copies of a machine."""

from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.conf import settings
from django.utils import timezone

from deployments.datasets.services import record_dataset_copies, withdraw_dataset_versions
from deployments.models import Dataset, DatasetCopy, DatasetVersion, Deployment
from dmsweb.backup.rows import mark_rows_without_files
from node.models import Onboarding, Volume
from tests.support.bundles import store_bundle
from tests.support.deployments import factories
from tests.support.deployments.scene import make_service
from workers.datasets.copies import clean_dataset_copies, prepare_dataset_store
from workers.datasets.originals import list_owners_with_dataset_work, process_owner_datasets
from workers.datasets.store import DatasetStore

pytestmark = pytest.mark.ci

HOUR = timedelta(hours=1)


def publish(scene, content, name="scans"):
    """Give alice's dataset its next version, and return the digest of that."""
    dataset, _ = Dataset.objects.get_or_create(owner=scene.alice, name=name)
    digest = store_bundle(DatasetStore.for_originals(scene.alice.did), content)
    dataset.versions.create(
        number=dataset.versions.count() + 1, state="ready", digest=digest, size_bytes=1 << 30
    )
    return digest


def withdraw():
    withdraw_dataset_versions(Dataset.objects.get(), DatasetVersion.objects.all(), timezone.now())


def reader(kind="service", **mount):
    allocation = make_service(files=[{"path": "/data", "dataset": "scans"} | mount]) | {"type": kind}
    return factories.make_ensemble({"read": allocation}, metadata={"name": "reader"})


def running(scene):
    """Return the machine of the reader, and the version that it mounts."""
    instance = scene.row.instances.get(status="running")
    return instance.node, instance.workload.datasets[0].digest


@pytest.mark.parametrize("holder", [0, 1])
def test_placement_prefers_the_machine_with_a_copy(scene, holder):
    Onboarding.objects.update(cpu_centicores=10)  # the host node has the original, and no room
    nodes, digest = [factories.make_node(), factories.make_node()], publish(scene, "first")
    record_dataset_copies([nodes[holder]], digest, timezone.now())
    scene.run(reader())
    assert running(scene) == (nodes[holder], digest)


def test_unused_copies_are_evicted_oldest_first_and_originals_never(scene):
    store, contents = DatasetStore.for_copies(scene.node.identity.did), ("mounted", "old", "new")
    mounted, old, new = digests = [publish(scene, content) for content in contents]
    for content in contents:
        record_dataset_copies([scene.node], store_bundle(store, content), timezone.now())
    scene.run(reader(dataset="scans@1"))

    def left():
        clean_dataset_copies(scene.node)
        assert set(DatasetCopy.objects.values_list("digest", flat=True)) == set(store.list_bundle_digests())
        return set(store.list_bundle_digests())

    assert left() == {mounted, old, new}
    Volume.objects.create(
        node=scene.node, owner=scene.alice, folder="f", name="large", settled_bytes=50 << 30
    )
    assert [left(), left(), left()] == [{mounted, new}, {mounted}, {mounted}]
    assert set(DatasetStore.for_originals(scene.alice.did).list_bundle_digests()) == set(digests)


def test_the_chunks_of_a_stopped_fetch_go_with_its_copy(scene):
    allocation, stopped = SimpleNamespace(deployment=SimpleNamespace(site="did:key:other")), "a" * 64
    store = prepare_dataset_store(allocation, stopped)
    prepare_dataset_store(allocation, whole := store_bundle(store, "whole"))
    chunk = store.add(b"the first half")
    clean_dataset_copies(scene.node)
    assert store._get_chunk_path(chunk).exists()
    DatasetCopy.objects.filter(digest=stopped).delete()
    clean_dataset_copies(scene.node)
    assert store.list_missing_chunks([chunk]) == [chunk]
    store.verify(whole)


def test_move_keeps_the_dataset_version(scene):
    first = publish(scene, "first")
    scene.run(reader())
    publish(scene, "second")
    scene.ask("move", ID=scene.key, To=(there := factories.make_node()).name)
    scene.work()
    assert running(scene) == (there, first)


def test_a_withdrawn_dataset_does_not_move(scene):
    first = publish(scene, "first")
    scene.run(reader())
    withdraw()
    assert "withdrawn" in scene.refusal("move", ID=scene.key, To=factories.make_node().name).detail
    assert running(scene) == (scene.node, first)


def test_each_run_of_a_schedule_takes_the_newest_version_until_the_withdrawal(clock):
    first = publish(clock.scene, "first")
    clock.set(tree=reader("task"))
    clock.at(HOUR)
    second = publish(clock.scene, "second")
    clock.at(HOUR)
    withdraw()
    clock.at(HOUR)
    runs = Deployment.objects.order_by("created_at")
    assert [run.allocations.get().workload.datasets[0].digest for run in runs] == [first, second]
    assert "withdrawn" in str(clock.shown("reader")["Runs"][0])


def test_collaborator_cannot_add_a_dataset_that_only_the_owner_may_mount(scene):
    publish(scene, "first")
    private = publish(scene, "salaries", "private")
    scene.run(reader())
    scene.ask("share", ID=scene.key, With="bob", Level="manage")
    for tree in (reader(dataset="private"), reader(digest=private)):
        refusal = scene.refusal("update", scene.bob, EnsembleID=scene.key, Ensemble=tree)
        assert "only alice may add the dataset" in refusal.detail

    second = publish(scene, "second")
    Dataset.objects.filter(name="private").update(for_site=True)
    for tree, digest in ((reader(), second), (reader(dataset="private"), private)):
        scene.apply(tree, scene.bob)
        scene.work()
        assert running(scene)[1] == digest


def test_restore_marks_a_dataset_version_failed_until_its_files_are_copied_back(scene):
    digest, homes = publish(scene, "first"), [settings.DMS_HOME.root]
    assert mark_rows_without_files(homes, logs=True) == []
    folder = DatasetStore.for_originals(scene.alice.did).root
    aside = folder.rename(folder.with_name("aside"))
    assert [lost["what"] for lost in mark_rows_without_files(homes, logs=True)] == [
        "the dataset scans@1 of alice; publish it again"
    ]
    assert "not in the backup" in DatasetVersion.objects.get().note
    assert (scene.refusal("new", Ensemble=reader()).code, list_owners_with_dataset_work()) == (
        "dataset_missing",
        set(),
    )

    aside.rename(folder)
    process_owner_datasets(*list_owners_with_dataset_work())
    scene.run(reader())
    assert running(scene)[1] == digest
