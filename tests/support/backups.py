"""Repositories for tests."""

from __future__ import annotations

from pathlib import Path

from node.backup.models import BackupRepository
from node.backup.rules.location import Location
from node.backup.services import sealed
from workers.backup.access import backup_folder
from workers.backup.restic import Restic

KEY = "a key for the tests"


def set_up_repository(folder: Path) -> Restic:
    """Give the site of this process a new repository in a folder, without a schedule."""
    restic = Restic(Location(str(folder), KEY), backup_folder("restic"))
    restic.init()
    BackupRepository.objects.create(
        address=str(folder), sealed=sealed(restic.location), restic_id=restic.identity()
    )
    return restic
