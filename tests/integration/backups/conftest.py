"""The people of the unit tests, with a real restic."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.backup.rules.location import RepositoryLocation
from tests.support.backups import KEY, register_repository
from tests.support.deployments.volume_copies import VolumeSite
from tests.support.require import require
from tests.support.web.people import people as people
from workers.storage.backup.access import get_backup_work_path
from workers.storage.backup.restic import Restic


@pytest.fixture(autouse=True, scope="module")
def _restic():
    require("restic")


@pytest.fixture(scope="session")
def empty_repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A repository to copy, because restic takes seconds to create one."""
    require("restic")
    folder = tmp_path_factory.mktemp("restic")
    Restic(RepositoryLocation(str(folder / "repository"), KEY), folder / "work").init()
    return folder / "repository"


@pytest.fixture
def site(place: VolumeSite, empty_repository: Path, tmp_path: Path) -> Iterator[VolumeSite]:
    shutil.rmtree(get_backup_work_path(), ignore_errors=True)
    register_repository(shutil.copytree(empty_repository, tmp_path / "repository"))
    yield place
    shutil.rmtree(get_backup_work_path(), ignore_errors=True)
