"""A volume becomes a version: what is stored, and what may happen to the volume meanwhile."""

import os
from types import SimpleNamespace

import pytest
from django.utils import timezone

from deployments.datasets.services import start_dataset_version
from deployments.ensemble.workload.files import FileSpec
from deployments.formats.bundle import compute_chunk_digest
from deployments.models import Allocation, ExecSession
from node.models import Volume
from tests.support.deployments import factories
from tests.support.deployments.scene import make_service
from workers.browse import flush
from workers.datasets import originals
from workers.datasets.store import DatasetStore
from workers.docker.rules.container import pack_inline_files
from workers.uploads.store import BundleStore

pytestmark = pytest.mark.ci

CONTENT = "a row of the table"


@pytest.fixture
def volume(scene):
    return Volume.objects.create(node=scene.node, owner=scene.alice, folder="f", name="data")


@pytest.fixture
def publish(scene, volume, monkeypatch):
    terminal = SimpleNamespace(close=lambda: None, close_input=lambda: None)
    monkeypatch.setattr(originals.AllocationTerminals, "open_volume", lambda *_: terminal)
    archive = pack_inline_files([FileSpec(path="/file", content=CONTENT)])

    def published(meanwhile=lambda: None):
        def read(*_):
            meanwhile()
            yield archive

        monkeypatch.setattr(originals, "_stream_archive", read)
        version = start_dataset_version(volume, scene.alice, "data")
        originals.process_owner_datasets(scene.alice.pk)
        version.refresh_from_db()
        return version

    return published


def test_an_unchanged_volume_is_stored_once(scene, publish):
    assert publish().digest == publish().digest != ""
    files = [one for one in DatasetStore.for_originals(scene.alice.did).root.rglob("*") if one.is_file()]
    assert [one.name for one in files if one.read_bytes() == CONTENT.encode()] == ["file"]


def test_content_gets_no_chunk_file_and_is_read_from_the_tree(scene, publish, monkeypatch):
    written, write_chunks = [], BundleStore.write_chunks
    monkeypatch.setattr(
        BundleStore,
        "write_chunks",
        lambda store, chunks: (written.extend(chunks), write_chunks(store, chunks)),
    )
    digest, chunk = publish().digest, compute_chunk_digest(CONTENT.encode())
    store = DatasetStore.for_originals(scene.alice.did)
    assert set(written) == {digest, *store.read_bundle(digest).list}
    assert store.is_chunk_in_bundle(digest, chunk) and store.read(chunk) == CONTENT.encode()


@pytest.mark.parametrize(("read_only", "state"), [(True, "ready"), (False, "failed")])
def test_publishing_fails_only_if_the_volume_is_mounted_writable(scene, volume, publish, read_only, state):
    def mounts():
        mount = {"type": "local", "src": "data", "mount_destination": "/data", "read_only": read_only}
        scene.run(factories.make_ensemble({"web": make_service(more={"volume": [mount]})}))
        Allocation.objects.update(status="completed", ended_at=timezone.now())
        Volume.objects.update(mounted_at=timezone.now(), last_allocation=Allocation.objects.get().pk)

    assert publish(mounts).state == state


@pytest.mark.parametrize(("files", "state"), [("download", "ready"), ("upload", "failed")])
def test_sync_into_the_volume_fails_the_publishing(scene, volume, publish, files, state):
    def syncs():
        times = dict.fromkeys(("expires_at", "opened_at", "ended_at"), timezone.now())
        ExecSession.objects.create(volume=volume, owner=scene.alice, files=files, **times)

    assert (publish(syncs).state, publish().state) == (state, "ready")


def test_small_version_flushes_its_own_files_and_a_large_one_its_file_system(scene, publish, monkeypatch):
    flushed, file_systems = set(), []
    monkeypatch.setattr(os, "fsync", lambda handle: flushed.add(os.fstat(handle).st_ino))
    monkeypatch.setattr(flush, "sync_file_system", lambda handle: file_systems.append(handle) or True)
    publish()
    files = [path for path in DatasetStore.for_originals(scene.alice.did).root.rglob("*") if path.is_file()]
    assert flushed >= {path.stat().st_ino for file in files for path in (file, file.parent)} != set()
    assert not file_systems
    monkeypatch.setattr(flush, "SEPARATE_FILES_MAX", 3)
    publish()
    assert len(file_systems) == 1
