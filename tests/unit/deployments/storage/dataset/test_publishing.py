"""A volume becomes a version: what is stored, and what may happen to the volume meanwhile."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from deployments.spec.ensemble.workload.files import File
from deployments.storage.dataset.services import version_begin
from node.models import Volume
from tests.unit.deployments.lifecycle.change.conftest import scene
from workers.executors.docker.rules.container import files_archive
from workers.storage.dataset import originals
from workers.storage.dataset.store import DatasetStore

__all__ = ["scene"]
CONTENT = "a row of the table"


@pytest.fixture
def volume(scene):
    return Volume.objects.create(node=scene.node, owner=scene.alice, folder="f", name="data")


@pytest.fixture
def publish(scene, volume, monkeypatch):
    terminal = SimpleNamespace(close=lambda: None, close_input=lambda: None)
    monkeypatch.setattr(originals.AllocationTerminals, "open_volume", lambda *_: terminal)
    monkeypatch.setattr(originals.os, "sync", lambda: None)
    archive = files_archive([File(path="/file", content=CONTENT)])

    def published(meanwhile=lambda: None):
        def read(*_):
            meanwhile()
            yield archive

        monkeypatch.setattr(originals, "_archive", read)
        version = version_begin(volume, scene.alice, "data")
        originals.tend(scene.alice.pk)
        version.refresh_from_db()
        return version

    return published


def test_an_unchanged_volume_is_stored_once(scene, publish):
    assert publish().digest == publish().digest != ""
    files = [one for one in DatasetStore.originals(scene.alice.did).root.rglob("*") if one.is_file()]
    assert [one.name for one in files if one.read_bytes() == CONTENT.encode()] == ["file"]
