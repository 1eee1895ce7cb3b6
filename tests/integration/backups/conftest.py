"""The people of the unit tests, with a real restic."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.backups import set_up_repository
from tests.support.deployments.volume_copies import VolumeSite
from tests.support.require import require
from tests.support.web.people import people as people
from workers.backups.access import get_backup_work_path


@pytest.fixture(autouse=True, scope="module")
def _restic():
    require("restic")


@pytest.fixture
def site(place: VolumeSite, tmp_path: Path) -> Iterator[VolumeSite]:
    shutil.rmtree(get_backup_work_path(), ignore_errors=True)
    set_up_repository(tmp_path / "repository")
    yield place
    shutil.rmtree(get_backup_work_path(), ignore_errors=True)
