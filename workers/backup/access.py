"""Opens the site's repository on the host node."""

from __future__ import annotations

from pathlib import Path

from django.conf import settings

from node.backup.selectors import location_of, repository_get
from workers.backup.restic import Restic


def backup_folder(*parts: str) -> Path:
    """Return a path in the folder for the work of backups. It is on the disk of the volumes, and no backup holds it."""
    path: Path = settings.DMS_HOME.path("work", "backups", *parts)
    return path


def site_restic() -> Restic:
    """Return the site's repository. Raises Refusal if backups are not set up."""
    return Restic(location_of(repository_get()), backup_folder("restic"))
