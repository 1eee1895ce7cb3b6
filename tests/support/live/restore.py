"""Restore a volume from a backup with the real restic."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.backups import set_up_repository
from tests.support.deployments.volume_copies import VolumeSite
from tests.support.require import require
from workers.storage.backup.access import get_backup_work_path


@pytest.fixture
def site(place: VolumeSite, tmp_path: Path) -> Iterator[VolumeSite]:
    require("restic")
    shutil.rmtree(get_backup_work_path(), ignore_errors=True)
    set_up_repository(tmp_path / "repository")
    yield place
    shutil.rmtree(get_backup_work_path(), ignore_errors=True)


def restore_volume(site: VolumeSite, number: int, **asked: Any) -> tuple[str, str]:
    transfer = site.worked(site.ask("restore", Backup=number, **asked)["ID"])
    return transfer.state, transfer.reason
