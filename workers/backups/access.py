"""Opens the site's repository on the host node."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from django.conf import settings
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from node.backups.rules import (
    EXISTS,
    WRONG_KEY,
    ListedSnapshot,
    RepositoryLocation,
    build_backup_setting_refusal,
)
from node.backups.selectors import require_backup_repository, unseal_repository_location
from node.backups.services import sync_snapshot_rows
from node.pages.rules.formats import format_count
from workers.backups.restic import Restic
from workers.uploads.removal import remove_folder


def get_backup_work_path(*parts: str) -> Path:
    """Return a path in the folder for the work of backups. It is on the disk of the volumes, and no backup holds it."""
    path: Path = settings.DMS_HOME.path("work", "backups", *parts)
    return path


def open_site_repository() -> Restic:
    """Return the site's repository. Raises Refusal if backups are not set up."""
    return Restic(unseal_repository_location(require_backup_repository()), get_backup_work_path("restic"))


def ensure_repository(location: RepositoryLocation) -> str:
    """Return the id of a repository, and make it first if the address has none."""
    restic = Restic(location, get_backup_work_path("restic"))
    # restic never overwrites a repository. To look first would take long: it waits for a missing bucket to appear.
    try:
        restic.init()
    except Refusal as refusal:
        if refusal.code != EXISTS:
            raise
    try:
        return restic.identity()
    except Refusal as refusal:
        if refusal.code != WRONG_KEY:
            raise
    raise build_backup_setting_refusal(
        "key", "this address has a repository with another key", "give its key, or choose another address"
    )


def reconcile_snapshots(restic: Restic) -> tuple[list[ListedSnapshot], list[str]]:
    """Bring the rows of snapshots in line with the repository. Return its snapshots, and a fault if it lacks some."""
    restic.identity()  # this gives up soon, while other commands try a silent server for a quarter of an hour
    listed_at, snapshots = timezone.now(), restic.list_snapshots()
    lost_count = sync_snapshot_rows(snapshots, listed_at=listed_at)
    return snapshots, [
        f"the repository has lost {format_count(lost_count, 'snapshot')}: find out who deletes there"
    ] * bool(lost_count)


@contextmanager
def use_scratch_folder(name: str) -> Iterator[Path]:
    """Yield an empty private folder for one user at a time. It also deletes what a killed worker has left there."""
    folder = get_backup_work_path(name)
    remove_folder(folder)
    folder.mkdir(mode=0o700, parents=True)
    try:
        yield folder
    finally:
        remove_folder(folder)
