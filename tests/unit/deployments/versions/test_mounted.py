"""A volume has the files of the latest instance that runs with it."""

import shutil
from pathlib import Path

import pytest
from django.conf import settings

from deployments.engine.advance import deployment_advance
from deployments.models import Allocation
from tests.support.deployments.compose_project import COMPOSE, Project
from workers.uploads.store import BundleStore
from workers.volumes.bundles import (
    map_volume_bundles,
    merge_instance_bundle,
    needs_bundle_merge,
    revert_bundle_merges,
)
from workers.volumes.folders import get_owner_folder, get_seed_path
from workers.volumes.seeds import record_volume_seed

pytestmark = pytest.mark.ci


class Beside:
    """A service whose successor has another file, and has been told to run beside it."""

    def __init__(self, project: Project) -> None:
        first = "    deploy: {update_config: {order: start-first}}\n    build: app\n"
        project.write(compose_yaml=COMPOSE.replace("    build: app\n", first))
        project.deploy()
        self.project, self.old = project, project.serving("web")
        self.store = BundleStore.for_owner(settings.DMS_HOME.root, project.owner.did)
        self.volume = get_owner_folder(settings.DMS_HOME.root, project.owner.did) / "shop_config"
        shutil.copytree(project.folder / "config", self.volume)
        record_volume_seed(self.volume, self.store, self.digest(self.old), (0, 0))
        project.write(config__web_conf="threads = 4\n")
        assert project.apply()
        for _ in range(2):
            deployment_advance(project.key)
            project.work()
        self.new = project.deployment.instances.get(name="web", current=False, status="running")

    def digest(self, row: Allocation) -> str:
        return map_volume_bundles(row)[self.volume.name][1]

    def start(self, row: Allocation) -> dict[str, str]:
        if needs_bundle_merge(row, self.volume, self.digest(row)):
            merge_instance_bundle(row, self.volume, self.store, lambda: None, (0, 0))
        return self.files

    @property
    def files(self) -> dict[str, str]:
        return {path.name: path.read_text() for path in Path(self.volume).iterdir()}


@pytest.fixture
def beside(written: Project) -> Beside:
    return Beside(written)


def test_an_outdated_instance_that_restarts_leaves_the_files_of_its_successor(beside: Beside) -> None:
    assert beside.start(beside.new) == beside.start(beside.old) == {"web.conf": "threads = 4\n"}


def test_successor_that_ends_before_takeover_restores_the_old_files(beside: Beside) -> None:
    beside.start(beside.new)
    revert_bundle_merges(beside.new, lambda: None)
    assert beside.files == {"web.conf": "threads = 2\n"}


def test_without_a_merge_record_the_replaced_instance_gives_the_base_files(beside: Beside) -> None:
    get_seed_path(beside.volume).unlink()
    assert not needs_bundle_merge(beside.old, beside.volume, beside.digest(beside.old))
    assert beside.start(beside.new) == {"web.conf": "threads = 4\n"}


def test_file_conflict_is_recorded_on_the_timeline(beside: Beside) -> None:
    (beside.volume / "web.conf").write_text("its own")
    assert beside.start(beside.new)["web.conf.kept-1"] == "its own"
    assert beside.new.events.latest("pk").text == (
        "web: in '/config', this version and the service both changed 'web.conf'; "
        "the service's is now 'web.conf.kept-1'"
    )
