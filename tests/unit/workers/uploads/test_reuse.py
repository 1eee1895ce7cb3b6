"""What a person has on a machine does not travel there, and what others have there changes nothing."""

import os
import shutil
import sqlite3
import uuid
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from django.conf import settings

from node.volumes.person_keys import append_person_key, build_keeper_id
from tests.support.storage.file_store import FakeStoreNode, upload_folder
from workers.datasets.store import DatasetStore
from workers.uploads.inputs import fetch_bundle_and_run
from workers.uploads.store import BundleStore
from workers.uploads.trees import ensure_bundle_tree
from workers.volumes.folders import get_owner_folder

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
CONTENT = os.urandom(3 << 19)
ALICE, BOB = "a" * 16, "b" * 16


@pytest.fixture
def site():
    did = f"did:key:{uuid.uuid4().hex}"
    yield did
    folder = get_owner_folder(settings.DMS_HOME.root, did)
    for path in folder.parent.glob(f"{folder.name}*"):
        shutil.rmtree(path)


def write_folder(folder, name="model"):
    (folder / "data").mkdir(parents=True)
    (folder / "data" / name).write_bytes(CONTENT)
    (folder / uuid.uuid4().hex).mkdir()  # each bundle has another digest
    return folder


def get_volume(site, person):
    return get_owner_folder(settings.DMS_HOME.root, site) / append_person_key("work", person)


def count_travelling_chunks(site, tmp_path):
    """Fetch a dataset for alice, and return how many chunks of its content had to travel."""
    origin, copies = BundleStore(tmp_path / "origin"), DatasetStore.for_copies(site)
    digest, source = upload_folder(origin, write_folder(tmp_path / "new")), FakeStoreNode(origin)
    allocation = SimpleNamespace(
        storage_owner_key=build_keeper_id(site, ALICE),
        owner=SimpleNamespace(did=site),
        deployment=SimpleNamespace(site=site, person=ALICE),
    )
    tree = fetch_bundle_and_run(
        copies, digest, source, partial(copies.ensure_tree, digest), allocation=allocation
    )
    assert (tree / "data/model").read_bytes() == CONTENT
    return len(set(source.asked) - {digest, *origin.read_bundle(digest).list})


@pytest.mark.parametrize(("holder", "travelling"), [(ALICE, 0), (BOB, 3), ("", 3)])
@pytest.mark.parametrize("place", ["volume", "upload", "mounted upload", "dataset", "renamed dataset"])
def test_only_chunks_of_the_same_owner_are_reused(site, tmp_path, place, holder, travelling):
    owner_key = build_keeper_id(site, holder)
    earlier = write_folder(tmp_path / "earlier", "other" if "renamed" in place else "model")
    if place == "volume":
        write_folder(get_volume(site, holder))
    elif "upload" in place:
        store = BundleStore.for_owner(settings.DMS_HOME.root, owner_key)
        digest = store.commit_bundle(upload_folder(store, earlier)).digest
        if place == "mounted upload":
            ensure_bundle_tree(store, digest)
            store.drop_chunks(digest)
    else:
        store = DatasetStore.for_copies(site)
        store.ensure_tree(digest := store.commit_bundle(upload_folder(store, earlier)).digest)
        store.record_mount(digest, owner_key)
    assert count_travelling_chunks(site, tmp_path) == travelling


def test_changed_chunk_of_a_volume_is_transferred(site, tmp_path):
    (write_folder(get_volume(site, ALICE)) / "data/model").write_bytes(bytes(9) + CONTENT[9:])
    assert count_travelling_chunks(site, tmp_path) == 1


@pytest.mark.parametrize("path", ["data", "data/model"])
def test_link_in_a_volume_is_not_followed(site, tmp_path, path):
    link = get_volume(site, ALICE) / path
    link.parent.mkdir(parents=True)
    link.symlink_to(write_folder(get_volume(site, BOB)) / path)
    assert count_travelling_chunks(site, tmp_path) == 3


def test_all_chunks_of_a_dataset_are_read_with_one_connection(tmp_path):
    store = DatasetStore(tmp_path / "store")
    store.ensure_tree(
        digest := store.commit_bundle(upload_folder(store, write_folder(tmp_path / "files"))).digest
    )
    with patch("sqlite3.connect", wraps=sqlite3.connect) as connect:
        store.verify(digest)
    assert connect.call_count == 1
